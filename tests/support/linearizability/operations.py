"""Records client operations as a history for the linearizability checker.

The simulator and the tests on real processes both use this module. An operation has one of three
outcomes (RC-58): *ok* (it got a response), *failed* (it certainly had no effect and is dropped), or
*unknown* (it may take effect at any later time and stays open). Reads without a response are dropped.
"""

import math
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

Kind = Literal["set", "delete", "read"]


class Operation(NamedTuple):
    """One operation on one key. Times are in any unit, on one clock for the whole history."""

    client: str
    kind: Kind
    key: str
    called: float
    returned: float
    """Time of the response, or ``math.inf`` if the outcome is unknown."""
    value: str | None = None
    """The value written or read, or None for a missing key. Written values are unique in a history."""
    cas: int | None = None
    """The expected ModifyIndex of a write. 0 requires a missing key, and None is unconditional."""
    applied: bool | None = None
    """The result of a ``set`` or ``delete`` whose outcome is known."""
    index: int | None = None  # type: ignore[assignment]  # a field, not tuple.index
    """For a write, its log index if the response included one. For a read, the ModifyIndex, or None if
    the key was missing.
    """

    @property
    def unknown(self) -> bool:
        """True for a write that may take effect at any later moment."""
        return self.returned == math.inf


@dataclass
class Pending:
    """An operation in progress. Finish it with exactly one of ``ok``, ``failed`` and ``unknown``."""

    recorder: Recorder
    number: int
    client: str
    kind: Kind
    key: str
    called: float
    value: str | None
    cas: int | None
    done: bool = False

    def ok(
        self,
        now: float,
        *,
        value: str | None = None,
        applied: bool | None = None,
        index: int | None = None,
    ) -> None:
        """Record a response: ``value`` and ``index`` for reads, ``applied`` and ``index`` for writes."""
        self._finish(
            Operation(
                self.client,
                self.kind,
                self.key,
                self.called,
                now,
                value if self.kind == "read" else self.value,
                self.cas,
                applied,
                index,
            )
        )

    def failed(self) -> None:
        """Drop an operation that certainly had no effect."""
        self._finish(None)

    def unknown(self) -> None:
        """Record an unknown outcome. A write stays open, and a read is dropped."""
        if self.kind == "read":
            self._finish(None)
        else:
            self._finish(
                Operation(
                    self.client,
                    self.kind,
                    self.key,
                    self.called,
                    math.inf,
                    self.value,
                    self.cas,
                )
            )

    def _finish(self, operation: Operation | None) -> None:
        assert not self.done, "the operation is already finished"
        self.done = True
        del self.recorder.pending[self.number]
        if operation is not None:
            self.recorder.operations.append(operation)


@dataclass
class Recorder:
    """Collects a history. Calls still open at the end must be finished as ``unknown``."""

    operations: list[Operation] = field(default_factory=list)
    pending: dict[int, Pending] = field(default_factory=dict)
    """Calls without an outcome yet, by number."""
    calls: int = 0

    def call(
        self,
        client: str,
        kind: Kind,
        key: str,
        now: float,
        *,
        value: str | None = None,
        cas: int | None = None,
    ) -> Pending:
        """Record the start of an operation, and return the handle for recording its outcome."""
        self.calls += 1
        pending = Pending(self, self.calls, client, kind, key, now, value, cas)
        self.pending[self.calls] = pending
        return pending


def per_key(operations: Iterable[Operation]) -> dict[str, list[Operation]]:
    """Split a history by key (linearizability is local: Horn & Kroening)."""
    keys: dict[str, list[Operation]] = {}
    for operation in operations:
        keys.setdefault(operation.key, []).append(operation)
    return keys
