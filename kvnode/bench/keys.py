"""Tracks which values each benchmark key may hold, so that lost writes can be detected."""

from __future__ import annotations

import random
import re
from typing import NamedTuple

from kvnode.bench.plan import BenchPlan, RequestOutcome


def is_benchmark_value(value: bytes) -> bool:
    """Whether some benchmark run wrote a value, of which the beginning suffices."""
    return re.fullmatch(rb"[0-9a-f]{8}-[0-9]+-v+", value) is not None


class LostWrite(NamedTuple):
    """A key whose value contradicts the acknowledged writes."""

    key: str
    acknowledged: int
    """The number of the last acknowledged write, or 0."""
    found: str
    """A description of the value that was found."""


class KeyTracker:
    """The keys of a benchmark. Every put has a unique number, which is part of its value.

    Only one connection writes a key, one request at a time.
    """

    def __init__(self, plan: BenchPlan) -> None:
        """Generate the names of the keys."""
        self.names = [f"{plan.prefix}{number:08d}" for number in range(plan.keys)]
        self.run_id = f"{random.Random(plan.seed or None).getrandbits(32):08x}"
        self.puts = 0
        self._value_bytes = plan.value_bytes
        self._acknowledged = [0] * plan.keys
        """The number of each key's last acknowledged put, or 0 if there is none or it was deleted since."""
        self._maybe: set[tuple[int, int]] = set()
        """The key and put number of each write with an unknown outcome. It stays, as it may apply late."""

    def next_value(self) -> tuple[int, bytes]:
        """Return a new put number, and a value that contains it."""
        self.puts += 1
        value = f"{self.run_id}-{self.puts}-".encode()
        return self.puts, value.ljust(self._value_bytes, b"v")

    def note(self, key: int, put: int, outcome: RequestOutcome) -> None:
        """Record the outcome of a write.

        Args:
            key: The number of the key.
            put: The number of the put, or 0 for a delete.
            outcome: The outcome of the request.
        """
        if outcome is RequestOutcome.ANSWERED:
            self._acknowledged[key] = put
        elif outcome is RequestOutcome.UNKNOWN:
            self._maybe.add((key, put))

    def check(self, key: int, value: bytes | None) -> LostWrite | None:
        """Return ``LostWrite`` if a key's stored value (None if it is missing) is not a permitted one."""
        run_id, _, rest = (value or b"").partition(b"-")
        digits = rest.partition(b"-")[0]
        if value is None:
            put, found = 0, "nothing"
        elif run_id == self.run_id.encode() and digits.isdigit():
            put, found = int(digits), f"write {int(digits)}"
        else:
            put, found = -1, "a value that this run did not write"
        if put == self._acknowledged[key] or (key, put) in self._maybe:
            return None
        return LostWrite(self.names[key], self._acknowledged[key], found)
