"""Builds the node's report about itself, which ``/pods`` collects for ``kvnode status``."""

from kvnode.common.net.documents.nodes import NodeStatus
from kvnode.common.process.build_info import build_id
from kvnode.common.process.histogram import Histogram
from kvnode.server.api.http.request_counters import RequestCounters
from kvnode.server.config import Config
from kvnode.server.core.catalog.findings import Findings
from kvnode.server.replication.space.monitor import DiskSpaceMonitor


def report(
    config: Config,
    space: DiskSpaceMonitor,
    volume_bytes: int,
    requests: RequestCounters,
    findings: Findings,
) -> NodeStatus:
    """Return the node's own figures. ``volume_bytes`` is the volume's size at startup."""
    traffic = requests.client_traffic()
    latency = Histogram()
    for durations in traffic.durations.values():
        latency.add(durations)
    # Slower requests count in the last bucket, because JSON has no infinity.
    counts = [*latency.counts[:-2], sum(latency.counts[-2:])]
    return NodeStatus(
        findings=findings.report(),
        build=build_id(),
        settings=_shared_settings(config),
        free_bytes=space.free or 0,
        volume_bytes=0 if space.free is None else max(volume_bytes, space.free),
        reads=traffic.requests["read"],
        writes=traffic.requests["write"],
        errors=traffic.errors,
        latency=tuple(zip(latency.bounds_s, counts, strict=True)),
    )


def _shared_settings(config: Config) -> tuple[tuple[str, str], ...]:
    """Return the settings with which one server would reject a request that the others accept."""
    settings = [
        ("value_bytes_max", str(config.value_bytes_max)),
        ("session_ttl_min_s", str(float(config.session_ttl_min_s))),
    ]
    if config.dns_port >= 0:
        settings.append(("dns_domain", config.dns_domain.strip(".").lower()))
    return tuple(settings)
