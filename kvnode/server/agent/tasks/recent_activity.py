"""Keeps the last 15 minutes of the node's request rates, latencies and lag, for the web UI's graphs."""

import asyncio
import time
from collections import deque
from typing import Final, NamedTuple, TypedDict

from kvnode.common.process.histogram import quantile
from kvnode.server.api.http.request_counters import BLOCKING, ClientTraffic, RequestCounters
from kvnode.server.replication.replica.facade import ReplicaFacade, Status

INTERVAL_S: Final = 3
SAMPLES_MAX: Final = 15 * 60 // INTERVAL_S


class ActivitySample(TypedDict):
    """One item of ``/ui/api/activity``: its Unix time, and the values of each graph by series name."""

    time: float
    traffic: dict[str, float]
    latency: dict[str, float | None]
    commits: dict[str, float]
    lag: dict[str, int]


class _Reading(NamedTuple):
    at: float
    traffic: ClientTraffic
    status: Status


async def sample_activity(
    samples: deque[ActivitySample], replica: ReplicaFacade, requests: RequestCounters
) -> None:
    """Append a sample of the node's counters every ``INTERVAL_S`` until cancelled."""
    clock = asyncio.get_running_loop().time
    before = _Reading(clock(), requests.client_traffic(), replica.status())
    while True:
        await asyncio.sleep(INTERVAL_S)
        after = _Reading(clock(), requests.client_traffic(), replica.status())
        samples.append(_sample(before, after))
        before = after


def _sample(before: _Reading, after: _Reading) -> ActivitySample:
    old, new, status = before.traffic, after.traffic, after.status

    def rate(first: int, last: int) -> float:
        return round(max(0, last - first) / (after.at - before.at), 2)

    def latency(kind: str, fraction: float) -> float | None:
        first, last = old.durations[kind], new.durations[kind]
        counts = [b - a for a, b in zip(first.counts, last.counts, strict=True)]
        # Slower requests count in the last bucket, which has a finite bound.
        seconds = quantile(
            list(zip((*last.bounds_s, last.bounds_s[-1]), counts, strict=True)), fraction
        )
        return seconds and round(seconds, 6)

    kinds = {"reads": "read", "writes": "write", "blocking queries": BLOCKING}
    # Only the leader knows the progress of the other members.
    lag = {status.name: status.commit_index - status.applied_index}
    if status.leader_id == status.node_id:
        lag = {each.name: status.commit_index - each.match_index for each in status.members} | lag
    return {
        "time": round(time.time(), 3),
        "traffic": {
            name: rate(old.requests[kind], new.requests[kind]) for name, kind in kinds.items()
        }
        | {"errors": rate(old.errors, new.errors)},
        "latency": {
            f"{kind} p{percent}": latency(kind, percent / 100)
            for percent in (50, 99)
            for kind in ("read", "write")
        },
        "commits": {"log entries": rate(before.status.applied_index, status.applied_index)},
        "lag": {name: max(0, entries) for name, entries in lag.items()},
    }
