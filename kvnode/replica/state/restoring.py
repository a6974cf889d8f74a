"""Builds the state that a restore leaves, beside the store (decision 0009).

Everybody waits while the last entry of a restore is applied, so most of the work is done before: each piece
that was staged is written to the next engine while others still come. A node that was started meanwhile, or
got a snapshot, has prepared less, and has more to do at the end. The outcome is the same.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from kvnode.errors import DiskFull, KvnodeError, MustStop
from kvnode.ports import Done, Hello
from kvnode.raft.types import Index, NodeId
from kvnode.replica.node import Node
from kvnode.replica.requests.service import LEVELS
from kvnode.store.engine import Engine, EngineFactory
from kvnode.store.restore import Rebuild, RestoreFinish

Rebuilt = tuple[Engine | None, str]
"""The fresh engine, which is current from now on; or None and what was wrong."""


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
        source, since = node.store.engine.snapshot(), node.store.applied_index

        def job() -> None:
            try:
                if self._rebuild is None:
                    self._rebuild = Rebuild(self._engines.create_next(), since)
                self._rebuild.prepare(source)
                # Else all of it would have to be synced at the end.
                self._rebuild.engine.flush()
            except BaseException:
                self.close()  # it broke off half-way, and the end may be the next job
                raise

        def done(_value: None, error: KvnodeError | None) -> None:
            source.close()
            self._is_preparing = False
            if node.stopped:
                return
            if error is None:
                self._prepare()
            elif isinstance(error, MustStop) and not isinstance(error, DiskFull):
                node.fail(error)
            self._answer()

        node.worker.submit(job, done)

    def when_prepared(self, done: Done[Any]) -> None:
        """Answer when nothing more is going to be prepared of the pieces that this node has applied."""
        self._waiting.append(done)
        self._answer()

    def _answer(self) -> None:
        while self._waiting and not self._is_preparing:
            self._waiting.pop()(None, None)

    def discard(self) -> None:
        """Forget what is prepared, before the worker does anything else that it is asked for from now on."""
        self._is_behind = False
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

    def answered(voter: NodeId, _value: object = None, _error: KvnodeError | None = None) -> None:
        if voter in missing:
            missing.remove(voter)
            if not missing:
                done(None, None)

    node.scheduler.call_later(wait_s, partial(answered, raft.id))
    here(partial(answered, raft.id))
    for peer in peers:
        node.transport.request(peer, "restore_prepared", None, wait_s, partial(answered, peer))
