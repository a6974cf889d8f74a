"""The disk operations of a restore: build the new engine, switch to it, and move its deferred keys.

They block. A running node calls them on its worker thread (``restoring``), and disaster recovery calls them
directly. ``store.commands.restore`` explains pieces, and ``store.rebuild`` deferred keys.
"""

from collections.abc import Callable

from kvnode.server.core.features import Feature
from kvnode.server.core.store.commands.restore import RestoreFinish
from kvnode.server.core.store.engine import Engine, EngineFactory, EngineSnapshot
from kvnode.server.core.store.rebuild import Rebuild, has_deferred_keys, move_keys
from kvnode.server.core.store.store import Store

Rebuilt = tuple[Engine | None, str]
"""The new engine, which is now current; or None and the reason why the staged rows are inconsistent."""


def can_defer_keys(store: Store) -> bool:
    """Return whether the store's feature level allows a restore to defer keys."""
    return store.level() >= Feature.ATOMIC_RESTORE.level


class RestoredState:
    """Owns the engine of a restore until that is complete. Only one thread may use it at a time."""

    def __init__(self, engines: EngineFactory, has_space: Callable[[], bool]) -> None:
        """``has_space`` returns whether a second copy of the next piece's keys fits on the volume."""
        self._engines = engines
        self._has_space = has_space
        self._rebuild: Rebuild | None = None
        self._incomplete: Engine | None = None
        """The new engine while deferred keys are moved into it."""

    @property
    def unsettled_bytes(self) -> int:
        """The size of the prepared rows that only the final entry can write."""
        return 0 if self._rebuild is None else self._rebuild.unsettled_bytes

    @property
    def is_moving(self) -> bool:
        """Whether ``switch`` has deferred keys, and ``end_move`` has not been called yet."""
        return self._incomplete is not None

    def prepare(self, source: EngineSnapshot, since: int, *, can_defer: bool) -> int:
        """Write the pieces that are staged in ``source``, and return how many are prepared.

        ``since`` is the data index of ``source``.
        """
        try:
            rebuild = self._prepare_pieces(source, since, can_defer=can_defer)
        except BaseException:
            self.close()  # the engine is half written, and the next call must not reuse it
            raise
        return rebuild.prepared

    def _prepare_pieces(self, source: EngineSnapshot, since: int, *, can_defer: bool) -> Rebuild:
        """Prepare all staged pieces. If space runs short, start again and defer the keys."""
        if self._rebuild is None:
            self._rebuild = Rebuild(self._engines.create_next(), since)
        if not can_defer or self._rebuild.defers_keys:
            self._rebuild.prepare(source)
        elif not self._rebuild.prepare(source, self._has_space):
            self.close()
            self._rebuild = Rebuild(self._engines.create_next(), since, defers_keys=True)
            self._rebuild.prepare(source)
        return self._rebuild

    def switch(
        self,
        old: Engine,
        source: EngineSnapshot,
        since: int,
        index: int,
        command: RestoreFinish,
        *,
        can_defer: bool,
    ) -> Rebuilt:
        """Finish the new engine and make it current on disk. A store must not use it while ``is_moving``.

        Args:
            old: The current engine.
            source: A snapshot of ``old`` just before the final entry. This method closes it.
            since: The data index of ``source``.
            index: The log index of the final entry.
            command: The final entry.
            can_defer: The result of ``can_defer_keys``.
        """
        try:
            rebuild = self._prepare_pieces(source, since, can_defer=can_defer)
            if problem := rebuild.finish(source, index, command):
                self.close()
                return None, problem
            rebuild.engine.flush()
            if rebuild.defers_keys:
                old.flush()  # after the switch, the log cannot replay lost pieces
        except BaseException:
            self.close()
            raise
        finally:
            source.close()
        # A switch that fails may have taken effect, so the new engine must not be deleted.
        self._rebuild = None
        self._engines.switch_to_next()
        if rebuild.defers_keys:
            self._engines.retain_previous(True)
            self._incomplete = rebuild.engine
        return rebuild.engine, ""

    def move_step(self, old: Engine, step_bytes: int) -> bool:
        """Move about ``step_bytes`` of deferred keys out of ``old``, and return whether any remain."""
        assert self._incomplete is not None, "no keys are deferred"
        move_keys(old, self._incomplete, step_bytes)
        return has_deferred_keys(self._incomplete)

    def end_move(self) -> None:
        """Give up the new engine after the last step, and allow the deletion of the old one."""
        self._incomplete = None
        self._engines.retain_previous(False)

    def close(self) -> None:
        """Close an unfinished engine, which deletes it unless it is current."""
        rebuild, self._rebuild = self._rebuild, None
        if rebuild is not None:
            rebuild.abandon()
        incomplete, self._incomplete = self._incomplete, None
        if incomplete is not None:
            incomplete.close()
