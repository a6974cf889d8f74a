"""Builds the state that a restore leaves, beside the store (decision 0009).

Everybody waits while the last entry of a restore is applied, so most of the work is done before: each piece
that was staged is written to the next engine while others still come. A node that was started meanwhile, or
got a snapshot, has prepared less, and has more to do at the end. The outcome is the same.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvnode.errors import DiskFull, DiskNearlyFull, KvnodeError, MustStop
from kvnode.ports import Done, Hello
from kvnode.raft.types import Index, NodeId
from kvnode.replica.node import Node
from kvnode.replica.requests.service import LEVELS
from kvnode.store.commands.restore import Rebuild, RestoreFinish
from kvnode.store.engine import Engine, EngineFactory

Rebuilt = tuple[Engine | None, str]
"""The fresh engine, which is current from now on; or None and what was wrong."""

UNPREPARED_PIECES_MAX: Final = 16
"""A node that is short of disk space can still build this many pieces (8 MiB) in its reserve."""


class Restorer:
    """One node's next state, while a restore is under way."""

    def __init__(self, node: Node, engines: EngineFactory) -> None:
        """Start with nothing prepared. ``engines`` makes the engine for the restored state."""
        self._node = node
        self._engines = engines
        self._is_preparing = False
        self._is_behind = False
        """There are pieces that no job was told of."""
        self._has_begun = False
        """Something may be prepared."""
        self._rebuild: Rebuild | None = None
        """What is prepared; only jobs of the worker touch it."""
        self._prepared = 0
        """The number of pieces in ``_rebuild``, for the event loop."""
        self._ran_out_of_space = False
        self._discards = 0
        """Counts the stagings that ended, so that a late job does not report on the next one."""
        self._waiting: list[Done[Any]] = []

    def staging_changed(self, is_gone: bool) -> None:
        """There is another piece, or all of them were dropped."""
        if is_gone:
            self.discard()
        else:
            self._is_behind = True
            self._prepare()

    def _prepare(self) -> None:
        node = self._node
        # The last room on a volume is not for what may never be needed.
        if self._is_preparing or not self._is_behind or node.write_refusal:
            return
        self._is_preparing, self._is_behind, self._has_begun = True, False, True
        source, since = node.store.engine.snapshot(), node.store.data_index
        discards = self._discards

        def job() -> int:
            try:
                if self._rebuild is None:
                    self._rebuild = Rebuild(self._engines.create_next(), since)
                self._rebuild.prepare(source)
                # Else all of it would have to be synced at the end.
                self._rebuild.engine.flush()
            except BaseException:
                self.close()  # it broke off half-way, and the end may be the next job
                raise
            return self._rebuild.prepared

        def done(prepared: int | None, error: KvnodeError | None) -> None:
            source.close()
            self._is_preparing = False
            if node.stopped:
                return
            if self._discards == discards:
                self._prepared, self._ran_out_of_space = prepared or 0, isinstance(error, DiskFull)
            if error is None:
                self._prepare()
            elif isinstance(error, MustStop) and not isinstance(error, DiskFull):
                node.fail(error)
            self._answer()

        node.worker.submit(job, done)

    def when_prepared(self, done: Done[Any]) -> None:
        """Complete when this node has stopped preparing the pieces that it has applied.

        The value is None, or the node's name if it lacks the disk space for the restored state.
        """
        self._waiting.append(done)
        self._answer()

    def _answer(self) -> None:
        while self._waiting and not self._is_preparing:
            self._waiting.pop()(
                self._node.transport.hello.name if self._lacks_space() else None, None
            )

    def _lacks_space(self) -> bool:
        staging = self._node.store.staging()
        if staging is None:
            return False
        is_far_behind = staging.number - self._prepared > UNPREPARED_PIECES_MAX
        return self._ran_out_of_space or (is_far_behind and bool(self._node.write_refusal))

    def _reset_progress(self) -> None:
        self._discards += 1
        self._prepared, self._ran_out_of_space = 0, False

    def discard(self) -> None:
        """Forget what is prepared, before the worker does anything else that it is asked for from now on."""
        self._is_behind = False
        self._reset_progress()
        if self._has_begun:
            self._has_begun = False
            self._node.worker.submit(self.close, lambda _value, _error: None)

    def close(self) -> None:
        """Forget what is prepared; for the worker, or after its end."""
        rebuild, self._rebuild = self._rebuild, None
        if rebuild is not None:
            rebuild.engine.close()

    def finish(self, index: Index, command: RestoreFinish, done: Done[Rebuilt]) -> None:
        """Complete the state after the entry at ``index``, and make it the current one on disk."""
        self._is_behind = self._has_begun = False
        self._reset_progress()
        source = self._node.store.engine.snapshot()

        def job() -> Rebuilt:
            try:
                if self._rebuild is None:
                    self._rebuild = Rebuild(self._engines.create_next(), index)
                problem = self._rebuild.finish(source, index, command)
                if problem:
                    return None, problem
                fresh = self._rebuild.engine
                fresh.flush()
                # A switch that fails may have taken place: what is current then must not be removed.
                self._rebuild = None
                self._engines.switch_to_next()
                return fresh, ""
            finally:
                source.close()
                self.close()

        self._node.worker.submit(job, done)


def await_prepared(
    node: Node,
    here: Callable[[Done[Any]], None],
    hello_of: Callable[[NodeId], Hello | None],
    wait_s: float,
    done: Done[None],
) -> None:
    """See ``ReplicaFacade.await_restore_prepared``; ``here`` answers for this node."""
    raft = node.raft
    peers = [
        peer
        for peer in sorted(raft.membership.voters - {raft.id})
        if (hello := hello_of(peer)) is not None and hello.level >= LEVELS["restore_prepared"]
    ]
    missing = {raft.id, *peers}

    def answered(voter: NodeId, full: object = None, _error: KvnodeError | None = None) -> None:
        if voter not in missing:
            return
        missing.remove(voter)
        if isinstance(full, str):
            missing.clear()
            # The final entry would stop that node, which can neither apply it nor skip it.
            done(None, DiskNearlyFull(f"{full} has no disk space for the restored state"))
        elif not missing:
            done(None, None)

    node.scheduler.call_later(wait_s, partial(answered, raft.id))
    here(partial(answered, raft.id))
    for peer in peers:
        node.transport.request(peer, "restore_prepared", None, wait_s, partial(answered, peer))
