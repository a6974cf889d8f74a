"""Collects and reports the measurements of a benchmark."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, NamedTuple

from kvnode.cli.bench.histogram import LatencyHistogram
from kvnode.cli.bench.plan import WRITES, BenchPlan, Operation, RequestOutcome
from kvnode.cli.bench.rounds import Round
from kvnode.cli.bench.series import Series

_REASONS_MAX = 20
_UNANSWERED = [outcome for outcome in RequestOutcome if outcome is not RequestOutcome.ANSWERED]


@dataclass(slots=True)
class OperationStats:
    """The measurements of one kind of operation."""

    times: LatencyHistogram = field(default_factory=LatencyHistogram)
    """The latencies in seconds, from a request's scheduled time to its response."""
    unanswered: Counter[RequestOutcome] = field(default_factory=Counter)
    not_found: int = 0
    """The number of successful reads that found no key."""

    @property
    def answered(self) -> int:
        """The number of successful requests."""
        return self.times.count


class Totals(NamedTuple):
    """The counts of one generator process. ``Results`` explains them."""

    nodes: Counter[str]
    reasons: Counter[str]
    not_found: dict[Operation, int]
    unsent: int
    busy_s: float


class Results:
    """The measurements of a run, which can be read at any time.

    Attributes:
        tallies: The measurements of each operation.
        nodes: The number of responses from each node, by X-Kvnode-Node.
        connections_lost: How often a connection broke or could not be opened.
        reasons: The number of failures, by message.
        unsent: The number of requests that were due at the plan's rate, but never sent.
        busy_s: The total time for which connections had an operation in progress.
        interrupted: Whether the run was stopped early.
        server: The product and version of the first address that reported them, or empty.
        leader_changes: The seconds into the run at which a new leader was seen.
    """

    def __init__(self, plan: BenchPlan, clock: Callable[[], float]) -> None:
        """Create empty results. ``clock`` returns the time in seconds."""
        self.tallies = {op: OperationStats() for op, weight in plan.mix.items() if weight}
        self.nodes: Counter[str] = Counter()
        self.reasons: Counter[str] = Counter()
        self.connections_lost = 0
        self.unsent = 0
        self.interrupted = False
        self.server = ""
        self.leader_changes: list[float] = []
        self._date = datetime.now(UTC)
        self.busy_s = 0.0
        self._rounds = [Round() for _ in range(plan.rounds)]
        self._round_s = plan.duration_s / plan.rounds
        self._plan = plan
        self._clock = clock
        self._series = Series(plan.duration_s)
        self._began = self._ended = self._acknowledged_at = 0.0
        self._longest_gap_s = 0.0

    def begin(self, now: float) -> None:
        """Start the measurement, and discard the counts of the fill phase."""
        self._began = self._acknowledged_at = now
        self._ended = 0.0
        self._series = Series(self._plan.duration_s)
        self.nodes.clear()

    def end(self, now: float) -> None:
        """Stop the measurement."""
        self._ended = now
        self._note_gap(now)

    def note(self, operation: Operation, outcome: RequestOutcome, due: float, now: float) -> None:
        """Record a request that was scheduled at ``due`` and completed at ``now``."""
        stats, second = self.tallies[operation], self._series.at(now - self._began)
        number = int((now - self._began) / self._round_s)
        current_round = self._rounds[min(number, len(self._rounds) - 1)]
        if outcome is not RequestOutcome.ANSWERED:
            current_round.unsuccessful += 1
            stats.unanswered[outcome] += 1
            second.unsuccessful += 1
            return
        stats.times.add(now - due)
        second.times.add(now - due)
        current_round.add(operation, now - due)
        if operation in WRITES:
            self._note_gap(now)
            self._acknowledged_at = now

    def _note_gap(self, now: float) -> None:
        end = min(now, self._began + self._plan.duration_s)
        self._longest_gap_s = max(self._longest_gap_s, end - self._acknowledged_at)

    def note_node(self, name: str) -> None:
        """Count a response of a node, unless the measurement has ended."""
        if not self._ended:
            self.nodes[name] += 1

    def note_lost_connection(self) -> None:
        """Count a connection that broke or could not be opened during the measurement."""
        if self._began and not self._ended:
            self.note_lost_connection_at(self._clock())

    def note_lost_connection_at(self, now: float) -> None:
        """Count a connection that was lost at a time within the measurement."""
        self.connections_lost += 1
        self._series.at(now - self._began).connections_lost += 1

    def note_reason(self, reason: str, count: int = 1) -> None:
        """Count a failure message. Only a limited number of distinct messages is retained."""
        if reason in self.reasons or len(self.reasons) < _REASONS_MAX:
            self.reasons[reason] += count

    def totals(self) -> Totals:
        """Return the counts that have no time."""
        not_found = {operation: stats.not_found for operation, stats in self.tallies.items()}
        return Totals(self.nodes, self.reasons, not_found, self.unsent, self.busy_s)

    def add(self, totals: Totals) -> None:
        """Add the totals of another process."""
        self.nodes += totals.nodes
        for reason, count in totals.reasons.items():
            self.note_reason(reason, count)
        for operation, count in totals.not_found.items():
            self.tallies[operation].not_found += count
        self.unsent += totals.unsent
        self.busy_s += totals.busy_s

    @property
    def seconds(self) -> float:
        """The duration of the run so far."""
        return (self._ended or self._clock()) - self._began if self._began else 0.0

    @property
    def answered(self) -> int:
        """The number of successful requests."""
        return sum(stats.answered for stats in self.tallies.values())

    @property
    def unsuccessful(self) -> int:
        """The number of requests with an error or without a response."""
        return sum(stats.unanswered.total() for stats in self.tallies.values())

    def summarize_reasons(self) -> str:
        """Return the three most frequent failure messages."""
        return "; ".join(f"{reason} ({count})" for reason, count in self.reasons.most_common(3))

    def document(self) -> dict[str, Any]:
        """Return the results as a JSON document. Latencies are in milliseconds."""
        seconds, plan = self.seconds, self._plan
        overall = LatencyHistogram.merged(stats.times for stats in self.tallies.values())
        has_writes = any(op in WRITES for op in self.tallies)
        finished = (
            self._rounds[: int(seconds / self._round_s)] if self.interrupted else self._rounds
        )
        return {
            "settings": {
                "addresses": [str(address) for address in plan.addresses],
                "mix": {op.value: weight for op, weight in plan.mix.items() if weight},
                "connections": plan.connections,
                "rate": plan.rate or None,
                "duration_s": plan.duration_s,
                "keys": plan.keys,
                "value_bytes": plan.value_bytes,
            },
            "date": self._date.isoformat(timespec="seconds"),
            "server": self.server or None,
            "seconds": round(seconds, 3),
            "requests": self.answered,
            "per_second": round(self.answered / seconds, 1) if seconds else 0.0,
            "operations": {
                op.value: {
                    "answered": stats.answered,
                    "per_second": round(stats.answered / seconds, 1) if seconds else 0.0,
                    **{outcome.value: stats.unanswered[outcome] for outcome in _UNANSWERED},
                    "not_found": stats.not_found,
                    "latency_ms": stats.times.document(),
                    "all_latency_ms": stats.times.percentiles_ms(stats.unanswered.total()),
                    "histogram": stats.times.bins(),
                }
                for op, stats in self.tallies.items()
            },
            "connections_lost": self.connections_lost,
            "longest_gap_ms": round(self._longest_gap_s * 1000, 1) if has_writes else None,
            "leader_changes_s": self.leader_changes,
            "nodes": dict(sorted(self.nodes.items())),
            "failures": dict(self.reasons.most_common()),
            "unsent": self.unsent if plan.rate else None,
            "interrupted": self.interrupted,
            "all_latency_ms": overall.percentiles_ms(self.unsuccessful),
            "busy_connections": round(self.busy_s / seconds, 4) if seconds else 0.0,
            "rounds": [each.document(self._round_s) for each in finished],
            "series": self._series.document(seconds),
        }
