"""Measures the load generator's own delays, which are part of every latency that it reports."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from math import inf
from time import thread_time
from typing import Any, Final

from kvnode.cli.bench.histogram import LatencyHistogram
from kvnode.common.process.cpu_wait import cpu_wait_s

_TICK_S: Final = 0.01
_CPU_SATURATED: Final = 0.9
WAIT_NOTABLE: Final = 0.25
"""A thread that waits for a core for this share of the time is short of CPU."""
_LATENESS_NORMAL_MS: Final = {"p50": 2.0, "p99": 5.0}
"""The timers of an idle process can be this late."""
_LATENCY_SHARE: Final = 0.25
"""A request is delayed twice, when it is sent and when it is read, so this can be half of its latency."""


class Lateness:
    """The delay of a periodic timer, which does not depend on the server."""

    def __init__(self) -> None:
        """Start to count CPU time."""
        self._delays = LatencyHistogram()
        self._began = time.monotonic()
        self._cpu_s = thread_time()
        self._waited_s = cpu_wait_s() or 0.0

    async def measure(self) -> None:
        """Take samples until cancelled. A stall counts for every tick that it delays."""
        due = time.monotonic() + _TICK_S
        while True:
            await asyncio.sleep(max(0.001, due - time.monotonic()))
            now = time.monotonic()
            while due <= now:
                self._delays.add(now - due)
                due += _TICK_S

    def document(self) -> dict[str, Any]:
        """Return the lateness, and the shares of the time spent on a core and waiting for one."""
        seconds = time.monotonic() - self._began
        return {
            "lateness_ms": self._delays.percentiles_ms(),
            "cpu": round((thread_time() - self._cpu_s) / seconds, 2),
            "cpu_wait": round(((cpu_wait_s() or 0.0) - self._waited_s) / seconds, 2),
        }


def worst_of(processes: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Combine the documents of the generator's processes, because any one of them can limit a run."""
    lateness_ms = {
        name: max(filter(None, (each["lateness_ms"][name] for each in processes)), default=figure)
        for name, figure in processes[0]["lateness_ms"].items()
    }
    return {**max(processes, key=_demand), "lateness_ms": lateness_ms, "processes": len(processes)}


def generator_limit(run: Mapping[str, Any]) -> str:
    """Describe how the generator limited a run, or return an empty string if it did not."""
    generator = run.get("generator")
    if not generator:
        return ""
    if _is_saturated(generator):
        subject = "it" if generator.get("processes", 1) == 1 else "one of its processes"
        usage = f"{subject} used {generator['cpu']:.0%} of its one core"
        if generator["cpu"] >= _CPU_SATURATED:
            return usage
        return f"{usage}, and waited for it {generator['cpu_wait']:.0%} of the time"
    for name in _LATENESS_NORMAL_MS:
        if _is_late(run, name):
            return f"its timers ran {generator['lateness_ms'][name]:.1f} ms late at {name}"
    return ""


def is_starved(run: Mapping[str, Any]) -> bool:
    """Whether the generator was a limit for most requests, so that its backlog could explain any latency."""
    generator = run.get("generator")
    return bool(generator and (_is_saturated(generator) or _is_late(run, "p50")))


def _is_saturated(generator: Mapping[str, Any]) -> bool:
    return _demand(generator) >= _CPU_SATURATED


def _demand(generator: Mapping[str, Any]) -> float:
    """Return the share of the time for which a process had work."""
    return float(generator["cpu"] + generator.get("cpu_wait", 0))


def _is_late(run: Mapping[str, Any], percentile: str) -> bool:
    late_ms = run["generator"]["lateness_ms"][percentile]
    latency_ms = run["all_latency_ms"][percentile]
    if latency_ms and percentile == "p50":
        # A starved generator builds up a backlog, which would dwarf the lateness that caused it.
        latency_ms = min(latency_ms, response_s(run) * 1000)
    if not late_ms or not latency_ms:
        return False
    return bool(late_ms > max(_LATENESS_NORMAL_MS[percentile], latency_ms * _LATENCY_SHARE))


def response_s(run: Mapping[str, Any]) -> float:
    """Return the mean time from sending a request to its response, by Little's law."""
    return float(run["busy_connections"] / run["per_second"]) if run["per_second"] else inf
