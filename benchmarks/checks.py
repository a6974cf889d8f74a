"""Measure how punctually many HTTP checks run: `python benchmarks/checks.py [--kill leader]`.

Every tenth check hangs until its timeout. The target records when each probe arrives, so the result does
not depend on the node's own lateness metric, which is printed too. The node needs about half a core, so
run this on an idle machine.

One node owns the checks. With `--kill`, the cluster owns them, and one server is killed after one interval.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.systems import Kvnode, call, running
from benchmarks.watchers import raise_file_limit

INTERVAL_S = 10
CHECKS_PER_SERVICE = 10
_REPEAT_TIMEOUT_S = 60
TARGET = "127.0.0.2"
"""A check of 127.0.0.1 would stay with the node that received it."""


class OneAgent(Kvnode):
    """A cluster that owns everything that is registered with any node."""

    def _argv(self, node: int) -> Sequence[str]:
        return [*super()._argv(node), "--cluster-hosts=127.0.0.1"]


def register(url: str, port: int, count: int) -> None:
    for first in range(0, count, CHECKS_PER_SERVICE):
        checks = [
            {
                "HTTP": f"http://{TARGET}:{port}/{number}",
                "Interval": f"{INTERVAL_S}s",
                "Timeout": "9s",
            }
            for number in range(first, min(count, first + CHECKS_PER_SERVICE))
        ]
        body = json.dumps({"Name": f"s{first}", "Address": TARGET, "Checks": checks}).encode()
        call("PUT", f"{url}/v1/agent/service/register", body)


async def measure(cluster: Kvnode, count: int, seconds: float, kill: str | None) -> None:
    loop = asyncio.get_running_loop()
    arrivals: dict[int, list[float]] = defaultdict(list)
    has_repeat = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            number = int((await reader.readuntil(b"\r\n\r\n")).split()[1][1:])
            arrivals[number].append(loop.time())
            if len(arrivals[number]) > 1:
                has_repeat.set()
            if number % 10:
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
            else:
                await reader.read()
        writer.close()

    server = await asyncio.start_server(serve, TARGET, 0, backlog=1024)
    node = cluster.leader()
    await asyncio.to_thread(register, cluster.url(node), server.sockets[0].getsockname()[1], count)
    await asyncio.sleep(2 * INTERVAL_S)  # until the first result of every check has been written
    arrivals.clear()
    has_repeat.clear()
    if kill:
        await asyncio.sleep(INTERVAL_S)
        victim = node if kill == "leader" else (node + 1) % cluster.nodes
        cluster.processes[victim].stop(grace_s=0)
        node = (victim + 1) % cluster.nodes
    cpu_s = cluster.processes[node].cpu_s()
    await asyncio.sleep(seconds)
    cpu_s = cluster.processes[node].cpu_s() - cpu_s
    await asyncio.wait_for(has_repeat.wait(), _REPEAT_TIMEOUT_S)  # a delay needs two probes
    delays = sorted(b - a - INTERVAL_S for times in arrivals.values() for a, b in pairwise(times))
    since = loop.time() - 1.5 * INTERVAL_S
    repeated = sum(len(times) > 1 and times[-1] > since for times in arrivals.values())
    print(
        f"{repeated} of {count} checks kept running; one node used {cpu_s / seconds:.0%} of a core"
    )
    print(
        f"delay beyond the interval: p99 {delays[len(delays) * 99 // 100]:.2f} s, max {delays[-1]:.2f} s"
    )
    print(
        f"{sum(delay < -INTERVAL_S / 2 for delay in delays)} probes came more than half an interval early"
    )
    metrics = (await asyncio.to_thread(call, "GET", f"{cluster.url(node)}/metrics")).decode()
    print(*(line for line in metrics.splitlines() if line.startswith("kvnode_check_")), sep="\n")
    server.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--checks", type=int, default=5000)
    parser.add_argument("--seconds", type=float, default=30, help="at least two intervals")
    parser.add_argument("--kill", choices=("leader", "follower"))
    arguments = parser.parse_args()
    raise_file_limit()
    with running(OneAgent if arguments.kill else Kvnode, Path(tempfile.gettempdir())) as cluster:
        asyncio.run(measure(cluster, arguments.checks, arguments.seconds, arguments.kill))


if __name__ == "__main__":
    main()
