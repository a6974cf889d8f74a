"""Divides the connections of a load among several processes, because one process can use only one core.

This process still creates, verifies and deletes the data. For each load, it lends every ``worker`` the state
of the keys, and afterwards takes back that of the worker's own keys. It counts the requests of all workers
in the order of their completion, so every figure means the same as with one process.
"""

import asyncio
import os
import signal
import socket
import subprocess
import sys
from bisect import bisect_right
from contextlib import nullcontext
from math import inf
from operator import itemgetter
from time import monotonic
from typing import Final

from kvnode.cli.bench.channel import Channel, Connected, Event, Job, Outcome, Report, Start, Stop
from kvnode.cli.bench.load import BenchmarkRun, Observers
from kvnode.cli.bench.plan import BenchPlan
from kvnode.errors import BadRequest, KvnodeError

_START_DELAY_S: Final = 0.05
"""The time for all workers to learn when the load starts."""
_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_TIME: Final = itemgetter(0)


class _Worker:
    """A child process, and the channel to it."""

    def __init__(self, channel: Channel, child_end: socket.socket) -> None:
        self.channel = channel
        self.reported_until = 0.0
        # The child inherits the mask. A signal to the whole process group then reaches only this process,
        # which stops the child in order.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
        try:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", "kvnode.cli.bench.worker"],
                stdin=child_end.fileno(),
                stdout=subprocess.DEVNULL,
                env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
            )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    async def receive[M: (Connected, Report)](self, kind: type[M]) -> M:
        message = await self.channel.receive()
        if message is None:
            raise KvnodeError(
                f"process {self._process.pid} of the load generator died, so the run has no result"
            )
        assert isinstance(message, kind)
        return message

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        self.channel.close()


class ParallelRun(BenchmarkRun):
    """A run whose load comes from child processes. Call ``close`` before ``clean``."""

    def __init__(self, plan: BenchPlan, lifetime_s: float, processes: int) -> None:
        """Prepare the run without starting the processes.

        Raises:
            BadRequest: There are more processes than connections.
        """
        if processes > plan.connections:
            raise BadRequest("each of the --processes needs one of the --connections")
        super().__init__(plan, lifetime_s)
        self._shares = [range(first, plan.connections, processes) for first in range(processes)]
        self._workers: list[_Worker] = []
        self._events: list[Event] = []
        """The events that must wait for the reports of slower workers."""
        self._is_loading = False

    async def run(self, observers: Observers | None = None) -> None:
        """Let the workers send the load. They are started at the first call.

        Raises:
            KvnodeError: A worker died, so the state of its keys is unknown.
        """
        self.process_usage = []
        while len(self._workers) < len(self._shares):
            own_end, child_end = socket.socketpair()
            with child_end:
                self._workers.append(_Worker(await Channel.open(own_end), child_end))
        pairs = list(zip(self._workers, self._shares, strict=True))
        for worker, share in pairs:
            worker.reported_until = 0.0
            worker.channel.send(Job(self.plan, share, self.keys, self.fixtures))
        for worker in self._workers:
            await worker.receive(Connected)
        async with observers or nullcontext():
            began = monotonic() + _START_DELAY_S
            for worker in self._workers:
                worker.channel.send(Start(began))
            self._is_loading = True
            tasks = [asyncio.create_task(self._collect(*pair)) for pair in pairs]
            with self._measuring(began):
                try:
                    await asyncio.gather(*tasks)
                finally:
                    self._is_loading = False
                    for task in tasks:
                        task.cancel()
                    self._count_events(inf)

    def stop(self) -> None:
        """Also stop the workers' load."""
        super().stop()
        if self._is_loading:
            self._is_loading = False
            for worker in self._workers:
                worker.channel.send(Stop())

    def close(self) -> None:
        """Kill the workers, so that none can write after the cleanup."""
        while self._workers:
            self._workers.pop().kill()

    async def _collect(self, worker: _Worker, share: range) -> None:
        outcome: Outcome | None = None
        while outcome is None:
            events, worker.reported_until, outcome = await worker.receive(Report)
            self._events += events
            self._count_events(min(each.reported_until for each in self._workers))
            await asyncio.sleep(0)  # a backlog of reports must not block the observers
        plan = self.plan
        own_keys = (key for client in share for key in range(client, plan.keys, plan.connections))
        self.keys.absorb(outcome.keys, own_keys)
        self.results.add(outcome.totals)
        self.process_usage.append(outcome.usage)

    def _count_events(self, until: float) -> None:
        self._events.sort(key=_TIME)
        count = bisect_right(self._events, until, key=_TIME)
        for now, request in self._events[:count]:
            if request:
                self.results.note(*request, now)
            else:
                self.results.note_lost_connection_at(now)
        del self._events[:count]
