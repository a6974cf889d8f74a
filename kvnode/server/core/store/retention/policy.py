"""Plans the trims of one leader."""

from collections import deque
from collections.abc import Callable

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.features import Feature
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.commands.retention import EVICTED_ROWS_MAX
from kvnode.server.core.store.commands.retention_plan import RetentionPlan
from kvnode.server.core.store.encoding.gaps import GapTree
from kvnode.server.core.store.encoding.retention import (
    CHANGE_GAPS_KEY,
    Retention,
    Worth,
    read_coverage,
)
from kvnode.server.core.store.engine import Engine, Row
from kvnode.server.core.store.retention import eviction
from kvnode.server.core.store.retention.admission import Allowances, TrimmedChanges
from kvnode.server.core.store.retention.samples import Samples
from kvnode.server.core.store.retention.share import Share
from kvnode.server.core.store.retention.subtrees import EntryChanges


class RetentionPolicy:
    """Holds the state that outlasts one trim. A new leader starts without it."""

    def __init__(self) -> None:
        self._allowances = Allowances()
        self._superseded_below: dict[bytes, int] = {}
        self._to_evict: deque[EntryChanges] = deque()
        """The chosen writes that did not fit into the previous trims."""

    def needs_eviction(self, engine: Engine, state: Retention, share: Share) -> bool:
        """Whether retained changes exceed their share, or an eviction is unfinished."""
        return (
            sum(state.rows) > share.rows
            or sum(state.sizes) > share.size
            or any(state.rows[at] and state.oldest[at] <= state.evicted[at] for at in Worth)
            or bool(self._to_evict or read_coverage(engine.get, state.floor).evicting)
        )

    def plan(
        self,
        engine: Engine,
        state: Retention,
        oldest: list[Row],
        share: Share,
        is_old: Callable[[int, int], bool],
        excess_bytes: int,
    ) -> Steps[RetentionPlan]:
        """Plan a trim.

        Args:
            engine: The store's engine.
            state: The counters of the retained changes.
            oldest: The ``oldest_changes`` that leave the window, if any.
            share: The limits for retained changes.
            is_old: Whether the changes of an index and a stamp are no longer worth keeping.
            excess_bytes: The size of the retained changes to evict even if they are within their share.
        """
        level = read_level(engine.get)
        gaps = GapTree(engine.get, CHANGE_GAPS_KEY, state.reach, level)
        samples = Samples(engine.get)
        admission = TrimmedChanges(
            engine, share, gaps, samples, self._allowances, self._superseded_below
        )
        writes = yield from admission.choose(oldest, decided=state.split[0])
        reach = max(state.reach, samples.horizon(is_old))
        retain = tuple([(write.index, write.worth) for write in writes if write.index > reach])

        rows = sum(state.rows) - share.rows
        size = max(sum(state.sizes) - share.size, excess_bytes)
        if not share.rows or level < Feature.SUBTREE_RETENTION.level:
            self._to_evict.clear()
            evict = yield from eviction.by_age(engine, state, reach, rows, size)
            return RetentionPlan(retain, evict, (), reach, samples.packed(reach))

        evict = yield from eviction.by_age(engine, state, reach, 0, 0)
        surplus: tuple[int, ...] = ()
        if not read_coverage(engine.get, state.floor).evicting:
            # Expired changes go first, and may free enough.
            if max(rows, size) > 0 and not evict and not self._to_evict:
                chosen = yield from eviction.by_subtree(engine, state, gaps, share, excess_bytes)
                self._to_evict.extend(chosen)
            surplus = self._next_surplus()
        return RetentionPlan(retain, evict, surplus, reach, samples.packed(reach))

    def _next_surplus(self) -> tuple[int, ...]:
        indexes: list[int] = []
        rows = 0
        while self._to_evict and rows < EVICTED_ROWS_MAX // 2:
            write = self._to_evict.popleft()
            indexes.append(write.index)
            rows += write.rows
        return tuple(indexes)
