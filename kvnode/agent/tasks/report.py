"""Builds the node's report about itself, which ``/pods`` collects for ``kvnode status``."""

from __future__ import annotations

from kvnode.agent.tasks.security import Security
from kvnode.catalog.findings import Findings
from kvnode.http.request_counters import RequestCounters
from kvnode.process.histogram import Histogram
from kvnode.replica.replica import Replica
from kvnode.space.monitor import DiskSpaceMonitor


def report(
    replica: Replica,
    security: Security,
    space: DiskSpaceMonitor,
    volume_bytes: int,
    requests: RequestCounters,
    findings: Findings,
) -> dict[str, object]:
    """Return the reported fields of ``PodStatus``. ``volume_bytes`` is the volume's size at startup."""
    status, traffic, latency = replica.status(), requests.client_traffic(), Histogram()
    for durations in traffic.durations.values():
        latency.add(durations)
    # Slower requests count in the last bucket, because JSON has no infinity.
    counts = [*latency.counts[:-2], sum(latency.counts[-2:])]
    warnings = (
        security.warning,
        replica.timers.probers.warning,
        replica.probing.warning,
        replica.storage.housekeeper.purges.warning(),
    )
    return {
        "problem": status.reason or status.behind,
        "warning": "\n".join(filter(None, warnings)),
        # Earlier releases ignore this key. They would show a warning without applying the ACLs to it.
        "findings": findings.report(),
        "commit_stalled_s": status.commit_stalled_s,
        "free_bytes": space.free or 0,
        "volume_bytes": 0 if space.free is None else max(volume_bytes, space.free),
        "reads": traffic.requests["read"],
        "writes": traffic.requests["write"],
        "errors": traffic.errors,
        "latency": [list(bucket) for bucket in zip(latency.bounds_s, counts, strict=True)],
    }
