"""Counts the catalog's entries for the metrics.

The store has no counters for them, and a scrape must not scan it. So they are counted in the background,
in slices, and only after a change.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from kvnode.common.scheduling import budget_table
from kvnode.common.scheduling.budget import WorkQueue
from kvnode.common.scheduling.steps import Steps, Stopwatch
from kvnode.errors import KvnodeError
from kvnode.server.core.store.encoding.catalog import packed_status
from kvnode.server.core.store.encoding.records import BY_NAME, CHECKS, NODES, key_range
from kvnode.server.core.store.encoding.results import pack
from kvnode.server.core.store.store import Store
from kvnode.server.core.store.view import View

POLL_S: Final = 2.0
PAUSE_FACTOR: Final = 100
"""The pause after a count is this multiple of its CPU time, so counting uses at most 1 % of a core."""


@dataclass(slots=True)
class _Counts:
    nodes: int = 0
    services: int = 0
    instances: int = 0
    checks: dict[str, int] = field(
        default_factory=lambda: {"passing": 0, "warning": 0, "critical": 0}
    )


class CatalogCounter(Collector):
    """Exports the number of nodes, services and checks."""

    def __init__(self, store: Callable[[], Store]) -> None:
        self._store = store
        self._counts = _Counts()
        self._counted_index = -1

    async def run(self) -> None:
        """Keep the counts current until canceled."""
        while True:
            worked_s = 0.0
            # A restore may close the view. The replica handles a store that cannot be read.
            with suppress(KvnodeError):
                worked_s = await self.refresh()
            await asyncio.sleep(max(POLL_S, PAUSE_FACTOR * worked_s))

    async def refresh(self) -> float:
        """Count the entries if the catalog has changed, and return the CPU time that this took."""
        store = self._store()
        index = max(store.catalog().newest_index(), store.restored_index)
        if index == self._counted_index:
            return 0.0
        stopwatch = Stopwatch(time.thread_time)
        with closing(store.view()) as view, closing(_count(view)) as steps:
            self._counts = await WorkQueue(budget_table.METRICS_S).run(stopwatch.timed(steps, 64))
        self._counted_index = index
        return stopwatch.seconds

    def collect(self) -> Iterator[Metric]:
        """Yield the result of the last count."""
        counts = self._counts
        for name, text, value in (
            ("nodes", "Nodes in the catalog.", counts.nodes),
            ("services", "Distinct service names in the catalog.", counts.services),
            ("service_instances", "Service instances in the catalog.", counts.instances),
        ):
            yield GaugeMetricFamily(f"kvnode_catalog_{name}", text, value=value)
        checks = GaugeMetricFamily(
            "kvnode_catalog_checks", "Health checks in the catalog.", labels=("status",)
        )
        for status, count in counts.checks.items():
            checks.add_metric((status,), count)
        yield checks


def _count(view: View) -> Steps[_Counts]:
    """Count the rows without decoding them, which would take ten times as long."""
    counts = _Counts()
    for _ in view.scan(*key_range(NODES, b"")):
        counts.nodes += 1
        yield
    previous = b""
    for raw, _ in view.scan(*key_range(BY_NAME, b"")):
        name = raw.partition(b"\0")[0]
        counts.instances += 1
        counts.services += name != previous
        previous = name
        yield
    statuses = {pack(status): status for status in counts.checks}
    for _, record in view.scan(*key_range(CHECKS, b"")):
        counts.checks[statuses.get(packed_status(record), "critical")] += 1
        yield
    return counts
