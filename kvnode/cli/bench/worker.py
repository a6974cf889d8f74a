"""A generator process of ``parallel``. Its standard input is the channel, and it exits when that closes."""

import asyncio
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from math import inf
from time import monotonic
from typing import Final

from kvnode.cli.bench.channel import Channel, Connected, Event, Job, Outcome, Report, Start, Stop
from kvnode.cli.bench.lateness import Lateness
from kvnode.cli.bench.load import BenchmarkRun
from kvnode.cli.bench.plan import BenchPlan, Operation, RequestOutcome
from kvnode.cli.bench.results import Results
from kvnode.common.process.event_loop import loop_factory

_REPORT_INTERVAL_S: Final = 0.02
"""Short enough that pickling a report does not delay a request noticeably."""
_STOP_GRACE_S: Final = 2.0
"""Below the experiment's, so that the outcome arrives even if the cluster is silent."""


class _EventLog(Results):
    """Lists the timed measurements, so that the parent can count those of all processes in order."""

    def __init__(self, plan: BenchPlan) -> None:
        super().__init__(plan, monotonic)
        self.events: list[Event] = []

    def note(self, operation: Operation, outcome: RequestOutcome, due: float, now: float) -> None:
        self.events.append((now, (operation, outcome, due)))

    def note_lost_connection_at(self, now: float) -> None:
        self.events.append((now, None))


class _Stage:
    """This process's part of one warm-up, run or step."""

    def __init__(self, job: Job, channel: Channel) -> None:
        self.start: asyncio.Future[float] = asyncio.get_running_loop().create_future()
        self._channel = channel
        self._load = load = BenchmarkRun(job.plan)
        self._log = load.results = _EventLog(job.plan)
        load.client_numbers, load.keys, load.fixtures = job.client_numbers, job.keys, job.fixtures
        load.keys.become_part(job.client_numbers.start, job.client_numbers.step)
        self._deadline: asyncio.Timeout | None = None

    async def run(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as self._deadline:
                await self._load.run(self._reporting())
        self._deadline = None

    def stop(self) -> None:
        if self._deadline:
            self._deadline.reschedule(asyncio.get_running_loop().time() + _STOP_GRACE_S)
        self._load.stop()

    @asynccontextmanager
    async def _reporting(self) -> AsyncIterator[float]:
        self._channel.send(Connected())
        start = await self.start
        lateness = Lateness()
        tasks = [*map(asyncio.create_task, (lateness.measure(), self._report()))]
        try:
            yield start
        finally:
            for task in tasks:
                task.cancel()
            outcome = Outcome(self._log.totals(), self._load.keys, lateness.document())
            self._channel.send(Report(self._log.events, inf, outcome))

    async def _report(self) -> None:
        while True:
            await asyncio.sleep(_REPORT_INTERVAL_S)
            self._channel.send(Report(self._log.events, monotonic()))
            self._log.events.clear()


async def _serve() -> None:
    channel = await Channel.open(socket.socket(fileno=sys.stdin.fileno()))
    with closing(channel):
        async with asyncio.TaskGroup() as group:
            stage: _Stage | None = None
            tasks = []
            while (message := await channel.receive()) is not None:
                if isinstance(message, Job):
                    stage = _Stage(message, channel)
                    tasks.append(group.create_task(stage.run()))
                elif stage and isinstance(message, Start):
                    stage.start.set_result(message.at)
                elif stage and isinstance(message, Stop):
                    stage.stop()
            for task in tasks:
                task.cancel()


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        runner.run(_serve())
