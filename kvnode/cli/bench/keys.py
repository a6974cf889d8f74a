"""Tracks which values each benchmark key may hold, so that lost writes can be detected."""

import re
import secrets
from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from kvnode.cli.bench.connection import BODY_PREFIX_BYTES
from kvnode.cli.bench.plan import VALUE_BYTES_MIN, BenchPlan, RequestOutcome


def writer_of(value: bytes) -> str:
    """Return the ID of the run that wrote a value, or an empty string. The value's beginning suffices."""
    match = re.fullmatch(rb"([0-9a-f]{8})-[0-9]+-v+", value)
    return match[1].decode() if match else ""


class LostWrite(NamedTuple):
    """A key whose value contradicts the acknowledged writes."""

    key: str
    acknowledged: int
    """The number of the last acknowledged write, or 0."""
    found: str
    """A description of the value that was found."""


class KeyTracker:
    """The keys of a benchmark. Every put has a unique number, which is part of its value.

    Only one connection writes a key, one request at a time. The same client reads it, so no write
    is acknowledged while a read is in flight.

    Attributes:
        run_id: Independent of the seed, so that a run never takes another's values for its own.
        lost: The first contradiction that was read from each key.
        other_runs: The IDs of other runs whose values were read.
        attempted: The number of writes since ``begin``.
        acknowledged: How many of those were acknowledged.
        confirmed: How many of the acknowledged writes a read returned.
    """

    def __init__(self, plan: BenchPlan) -> None:
        """Generate the names of the keys."""
        self.names = [f"{plan.prefix}{number:08d}" for number in range(plan.keys)]
        self.run_id = secrets.token_hex(4)
        self.lost: dict[int, LostWrite] = {}
        self.other_runs: set[str] = set()
        self.attempted = self.acknowledged = self.confirmed = 0
        self._unconfirmed: set[int] = set()
        self._has_begun = False
        self.puts = 0
        self._put_step = 1
        self._value_bytes = plan.value_bytes
        self._acknowledged = [0] * plan.keys
        """The number of each key's last acknowledged put, or 0 if there is none or it was deleted since."""
        self._maybe: Counter[tuple[int, int]] = Counter()
        """The writes with an unknown outcome, by key and put number. Each may apply late, but only once."""
        self._earlier: set[bytes] = set()
        """The beginnings of the values from before this run. Their return is a loss, not a collision."""

    def begin(self) -> None:
        """Start to check reads, once every key has its initial value, and count writes from zero."""
        self._has_begun = True
        self.attempted = self.acknowledged = self.confirmed = 0
        self._unconfirmed.clear()

    def become_part(self, number: int, parts: int) -> None:
        """Make this copy one of several that count from zero, and never use the same put number."""
        self.attempted = self.acknowledged = self.confirmed = 0
        self.puts += number
        self._put_step = parts

    def absorb(self, part: KeyTracker, own_keys: Iterable[int]) -> None:
        """Take over the counts of a copy, and the state of the keys that only it wrote."""
        keys = set(own_keys)
        for key in keys:
            self._acknowledged[key] = part._acknowledged[key]
        self._unconfirmed = (self._unconfirmed - keys) | (part._unconfirmed & keys)
        self._maybe = Counter(
            {write: count for write, count in self._maybe.items() if write[0] not in keys}
            | {write: count for write, count in part._maybe.items() if write[0] in keys}
        )
        self.lost = part.lost | self.lost
        self.other_runs |= part.other_runs
        self.attempted += part.attempted
        self.acknowledged += part.acknowledged
        self.confirmed += part.confirmed
        self.puts = max(self.puts, part.puts)

    def next_value(self) -> tuple[int, bytes]:
        """Return a new put number, and a value that contains it."""
        self.puts += self._put_step
        return self.puts, self._value(self.puts, self._value_bytes)

    def _value(self, put: int, size: int) -> bytes:
        return f"{self.run_id}-{put}-".encode().ljust(size, b"v")

    def note(self, key: int, put: int, outcome: RequestOutcome) -> None:
        """Record the outcome of a write.

        Args:
            key: The number of the key.
            put: The number of the put, or 0 for a delete.
            outcome: The outcome of the request.
        """
        self.attempted += 1
        if outcome is RequestOutcome.ANSWERED:
            self.acknowledged += 1
            self._unconfirmed.add(key)
            self._acknowledged[key] = put
        elif outcome is RequestOutcome.UNKNOWN:
            self._maybe[key, put] += 1

    def note_writer(self, value: bytes) -> None:
        """Record a collision if another run wrote a key's current value."""
        writer = writer_of(value)
        if writer not in ("", self.run_id) and value[:VALUE_BYTES_MIN] not in self._earlier:
            self.other_runs.add(writer)

    def check(self, key: int, value: bytes | None, length: int) -> None:
        """Check the result of a linearizable read.

        Args:
            key: The number of the key.
            value: The beginning of the value, or None if the key is missing.
            length: The length of the whole value in bytes.
        """
        if not self._has_begun:
            self._earlier.add((value or b"")[:VALUE_BYTES_MIN])
            return
        run_id, _, rest = (value or b"").partition(b"-")
        digits = rest.partition(b"-")[0]
        if value is None:
            put, found = 0, "nothing"
        elif run_id == self.run_id.encode() and digits.isdigit():
            put, found = int(digits), f"write {int(digits)}"
            expected = self._value(put, min(self._value_bytes, BODY_PREFIX_BYTES))
            if value[:BODY_PREFIX_BYTES] != expected:
                put, found = -1, f"a corrupt value of {found}"
            elif length != self._value_bytes:
                put, found = -1, f"{length:,} instead of {self._value_bytes:,} bytes of {found}"
        else:
            put, found = -1, "a value that this run did not write"
            self.note_writer(value)
        if put == self._acknowledged[key]:
            self.confirmed += key in self._unconfirmed
        elif self._maybe[key, put]:
            self._maybe[key, put] -= 1
            self._acknowledged[key] = put  # it took effect, so the earlier value must not return
        else:
            self.lost.setdefault(key, LostWrite(self.names[key], self._acknowledged[key], found))
        self._unconfirmed.discard(key)
