"""Derives the rate and the mix of a cluster's present load from its report of usage."""

from collections import defaultdict
from dataclasses import dataclass
from typing import Any, Final

from kvnode.cli.bench.fixtures import NAME_PREFIX
from kvnode.cli.bench.plan import Operation
from kvnode.common.net.documents.usage import ClusterUsageJson
from kvnode.errors import BadRequest

_PROBES: Final = ("/health/", "/v1/status/")
_REPORTS: Final = ("/pods", "/metrics", "/usage/", "/v1/agent/metrics", "/v1/agent/self")
_MONITOR_RATE_MAX: Final = 2.0
"""One large report outweighs many reads, so it can also be the main request of an application's host."""
_READS: Final = {
    "GET /v1/health/": Operation.HEALTH,
    "GET /v1/catalog/": Operation.HEALTH,
    "GET /v1/query/": Operation.HEALTH,
}
_WRITES: Final = {
    "DELETE /v1/kv/": Operation.DELETE,
    "PUT /v1/txn": Operation.TXN,
    "PUT /v1/session/renew/": Operation.RENEW,
    "PUT /v1/catalog/": Operation.REGISTER,
    "PUT /v1/agent/": Operation.REGISTER,
}


@dataclass(frozen=True, slots=True)
class PresentLoad:
    """The load of all clients on all members, averaged over the last 10 to 20 seconds."""

    per_second: dict[Operation, float]
    watchers: int
    is_complete: bool
    """Whether every member reported all of its clients."""

    @classmethod
    def of(cls, usage: ClusterUsageJson, prefix: str) -> PresentLoad:
        """Count a client's reads as gets and its writes as puts, unless its main request is of another kind.

        Raises:
            BadRequest: The figures include a benchmark with this prefix or the default one.
        """
        rates: defaultdict[Operation, float] = defaultdict(float)
        watchers = 0
        own_names = (f"/v1/kv/{prefix}", f"/v1/kv/{NAME_PREFIX.rstrip('-')}")
        for load in (each for address in usage["Addresses"] for each in address["Nodes"]):
            request = load["MainRequest"]
            path = request.partition(" ")[2]
            if path.startswith(own_names) or f"/{NAME_PREFIX}" in path:
                raise BadRequest(
                    f"--mix current: the present load includes a benchmark ({request}); "
                    "wait 20 s after its end"
                )
            if not _is_monitor(path, load["ReadsPerSecond"]):
                rates[_operation(request, _READS, Operation.GET)] += load["ReadsPerSecond"]
            rates[_operation(request, _WRITES, Operation.PUT)] += load["WritesPerSecond"]
            watchers += load["Watchers"]
        has_gaps = usage["Truncated"] or any(member["Error"] for member in usage["Members"])
        return cls(dict(rates), watchers, not has_gaps)

    def mix(self) -> dict[Operation, int]:
        """Return each operation's percentage, at least 1. It is empty below one request per second."""
        total = sum(self.per_second.values())
        return {
            operation: max(1, round(100 * rate / total))
            for operation, rate in self.per_second.items()
            if rate and total >= 1
        }

    def document(self) -> dict[str, Any]:
        """Return the field ``present_load``."""
        return {
            "per_second": round(sum(self.per_second.values()), 1),
            "watchers": self.watchers,
            "complete": self.is_complete,
        }


def _is_monitor(path: str, reads_per_second: float) -> bool:
    is_rare = reads_per_second <= _MONITOR_RATE_MAX
    return path.startswith(_PROBES) or (is_rare and path.startswith(_REPORTS))


def _operation(request: str, routes: dict[str, Operation], default: Operation) -> Operation:
    return next((kind for route, kind in routes.items() if request.startswith(route)), default)
