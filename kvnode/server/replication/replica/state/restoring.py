"""Schedules the building of the restored state, alongside the running store (decision 0009).

Writes pause while the final entry of a restore is applied, so most of the work is done before: each staged
piece is written to the new engine while later pieces arrive. A node that restarted or received a snapshot in
the meantime has more to do at the final entry, with the same result.

The keys are then on disk twice. From feature level 2 on, a node that lacks the space *defers* them: it
only validates the pieces, and moves the keys at the final entry, freeing the pieces as it goes. Each node
decides this for itself, because the result is the same.
"""

from functools import partial
from typing import Any, Final

from kvnode.errors import DiskFull, KvnodeError, MustStop
from kvnode.server.core.raft.types import Index
from kvnode.server.core.store.commands.restore import PIECES, PIECES_END, RestoreFinish
from kvnode.server.core.store.engine import Engine, EngineFactory
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.state.restored_state import (
    Rebuilt,
    RestoredState,
    can_defer_keys,
)

UNPREPARED_PIECES_MAX: Final = 16
"""Maximum number of pieces (8 MiB) that a node may build in its reserved disk space."""
_SPACE_RETRY_S: Final = 0.1
_SPACE_RETRIES: Final = 600
"""Maximum number of pauses for free space while the deferred keys of one restore are moved."""


class Restorer:
    """Builds one node's next state during a restore."""

    def __init__(self, node: NodeContext, engines: EngineFactory) -> None:
        """Start with nothing prepared. ``engines`` creates the engine for the restored state."""
        self._node = node
        self._state = RestoredState(engines, self._has_space_for_copy)
        """Only the worker thread builds it."""
        self._is_preparing = False
        self._is_behind = False
        """Whether pieces were staged after the last job began."""
        self._has_begun = False
        """Whether a job may have created an engine in ``_state``."""
        self._prepared = 0
        """The number of pieces in ``_state``. The event loop reads this copy instead of ``_state``."""
        self._ran_out_of_space = False
        self._discards = 0
        """Incremented when a restore ends, so that a late job's result is not attributed to the next
        one.
        """
        self._waiting: list[Done[Any]] = []

    def staging_changed(self, is_gone: bool) -> None:
        """Handle a new staged piece, or with ``is_gone`` the deletion of all pieces."""
        if not is_gone:
            self._is_behind = True
            self._prepare()
            return
        self.discard()
        if self._can_defer():
            # An idle engine never compacts, so a failed restore would leave the volume nearly full.
            compact = partial(self._node.store.engine.compact, PIECES, PIECES_END)
            self._node.worker.submit(compact, lambda _value, error: self._stop_if_fatal(error))

    def _can_defer(self) -> bool:
        return can_defer_keys(self._node.store)

    def _stop_if_fatal(self, error: KvnodeError | None) -> None:
        if isinstance(error, MustStop) and not isinstance(error, DiskFull):
            self._node.fail(error)

    def _prepare(self) -> None:
        node = self._node
        if self._is_preparing or not self._is_behind:
            return
        can_defer = self._can_defer()
        # The restore may never finish, so it must not use up the reserve. Deferring writes nothing.
        if node.is_volume_full or (node.space_state.is_short and not can_defer):
            return
        self._is_preparing, self._is_behind, self._has_begun = True, False, True
        source, since = node.store.engine.snapshot(), node.store.data_index
        discards = self._discards

        def done(prepared: int | None, error: KvnodeError | None) -> None:
            source.close()
            self._is_preparing = False
            if node.stopped:
                return
            if self._discards == discards:
                self._prepared, self._ran_out_of_space = prepared or 0, isinstance(error, DiskFull)
            if error is None:
                self._prepare()
            self._stop_if_fatal(error)
            self._notify_waiting()

        node.worker.submit(partial(self._state.prepare, source, since, can_defer=can_defer), done)

    def _has_space_for_copy(self) -> bool:
        volume = self._node.volume
        return volume.policy.may_restore_by_copy(volume.free_bytes(), self._state.unsettled_bytes)

    def _fits(self, pieces: int) -> bool:
        """Return whether the rows that the final entry writes fit. A small restore may use the reserve."""
        volume = self._node.volume
        is_small = pieces <= min(UNPREPARED_PIECES_MAX, volume.thresholds.restore_pieces)
        return volume.policy.may_finish_restore(
            volume.free_bytes(), self._state.unsettled_bytes, is_small=is_small
        )

    def when_prepared(self, done: Done[Any]) -> None:
        """Call ``done`` once this node is no longer preparing the pieces that it has applied.

        The result is None, or the node's name if it lacks the disk space for the restored state.
        """

        def checked(full: str | None, error: KvnodeError | None) -> None:
            self._node.failed_restore_check = full is not None
            done(full, error)

        self._waiting.append(checked)
        self._notify_waiting()

    def _notify_waiting(self) -> None:
        while self._waiting and not self._is_preparing:
            self._report_space(self._waiting.pop())

    def _report_space(self, done: Done[Any]) -> None:
        node = self._node
        name, staging = node.transport.hello.name, node.store.staging()
        if staging is None:
            done(None, None)
        elif self._ran_out_of_space:
            done(name, None)
        elif self._can_defer():
            node.worker.submit(lambda: None if self._fits(staging.number) else name, done)
        else:
            is_far_behind = staging.number - self._prepared > UNPREPARED_PIECES_MAX
            done(name if is_far_behind and node.space_state.is_short else None, None)

    def _reset_progress(self) -> None:
        self._discards += 1
        self._prepared, self._ran_out_of_space = 0, False
        self._node.failed_restore_check = False

    def discard(self) -> None:
        """Delete the prepared state, before the worker runs any job that is submitted later."""
        self._is_behind = False
        self._reset_progress()
        if self._has_begun:
            self._has_begun = False
            self._node.worker.submit(self.close, lambda _value, _error: None)

    def close(self) -> None:
        """Close the new engine, which deletes it unless it is current.

        Call this on the worker thread, or after that thread has ended.
        """
        self._state.close()

    def finish(self, index: Index, command: RestoreFinish, done: Done[Rebuilt]) -> None:
        """Finish building the restored state as of log index ``index``, and make it current on disk."""
        self._is_behind = self._has_begun = False
        self._reset_progress()
        old, can_defer = self._node.store.engine, self._can_defer()
        source, since = old.snapshot(), self._node.store.data_index
        job = partial(self._state.switch, old, source, since, index, command, can_defer=can_defer)

        def switched(rebuilt: Rebuilt | None, error: KvnodeError | None) -> None:
            if rebuilt is None or not self._state.is_moving:
                done(rebuilt, error)
            else:
                self._node.trace("restore_moving_keys", {"index": index, "pieces": command.pieces})
                self._move_keys(old, rebuilt, _SPACE_RETRIES, done)

        self._node.worker.submit(job, switched)

    def _move_keys(self, old: Engine, rebuilt: Rebuilt, retries: int, done: Done[Rebuilt]) -> None:
        """Move the deferred keys, one job per step so that the worker's other jobs can run in between.

        A running compaction or a save of the old state delays the release of space, so the move pauses while
        less than half of the reserve is free. If the volume fills up nevertheless, the node stops, and its
        next start completes the move.
        """
        node, volume = self._node, self._node.volume
        if node.stopped:
            return

        def job() -> bool | None:
            """Return whether keys remain, or None to pause."""
            if retries and not volume.policy.may_move_restored_keys(volume.free_bytes()):
                return None
            return self._state.move_step(old, volume.thresholds.restore_step)

        def moved(has_more: bool | None, error: KvnodeError | None) -> None:
            if error is not None:
                done(None, error)
            elif has_more is None:
                node.scheduler.call_later(
                    _SPACE_RETRY_S, self._move_keys, old, rebuilt, retries - 1, done
                )
            elif has_more:
                self._move_keys(old, rebuilt, retries, done)
            elif not node.stopped:
                self._state.end_move()
                done(rebuilt, None)

        node.worker.submit(job, moved)
