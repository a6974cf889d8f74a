"""Runs a benchmark's warm-up, measurement and verification, and returns their JSON document."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from typing import Any, Final

from kvnode.cli.bench.answer import answer
from kvnode.cli.bench.capacity import REPEAT_MAX_S, STEPS_MAX, CapacitySearch, RateStep
from kvnode.cli.bench.lateness import Lateness, worst_of
from kvnode.cli.bench.load import BenchmarkRun
from kvnode.cli.bench.observer import detect_other_runs, observe
from kvnode.cli.bench.parallel import ParallelRun
from kvnode.cli.bench.plan import WRITES, BenchPlan
from kvnode.cli.bench.present_load import PresentLoad
from kvnode.cli.bench.resources import ResourceMeter
from kvnode.cli.bench.thresholds import Threshold
from kvnode.cli.bench.verdicts import verdicts
from kvnode.common.scheduling.tasks import cancel_all, spawn
from kvnode.errors import BadRequest, PeerUnreachable

_STOP_GRACE_S: Final = 3.0
"""The wait for writes in flight, which could create their data again after the cleanup."""


class Experiment:
    """One invocation of ``kvnode bench``. Call ``run``, and then always ``load.clean``.

    Attributes:
        load: The data, and the results of the current stage.
        stage: A label for the warm-up or for a step of the search, otherwise empty.
    """

    def __init__(
        self,
        plan: BenchPlan,
        *,
        verify: bool = False,
        warmup_s: float = 0.0,
        thresholds: Sequence[Threshold] = (),
        search: CapacitySearch | None = None,
        processes: int = 1,
        present_load: PresentLoad | None = None,
    ) -> None:
        """Prepare the experiment without connecting.

        Raises:
            BadRequest: A threshold needs an operation that the mix lacks, or a process has no connection.
        """
        lifetime_s = warmup_s + plan.duration_s
        if search:
            lifetime_s += (plan.duration_s + REPEAT_MAX_S) * STEPS_MAX
        self.load = (
            ParallelRun(plan, lifetime_s, processes)
            if processes > 1
            else BenchmarkRun(plan, lifetime_s)
        )
        self.stage = ""
        self._plan = replace(plan, rate=search.first_rate) if search else plan
        self._verifies = verify
        self._warmup_s = warmup_s
        self._thresholds = thresholds
        self._search = search
        self._present_load = present_load
        self._meter = ResourceMeter(plan)
        self._document: dict[str, Any] = {}
        self._unread = "interrupted"
        """The reason why the keys were not read back, or empty."""
        self._deadline: asyncio.Timeout | None = None
        operations = self.load.results.tallies
        for each in thresholds:
            if each.operation not in ("", *(op.value for op in operations)):
                raise BadRequest(f"--threshold {each.text} needs {each.operation} in --mix")
            if each.metric == "gap" and WRITES.isdisjoint(operations):
                raise BadRequest(f"--threshold {each.text} needs a write in --mix")

    async def run(self, on_step: Callable[[RateStep], None] = lambda _: None) -> dict[str, Any]:
        """Return the document, which is empty if ``stop`` came before the measurement.

        Raises:
            BadRequest: A key exists, and no benchmark wrote it.
            PeerUnreachable: The data could not be created.
            KvnodeError: A process of the load generator died.
        """
        try:
            with suppress(TimeoutError), closing(self.load), closing(self._meter):
                async with asyncio.timeout(None) as self._deadline:
                    await self._run_stages(on_step)
        except PeerUnreachable as error:
            if not self._document and not self.load.is_stopped:
                raise
            self._unread = str(error)
        finally:
            self._deadline = None
        return self._conclude() if self._document else {}

    def stop(self) -> None:
        """Make ``run`` return the results so far."""
        if self._deadline and not self.load.is_stopped:
            self._deadline.reschedule(asyncio.get_running_loop().time() + _STOP_GRACE_S)
        self.load.stop()

    async def _run_stages(self, on_step: Callable[[RateStep], None]) -> None:
        load = self.load
        await load.fill()
        if self._warmup_s:
            self.stage = "warm-up"
            load.reset(replace(self._plan, duration_s=self._warmup_s))
            await load.run()
            load.keys.begin()  # a write of the warm-up verifies nothing about the measurement
        if load.is_stopped:
            return
        if self._search is None:
            await self._measure("", self._plan)
        else:
            await self._run_steps(self._search, on_step)
        if self._verifies:
            await load.verify()
            self._unread = ""

    async def _run_steps(self, search: CapacitySearch, on_step: Callable[[RateStep], None]) -> None:
        while step := search.next_step():
            rate, least_s = step
            duration_s = max(self._plan.duration_s, least_s)
            stage = f"rate {rate:,g}" + (f" again, for {duration_s:g} s" if least_s else "")
            await self._measure(stage, replace(self._plan, rate=rate, duration_s=duration_s))
            if self.load.is_stopped:
                return
            on_step(search.note(self._document))

    async def _measure(self, stage: str, plan: BenchPlan) -> None:
        self.stage = stage
        self.load.reset(plan)
        await self._meter.prepare()
        await self.load.run(self._observing(plan))

    @asynccontextmanager
    async def _observing(self, plan: BenchPlan) -> AsyncIterator[None]:
        """Run the observers during a measurement, and then store its document."""
        await self._meter.begin()
        lateness = Lateness()
        observers = [lateness.measure(), observe(plan, self.load.results)]
        if self._verifies:
            observers.append(detect_other_runs(plan, self.load.keys))
        tasks = [spawn(observer, "benchmark observer") for observer in observers]
        is_measured = not self.load.is_stopped
        try:
            yield
        finally:
            if is_measured:
                self._document = self._measurements(lateness)
            await cancel_all(tasks)
        if is_measured:
            self._document["servers"] = await self._meter.servers()

    def _measurements(self, lateness: Lateness) -> dict[str, Any]:
        others = self.load.process_usage
        return self.load.results.document() | {
            "generator": worst_of(others or [lateness.document()]),
            "machine": self._meter.machine(sum(each["cpu"] for each in others)),
            "servers": [],
        }

    def _conclude(self) -> dict[str, Any]:
        document = self._document | (self._search.document() if self._search else {})
        document["run_id"] = self.load.keys.run_id
        document["interrupted"] = self.load.is_stopped
        document["warmup_s"] = self._warmup_s
        document["thresholds"] = [each.text for each in self._thresholds]
        if self._verifies:
            document |= self._verification()
        document["present_load"] = self._present_load and self._present_load.document()
        document["verdicts"] = {name: each.document() for name, each in verdicts(document).items()}
        return {"answer": answer(document).document(), **document}

    def _verification(self) -> dict[str, Any]:
        keys = self.load.keys
        lost = sorted(keys.lost.values())
        obstacle = self._unread
        if keys.other_runs:
            lost = []  # the other run's writes and deletes look like losses
            others = ", ".join(sorted(keys.other_runs))
            obstacle = f"another run ({others}) wrote the same keys; give each run its own --prefix"
        elif self.load.is_stopped:
            obstacle = "the run was interrupted"
        elif keys.attempted and not keys.acknowledged:
            obstacle = "no write was acknowledged during the load"
        return {
            "verified": {
                "keys": 0 if obstacle else self._plan.keys,
                "lost": [each._asdict() for each in lost],
            },
            "verification": {
                "acknowledged": keys.acknowledged,
                "confirmed": keys.confirmed,
                "inconclusive": obstacle or None,
            },
        }
