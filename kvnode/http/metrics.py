"""Metrics: counted for next to nothing on the hot path, put into words at scrape time.

A request costs one dictionary increment and one bisection. Prometheus' own counters take a lock and
build label tuples per increment, several microseconds here, so its library only prints.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from prometheus_client import (
    CollectorRegistry,
    GCCollector,
    PlatformCollector,
    ProcessCollector,
    generate_latest,
)
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from kvnode import __version__
from kvnode.http.admission import Gate
from kvnode.http.context import HttpContext
from kvnode.http.request_counters import BUCKETS_S, Recorder
from kvnode.replica.facade import Status
from kvnode.store.store import Store

CONTENT_TYPE = b"Content-Type: text/plain; version=0.0.4; charset=utf-8\r\n"


def add_histogram(
    family: HistogramMetricFamily, label: str, bounds: Sequence[float], row: Sequence[float]
) -> None:
    """Add a row as ``Recorder.durations`` has them to a family with one label."""
    total = 0.0
    buckets = []
    for bound, count in zip((*map(str, bounds), "+Inf"), row, strict=False):
        total += count
        buckets.append((bound, total))
    family.add_metric((label,), buckets, sum_value=row[-1])


class HttpCollector(Collector):
    """Reads the recorder and the gate at scrape time."""

    def __init__(self, recorder: Recorder, gate: Gate) -> None:
        self._recorder = recorder
        self._gate = gate

    def collect(self) -> Iterator[Metric]:
        """Yield the families."""
        requests = CounterMetricFamily(
            "kvnode_http_requests",
            "Answered requests.",
            labels=("route", "method", "status"),
        )
        for (route, method, status), count in sorted(self._recorder.counts.items()):
            requests.add_metric((route, method, str(status)), count)
        yield requests
        durations = HistogramMetricFamily(
            "kvnode_http_request_duration_seconds",
            "From the complete request to its answer.",
            labels=("route",),
        )
        for route, row in sorted(self._recorder.durations.items()):
            add_histogram(durations, route, BUCKETS_S, row)
        yield durations
        yield CounterMetricFamily(
            "kvnode_http_fast_path_requests",
            "Answers given without aiohttp.",
            value=self._recorder.fast,
        )
        yield CounterMetricFamily(
            "kvnode_http_rejected",
            "Requests and connections refused because a bound was reached.",
            value=self._gate.rejected,
        )
        exceeded = CounterMetricFamily(
            "kvnode_http_client_limit_exceeded",
            "Connections and requests beyond the limits of a client; refused, unless the mode is permissive.",
            labels=("limit",),
        )
        for limit, count in self._recorder.exceeded.items():
            exceeded.add_metric((limit,), count)
        yield exceeded
        for name, text, value in (
            ("connections", "Open connections.", self._gate.connections),
            ("requests_in_progress", "Requests in progress.", self._gate.requests),
            ("blocking_queries", "Parked blocking queries.", self._gate.parked),
            ("streams", "Endless streams, such as server-sent events.", self._gate.streams),
            ("request_bytes_in_progress", "Received body bytes.", self._gate.body_bytes),
        ):
            yield GaugeMetricFamily(f"kvnode_http_{name}", text, value=value)


def _gauges(status: Status, store: Store) -> Iterable[tuple[str, str, float]]:
    leader, meta = status.leader_id == status.node_id, store.meta
    return (
        ("raft_term", "Current term.", status.term),
        ("raft_commit_index", "Highest committed index known.", status.commit_index),
        ("raft_applied_index", "Highest index applied to the store.", status.applied_index),
        ("raft_last_index", "Highest index in the log.", status.last_index),
        ("raft_first_index", "Lowest index in the log.", status.first_index),
        ("raft_snapshot_index", "Log base: everything up to here is compacted.",
         status.snapshot_index),
        ("raft_is_leader", "1 on the leader.", float(leader)),
        ("raft_has_leader", "1 while a leader is known.", float(status.leader_id is not None)),
        ("raft_leader_lost_seconds", "For how long no leader has been known.",
         status.leader_lost_ms / 1000),
        ("raft_last_contact_seconds", "Since the leader was last heard.",
         status.last_contact_ms / 1000),
        ("raft_voters", "Voting members.", status.voters),
        ("raft_members", "Members.", len(status.members)),
        ("raft_peers_connected", "Other members this node is connected with.",
         sum(m.connected and m.node_id != status.node_id for m in status.members)),
        ("feature_level", "What the cluster uses: as much as its oldest member understands.",
         store.level()),
        ("store_keys", "Keys in the store.", store.count()),
        ("store_kv_index", "Index of the last change to any key.", store.kv_index()),
        ("store_idempotency_keys", "Writes that are remembered by their idempotency key.",
         store.idempotency_key_count()),
        ("history_changes", "Changes kept as history.", meta.history_rows),
        ("history_bytes", "Bytes that they take.", meta.history_bytes),
        ("history_oldest_index", "Index from which on they are kept.", store.history_floor()),
    )  # fmt: skip


def _versions(status: Status) -> Metric:
    found = GaugeMetricFamily(
        "kvnode_member_feature_level",
        "What a member understands, by the version of kvnode that it runs.",
        labels=("member", "version"),
    )
    for member in status.members:
        if member.version:
            found.add_metric((member.name, member.version), member.level)
    return found


class ReplicaCollector(Collector):
    """Reads the replica's status and the store's counters at scrape time."""

    def __init__(self, context: HttpContext) -> None:
        self._context = context

    def collect(self) -> Iterator[Metric]:
        """Yield the families."""
        status = self._context.replica.status()
        info = GaugeMetricFamily(
            "kvnode_info",
            "Always 1; who this node is.",
            labels=("version", "node", "node_id", "cluster_id", "role", "state"),
        )
        info.add_metric(
            (
                __version__,
                status.name,
                status.node_id,
                status.cluster_id,
                status.role.value,
                status.state,
            ),
            1,
        )
        yield info
        for name, text, value in _gauges(status, self._context.replica.store):
            yield GaugeMetricFamily(f"kvnode_{name}", text, value=value)
        yield _versions(status)
        lag = GaugeMetricFamily(
            "kvnode_raft_follower_lag",
            "Entries that a member is behind the leader's log; known on the leader.",
            labels=("member",),
        )
        stuck = GaugeMetricFamily(
            "kvnode_raft_follower_stuck_seconds",
            "For how long a member has been behind without getting nearer; 0: it keeps up. Known on the "
            "leader.",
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


def build_registry(context: HttpContext, recorder: Recorder, gate: Gate) -> CollectorRegistry:
    """Make a registry of its own: several nodes may live in one process in tests."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(HttpCollector(recorder, gate))
    registry.register(ReplicaCollector(context))
    ProcessCollector(registry=registry)
    PlatformCollector(registry=registry)
    GCCollector(registry=registry)
    for collector in context.collectors:
        registry.register(collector)
    return registry


def is_scraper(headers: Mapping[str, str]) -> bool:
    """Whether a client names one of Prometheus' formats in ``Accept``, as Prometheus does."""
    for wanted in headers.get("Accept", "").lower().split(","):
        kind, *parameters = [part.strip() for part in wanted.split(";")]
        if kind == "application/openmetrics-text":
            return True
        if kind == "text/plain" and any(part.startswith("version=0.") for part in parameters):
            return True
    return False


def exposition(registry: CollectorRegistry) -> bytes:
    """Return Prometheus' text format, version 0.0.4."""
    return generate_latest(registry)


def consul_document(registry: CollectorRegistry) -> dict[str, Any]:
    """Return the same numbers in the form of ``/v1/agent/metrics``."""
    gauges: list[dict[str, Any]] = []
    counters: list[dict[str, Any]] = []
    summed: dict[str, tuple[str, dict[str, str], dict[str, float]]] = {}
    for family in registry.collect():
        for sample in family.samples:
            labels = dict(sample.labels)
            if family.type == "gauge":
                gauges.append({"Name": sample.name, "Value": sample.value, "Labels": labels})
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
            "Name": name, "Count": int(found["count"]), "Rate": 0, "Sum": found["sum"], "Min": 0,
            "Max": 0, "Mean": found["sum"] / found["count"] if found["count"] else 0, "Stddev": 0,
            "Labels": labels,
        }
        for name, labels, found in summed.values()
    ]  # fmt: skip
    stamp = time.strftime("%Y-%m-%d %H:%M:%S +0000 UTC", time.gmtime())
    return {
        "Timestamp": stamp,
        "Gauges": gauges,
        "Points": [],
        "Counters": counters,
        "Samples": samples,
    }
