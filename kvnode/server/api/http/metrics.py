"""Prometheus metrics, which are counted cheaply per request and formatted at scrape time.

The counters of ``prometheus_client`` take a lock and build a label tuple on each increment, which costs
several microseconds. So ``request_counters`` does the counting, and the library only formats the
output.
"""

import math
import time
from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate
from typing import Any

from prometheus_client import (
    CollectorRegistry,
    GCCollector,
    PlatformCollector,
    ProcessCollector,
)
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from kvnode import __version__
from kvnode.common.conditions import Conditions
from kvnode.common.process.histogram import Histogram
from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.context import HttpContext
from kvnode.server.api.http.request_counters import ClientTraffic, RequestCounters
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.facade import Status

CONTENT_TYPE = b"Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n"


def histogram_family(
    name: str, text: str, histograms: Histogram | Mapping[str, Histogram], label: str = ""
) -> Metric:
    """Build a metric from one histogram, or from one histogram for each value of ``label``."""
    family = HistogramMetricFamily(name, text, labels=(label,) if label else ())
    by_value = {"": histograms} if isinstance(histograms, Histogram) else histograms
    for value, histogram in sorted(by_value.items()):
        bounds = (*map(str, histogram.bounds_s), "+Inf")
        buckets = list(zip(bounds, accumulate(histogram.counts), strict=True))
        family.add_metric((value,) if label else (), buckets, sum_value=histogram.sum_s)
    return family


def _client_metrics(traffic: ClientTraffic) -> Iterator[Metric]:
    requests = CounterMetricFamily(
        "kvnode_http_client_requests",
        "Requests of applications, without probes and operator routes: read, write, blocking or stream.",
        labels=("kind",),
    )
    for kind, count in traffic.requests.items():
        requests.add_metric((kind,), count)
    yield requests
    yield CounterMetricFamily(
        "kvnode_http_client_errors",
        "Requests of applications that failed with a 5xx status.",
        value=traffic.errors,
    )
    yield histogram_family(
        "kvnode_http_client_duration_seconds",
        "Latency of applications' reads (GET, HEAD) and writes, without blocking queries and streams.",
        traffic.durations,
        "kind",
    )


class HttpCollector(Collector):
    """Collects the HTTP metrics from the request counters and admission control."""

    def __init__(self, recorder: RequestCounters, admission_control: AdmissionControl) -> None:
        self._recorder = recorder
        self._admission_control = admission_control

    def collect(self) -> Iterator[Metric]:
        """Yield the HTTP metric families."""
        requests = CounterMetricFamily(
            "kvnode_http_requests",
            "Completed HTTP requests.",
            labels=("route", "method", "status"),
        )
        for (route, method, status), count in sorted(self._recorder.counts.items()):
            requests.add_metric((route, method, str(status)), count)
        yield requests
        yield histogram_family(
            "kvnode_http_request_duration_seconds",
            "Latency from receiving a request to having its response, without blocking queries and streams.",
            self._recorder.durations(),
            "route",
        )
        yield from _client_metrics(self._recorder.client_traffic())
        yield CounterMetricFamily(
            "kvnode_http_fast_path_requests",
            "Requests served by the fast path, without aiohttp.",
            value=self._recorder.fast,
        )
        yield CounterMetricFamily(
            "kvnode_http_rejected",
            "Requests and connections rejected because the node was overloaded.",
            value=self._admission_control.rejected,
        )
        exceeded = CounterMetricFamily(
            "kvnode_http_client_limit_exceeded",
            "Connections and requests over a per-client limit; rejected unless the mode is permissive.",
            labels=("limit",),
        )
        for limit, count in self._recorder.exceeded.items():
            exceeded.add_metric((limit,), count)
        yield exceeded
        admission = self._admission_control
        for name, text, value in (
            ("connections", "Open HTTP connections.", admission.connections),
            ("requests_in_progress", "Requests in progress.", admission.requests),
            ("blocking_queries", "Blocking queries waiting for a change.", admission.parked),
            ("delayed_requests", "Requests that wait because of kvnode limit.", admission.delayed),
            ("streams", "Open change feeds and other endless streams.", admission.streams),
            ("request_bytes_in_progress", "Buffered request body bytes.", admission.body_bytes),
        ):
            yield GaugeMetricFamily(f"kvnode_http_{name}", text, value=value)


def _gauges(status: Status, store: Store) -> Iterable[tuple[str, str, float]]:
    leader, meta = status.leader_id == status.node_id, store.meta
    retained = store.past().retention
    return (
        ("raft_term", "Current Raft term.", status.term),
        ("raft_commit_index", "Highest index that this node knows to be committed.", status.commit_index),
        ("raft_applied_index", "Highest index applied to the store.", status.applied_index),
        ("raft_last_index", "Highest index in the log.", status.last_index),
        ("raft_first_index", "Lowest index in the log.", status.first_index),
        ("raft_snapshot_index", "Last compacted log index.",
         status.snapshot_index),
        ("raft_is_leader", "1 if this node is the leader, otherwise 0.", float(leader)),
        ("raft_has_leader", "1 if a leader is known, otherwise 0.", float(status.leader_id is not None)),
        ("raft_leader_lost_seconds", "Time without a known leader.",
         status.leader_lost_ms / 1000),
        ("raft_last_contact_seconds", "Time since the last contact with the leader.",
         status.last_contact_ms / 1000),
        ("raft_commit_stalled_seconds",
         "Time for which this leader has committed none of its pending entries, or 0 below 12 s.",
         status.commit_stalled_s),
        ("raft_voters", "Voting members.", status.voters),
        ("raft_members", "Cluster members, including non-voters.", len(status.members)),
        ("raft_peers_connected", "Other members that this node is connected to.",
         sum(m.connected and m.node_id != status.node_id for m in status.members)),
        ("raft_voters_connected", "Voters that this node is connected to, including itself.",
         sum(m.connected and m.voter for m in status.members)),
        ("feature_level", "Active feature level of the cluster; every member supports it.",
         store.level()),
        ("store_keys", "Keys in the store.", store.count()),
        ("store_sessions", "Sessions in the store.", meta.sessions),
        ("store_kv_index", "Index of the last change to any key.", store.kv_index()),
        ("store_idempotency_keys", "Idempotency keys retained with their results.",
         store.idempotency_key_count()),
        ("history_changes", "Changes retained in the key history.", meta.history_rows + sum(retained.rows)),
        ("history_bytes", "Size of the key history.", meta.history_bytes + sum(retained.sizes)),
        ("history_oldest_index", "Oldest index that the key history covers.", store.history_floor()),
    )  # fmt: skip


def _versions(status: Status) -> Metric:
    family = GaugeMetricFamily(
        "kvnode_member_feature_level",
        "Highest feature level that a member's kvnode version supports.",
        labels=("member", "version"),
    )
    for member in status.members:
        if member.version:
            family.add_metric((member.name, member.version), member.level)
    return family


def _conditions(conditions: Conditions) -> Metric:
    family = GaugeMetricFamily(
        "kvnode_condition", "1 while a condition holds on this node.", labels=("code", "severity")
    )
    active = {each.code for each in conditions.active()}
    for condition in conditions.watched:
        family.add_metric(
            (condition.code, condition.severity.value), float(condition.code in active)
        )
    return family


class ReplicaCollector(Collector):
    """Reads the replica's status and the store's counters at scrape time."""

    def __init__(self, context: HttpContext) -> None:
        self._context = context

    def collect(self) -> Iterator[Metric]:
        """Yield the Raft and store metric families."""
        status = self._context.replica.status()
        identity = {
            "version": __version__,
            "node": status.name,
            "node_id": status.node_id,
            "cluster_id": status.cluster_id,
            "role": status.role.value,
            "state": status.state,
        }
        info = GaugeMetricFamily("kvnode_info", "Always 1; the labels identify this node.")
        info.add_sample(info.name, identity, 1)
        yield info
        for name, text, value in _gauges(status, self._context.replica.store):
            yield GaugeMetricFamily(f"kvnode_{name}", text, value=value)
        yield _versions(status)
        yield _conditions(self._context.replica.conditions)
        lag = GaugeMetricFamily(
            "kvnode_raft_follower_lag",
            "Log entries by which a member lags behind the leader. Reported by the leader.",
            labels=("member",),
        )
        stuck = GaugeMetricFamily(
            "kvnode_raft_follower_stuck_seconds",
            "Time for which a lagging member has not been catching up, or 0. Reported by the leader.",
            labels=("member",),
        )
        if status.leader_id == status.node_id:
            for member in status.members:
                if member.node_id != status.node_id:
                    behind = max(0, status.last_index - member.match_index)
                    lag.add_metric((member.name,), behind)
                    stuck.add_metric((member.name,), member.stuck_s)
        yield lag
        yield stuck


def build_registry(
    context: HttpContext, recorder: RequestCounters, admission_control: AdmissionControl
) -> CollectorRegistry:
    """Build a separate registry for this node, because tests run several nodes in one process."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(HttpCollector(recorder, admission_control))
    registry.register(ReplicaCollector(context))
    ProcessCollector(registry=registry)
    PlatformCollector(registry=registry)
    GCCollector(registry=registry)
    for collector in context.collectors:
        registry.register(collector)
    return registry


def is_scraper(headers: Mapping[str, str]) -> bool:
    """Whether the ``Accept`` header names a Prometheus format, as Prometheus' own requests do."""
    for media_range in headers.get("Accept", "").lower().split(","):
        kind, *parameters = [part.strip() for part in media_range.split(";")]
        if kind == "application/openmetrics-text":
            return True
        if kind == "text/plain" and any(part.startswith("version=0.") for part in parameters):
            return True
    return False


def consul_document(registry: CollectorRegistry) -> dict[str, Any]:
    """Return the metrics in the JSON format of Consul's ``/v1/agent/metrics``."""
    gauges: list[dict[str, Any]] = []
    counters: list[dict[str, Any]] = []
    summed: dict[str, tuple[str, dict[str, str], dict[str, float]]] = {}
    for family in registry.collect():
        for sample in family.samples:
            labels = dict(sample.labels)
            if family.type == "gauge":
                value = int(sample.value) if isinstance(sample.value, bool) else sample.value
                if math.isfinite(value):  # JSON would have null, which is not a number either
                    gauges.append({"Name": sample.name, "Value": value, "Labels": labels})
            elif family.type == "histogram" and sample.name.endswith(("_sum", "_count")):
                name = f"{family.name}\n{sorted(labels.items())}"
                summed.setdefault(name, (family.name, labels, {}))[2][
                    sample.name.rpartition("_")[2]
                ] = sample.value
            elif sample.name.endswith("_total"):
                count = int(sample.value)
                counters.append({
                    "Name": sample.name, "Count": count, "Rate": 0, "Sum": count, "Min": count,
                    "Max": count, "Mean": count, "Stddev": 0, "Labels": labels,
                })  # fmt: skip
    samples = [
        {
            "Name": name, "Count": int(totals["count"]), "Rate": 0, "Sum": totals["sum"], "Min": 0,
            "Max": 0, "Mean": totals["sum"] / totals["count"] if totals["count"] else 0, "Stddev": 0,
            "Labels": labels,
        }
        for name, labels, totals in summed.values()
    ]  # fmt: skip
    stamp = time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC", time.gmtime())
    return {
        "Timestamp": stamp,
        "Gauges": gauges,
        "Points": [],
        "Counters": counters,
        "Samples": samples,
    }
