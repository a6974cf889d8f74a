"""The messages between a benchmark and its generator processes, and their private socket."""

import asyncio
import pickle
import socket
from typing import Any, Final, NamedTuple

from kvnode.cli.bench.fixtures import Fixtures
from kvnode.cli.bench.keys import KeyTracker
from kvnode.cli.bench.plan import BenchPlan, Operation, RequestOutcome
from kvnode.cli.bench.results import Totals

_LENGTH_BYTES: Final = 8

Event = tuple[float, tuple[Operation, RequestOutcome, float] | None]
"""A time, and the request that completed with its due time, or None for a lost connection."""


class Job(NamedTuple):
    """Makes a process connect its clients. It responds with ``Connected``."""

    plan: BenchPlan
    client_numbers: range
    keys: KeyTracker
    fixtures: Fixtures


class Connected(NamedTuple):
    """The process waits for ``Start``."""


class Start(NamedTuple):
    """Starts the load at a time of the monotonic clock, which all processes share."""

    at: float


class Stop(NamedTuple):
    """Ends the load early."""


class Outcome(NamedTuple):
    """The state of a process after its load."""

    totals: Totals
    keys: KeyTracker
    usage: dict[str, Any]


class Report(NamedTuple):
    """The events since the previous report. Later ones happen after ``until``."""

    events: list[Event]
    until: float
    outcome: Outcome | None = None
    """Only the last report has it."""


Message = Job | Connected | Start | Stop | Report


class Channel:
    """One end of a socket pair. Messages are pickled, because only this program holds the ends."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    async def open(cls, end: socket.socket) -> Channel:
        """Take ownership of a socket."""
        return cls(*await asyncio.open_connection(sock=end))

    def send(self, message: Message) -> None:
        """Send a message without waiting, so that a busy receiver cannot delay a request."""
        data = pickle.dumps(message)
        if not self._writer.is_closing():
            self._writer.write(len(data).to_bytes(_LENGTH_BYTES) + data)

    async def receive(self) -> Message | None:
        """Return the next message, or None if the other process has exited."""
        try:
            length = int.from_bytes(await self._reader.readexactly(_LENGTH_BYTES))
            data = await self._reader.readexactly(length)
        except asyncio.IncompleteReadError, ConnectionError:
            return None
        message: Message = pickle.loads(data)
        return message

    def close(self) -> None:
        """Close the socket."""
        self._writer.transport.abort()
