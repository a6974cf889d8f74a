"""Time a bystander while one client overloads the leader: `python benchmarks/storms.py`.

The three nodes share one core, and the clients use another, so that they can request more than the nodes can
serve. The bystander has its own address, and spreads gets, puts and session renewals over all nodes. Each
system keeps one cluster, and each storm runs on all systems back to back. With `--together`, the systems
share their core, so a noisy machine slows them equally. Only the ratio of their rates is then meaningful.

In the storm `addresses`, half of the connections have an address each. The other half shares the bystander's
address, like the clients behind a balancer.
"""

import argparse
import asyncio
import os
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import aiohttp

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks import loads
from benchmarks.crowd import flood_from_many
from benchmarks.processes import HarnessError
from benchmarks.stats import percentile
from benchmarks.systems import ROOT, SYSTEMS, Cluster, Kvnode, running
from benchmarks.watchers import raise_file_limit
from benchmarks.wrk import flood

_BYSTANDER_ADDRESS = "127.0.0.2"
_KINDS = ("get", "put", "renew")
_REQUESTS_PER_S = 30
_TIMEOUT_S = 3.0
"""The bystander's timeout. A failed request counts as this long."""
_OPEN_CONNECTIONS = 90
"""The connections that the bystander opens before a storm, like an application with a pool."""
_RAMP_S = 1.0
"""How long a storm runs before the bystander is timed."""
_SETTLE_S = 30.0
"""The longest wait for a cluster to finish a storm's backlog."""
_SETTLE_POLL_S = 0.5
_IDLE_CORES = 0.15


class Storm(NamedTuple):
    """A load and its number of connections. Without connections, the bystander is alone."""

    connections: int
    load: loads.Load

    @property
    def title(self) -> str:
        return f"{self.load.title}, {self.connections:,}" if self.connections else "None"


class Baseline(Kvnode):
    """A cluster that runs the source in another directory."""

    name = "baseline"

    def __init__(self, source: Path, directory: Path) -> None:
        super().__init__(directory)
        self._source = source.resolve()

    def _argv(self, node: int) -> Sequence[str]:
        return ["env", f"PYTHONPATH={self._source}", "PYTHONSAFEPATH=1", *super()._argv(node)]


async def _time_request(http: aiohttp.ClientSession, cluster: Cluster, number: int) -> float:
    """Send one of the bystander's requests, and return its duration in seconds."""
    cycle, kind = divmod(number, len(_KINDS))
    method, path, body = {
        "get": ("GET", f"/v1/kv/{loads.key(0)}", None),
        "put": ("PUT", "/v1/kv/app/bystander", b"%d" % number),
        "renew": ("PUT", f"/v1/session/renew/{cluster.session}", None),
    }[_KINDS[kind]]
    url, began = cluster.url(cycle % cluster.nodes) + path, time.perf_counter()
    try:
        async with asyncio.timeout(_TIMEOUT_S), http.request(method, url, data=body) as response:
            await response.read()
    except aiohttp.ClientError, TimeoutError:
        return _TIMEOUT_S
    return time.perf_counter() - began if response.status == 200 else _TIMEOUT_S


async def _time_bystander(
    http: aiohttp.ClientSession, cluster: Cluster, seconds: float
) -> list[float]:
    """Send requests at a fixed rate, whether or not the earlier ones have completed."""
    tasks, began = [], time.perf_counter()
    for number in range(max(len(_KINDS), round(seconds * _REQUESTS_PER_S))):
        await asyncio.sleep(began + number / _REQUESTS_PER_S - time.perf_counter())
        tasks.append(asyncio.create_task(_time_request(http, cluster, number)))
    return await asyncio.gather(*tasks)


def _run_storm(cluster: Cluster, storm: Storm, seconds: float, on_start: Callable[[], None]) -> str:
    """Overload the leader, and return the cell with the storm's successful requests per second."""
    if not storm.connections:
        return "0"
    requests = (storm.load.request(number, 1).encode() for number in range(storm.load.distinct))
    url = cluster.url(cluster.leader())
    connections = storm.connections
    if storm.load is not loads.CROWD:
        rate = flood(url, requests, connections=connections, seconds=seconds, on_start=on_start)
        return f"{rate:,.0f}"
    rate, share = asyncio.run(
        flood_from_many(
            url,
            requests,
            connections=connections,
            shared_address=_BYSTANDER_ADDRESS,
            seconds=seconds,
            on_start=on_start,
        )
    )
    return f"{rate:,.0f} ({share:.0%} at the shared address)"


async def _measure(cluster: Cluster, storm: Storm, seconds: float) -> list[str]:
    """Run a storm and the bystander, and return the figures of their row."""
    loop, started = asyncio.get_running_loop(), asyncio.Event()

    def on_start() -> None:
        loop.call_soon_threadsafe(started.set)

    pool = aiohttp.TCPConnector(limit=0, local_addr=(_BYSTANDER_ADDRESS, 0), keepalive_timeout=60)
    async with aiohttp.ClientSession(connector=pool) as http:
        await asyncio.gather(*(_time_request(http, cluster, n) for n in range(_OPEN_CONNECTIONS)))
        rate = loop.run_in_executor(None, _run_storm, cluster, storm, _RAMP_S + seconds, on_start)
        rate.add_done_callback(lambda _: started.set())
        await started.wait()
        await asyncio.sleep(_RAMP_S)
        durations, cores = await asyncio.gather(
            _time_bystander(http, cluster, seconds), _cores_used(cluster, seconds)
        )
    medians = [median(durations[kind :: len(_KINDS)]) for kind in range(len(_KINDS))]
    return [
        *(f"{1000 * each:,.0f}" for each in (*medians, percentile(durations, 0.95))),
        f"{durations.count(_TIMEOUT_S) / len(durations):.0%}",
        await rate,
        f"{cores:.2f}",
    ]


async def _cores_used(cluster: Cluster, seconds: float) -> float:
    before = sum(cluster.cpu_s())
    await asyncio.sleep(seconds)
    return (sum(cluster.cpu_s()) - before) / seconds


async def _settle(cluster: Cluster) -> None:
    deadline = time.monotonic() + _SETTLE_S
    while time.monotonic() < deadline:
        if await _cores_used(cluster, _SETTLE_POLL_S) < _IDLE_CORES:
            return


async def _print_table(groups: list[list[Cluster]], storms: list[Storm], seconds: float) -> None:
    """Run each storm on one group after another, and on the clusters of a group at once."""
    print(
        "The bystander's medians and p95 in ms, the storm's rate, and the cores that the nodes used.\n"
    )
    print("| Storm, connections | System | Get | Put | Renewal | p95 | Failed | Storm/s | Cores |")
    print("|---|---|" + "---:|" * 7)
    for storm in storms:
        for group in groups:
            rows = await asyncio.gather(*(_measure(cluster, storm, seconds) for cluster in group))
            for cluster, figures in zip(group, rows, strict=True):
                print(f"| {storm.title} | {cluster.name} | {' | '.join(figures)} |", flush=True)
                await _settle(cluster)


def _parse_storm(text: str) -> Storm:
    name, _, size = text.partition(":")
    if name not in loads.STORMS:
        raise argparse.ArgumentTypeError(f"choose from {', '.join(loads.STORMS)}")
    connections, load = loads.STORMS[name]
    return Storm(int(size or connections), load)


def _parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    systems = ["kvnode", "consul"]
    storms = list(map(_parse_storm, ["gets:0", *loads.STORMS]))
    names = f"some of {', '.join(loads.STORMS)}; NAME:COUNT sets the connections"
    add = parser.add_argument
    add("--systems", nargs="+", choices=systems, default=systems)
    add("--baseline", type=Path, help="another checkout of kvnode to compare with")
    add("--together", action="store_true", help="load all systems at once, to compare their rates")
    add("--only", nargs="+", type=_parse_storm, default=storms, help=names)
    add("--seconds", type=float, default=10, help="per storm; default 10")
    add("--data-dir", type=Path, default=ROOT / ".cache/bench", help="for the servers' data")
    return parser.parse_args()


def main() -> None:
    """Print one row for each storm and system."""
    options = _parse_options()
    raise_file_limit()
    systems: list[Callable[[Path], Cluster]] = []
    if options.baseline:
        systems.append(partial(Baseline, options.baseline))
    for name in options.systems:
        if SYSTEMS[name].version():
            systems.append(SYSTEMS[name])
        else:
            print(f"{name} is not installed and is skipped", file=sys.stderr)
    cores = sorted(os.sched_getaffinity(0))
    with ExitStack() as stack:
        stack.callback(os.sched_setaffinity, 0, cores)
        os.sched_setaffinity(0, cores[:1])  # the nodes inherit it
        clusters = [stack.enter_context(running(system, options.data_dir)) for system in systems]
        os.sched_setaffinity(0, cores[-1:])
        for cluster in clusters:
            cluster.seed(loads.KEYS)
        groups = [clusters] if options.together else [[cluster] for cluster in clusters]
        asyncio.run(_print_table(groups, options.only, options.seconds))


if __name__ == "__main__":
    try:
        main()
    except HarnessError as error:
        sys.exit(str(error))
