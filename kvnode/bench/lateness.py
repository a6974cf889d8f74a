"""Measures the load generator's own delays, which are part of every latency that it reports."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from math import inf
from time import thread_time
from typing import Any, Final

from kvnode.bench.histogram import LatencyHistogram

_TICK_S: Final = 0.01
_CPU_SATURATED: Final = 0.9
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
        """Return the lateness, and the CPU usage as a share of one core."""
        cpu = (thread_time() - self._cpu_s) / (time.monotonic() - self._began)
        return {"lateness_ms": self._delays.percentiles_ms(), "cpu": round(cpu, 2)}


def generator_limit(run: Mapping[str, Any]) -> str:
    """Describe how the generator limited a run, or return an empty string if it did not."""
    generator = run.get("generator")
    if not generator:
        return ""
    if generator["cpu"] >= _CPU_SATURATED:
        return f"it used {generator['cpu']:.0%} of its one core"
    for name in _LATENESS_NORMAL_MS:
        if _is_late(run, name):
            return f"its timers ran {generator['lateness_ms'][name]:.1f} ms late at {name}"
    return ""


def is_starved(run: Mapping[str, Any]) -> bool:
    """Whether the generator was a limit for most requests, so that its backlog could explain any latency."""
    generator = run.get("generator")
    return bool(generator and (generator["cpu"] >= _CPU_SATURATED or _is_late(run, "p50")))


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
