"""Measure how many round trips between nodes each request takes: `python benchmarks/round_trips.py`.

Three nodes run on loopback, and reach each other through relays that delay every byte. `kvnode bench`
connects without a delay, like a client in the same zone as its node.
"""

import argparse
import asyncio
import json
import subprocess
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.relay import relay
from benchmarks.systems import ROOT, Kvnode


class DistantKvnode(Kvnode):
    """A cluster whose nodes advertise ``peer_ports``, where relays listen, and bind ``hidden_ports``."""

    @property
    def hidden_ports(self) -> Sequence[int]:
        return self.gossip_ports  # reserved for every system, but only Consul gossips

    def _argv(self, node: int) -> Sequence[str]:
        return [
            *(flag for flag in super()._argv(node) if not flag.startswith("--peer-port")),
            f"--peer-port={self.hidden_ports[node]}",
            f"--advertise=127.0.0.1:{self.peer_ports[node]}",
        ]


def _median_ms(port: int, operation: str, rate: str, seconds: float) -> float:
    argv = [
        *(sys.executable, "-m", "kvnode", "bench", f"--http-addr=127.0.0.1:{port}"),
        *(f"--mix={operation}", f"--rate={rate}", f"--duration={seconds}"),
        *("--keys=64", "--connections=64", "--quiet", "--output=json"),
    ]
    result = json.loads(subprocess.check_output(argv))
    return float(result["operations"][operation]["latency_ms"]["p50"])


def _print_table(cluster: Kvnode, options: argparse.Namespace) -> None:
    try:
        cluster.start()
        leader = cluster.leader()
        ports = cluster.http_ports[leader], cluster.http_ports[leader - 1]
        print("| Request | Requests/s | Through the leader | Through a follower |")
        print("|---|---:|---:|---:|")
        for operation in options.only.split(","):
            for rate in options.rates.split(","):
                medians = [_median_ms(port, operation, rate, options.seconds) for port in ports]
                cells = " | ".join(f"{ms / options.rtt_ms:.1f} ({ms:.0f} ms)" for ms in medians)
                print(f"| {operation} | {rate} | {cells} |", flush=True)
    finally:
        cluster.stop()


async def _measure(cluster: DistantKvnode, options: argparse.Namespace) -> None:
    async with AsyncExitStack() as relays:
        for port, target in zip(cluster.peer_ports, cluster.hidden_ports, strict=True):
            handler = partial(relay, target, options.rtt_ms / 2000)
            await relays.enter_async_context(await asyncio.start_server(handler, "127.0.0.1", port))
        await asyncio.to_thread(_print_table, cluster, options)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})


def main() -> None:
    """Print the median latency of each request, in round trips and in milliseconds."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rtt-ms", type=float, default=60, help="default %(default)s")
    parser.add_argument("--only", default="put,get,watch", help="default %(default)s")
    parser.add_argument("--rates", default="3,100", help="requests/s; default %(default)s")
    parser.add_argument("--seconds", type=float, default=5, help="per cell; default %(default)s")
    parser.add_argument("--data-dir", type=Path, default=ROOT / ".cache/bench")
    options = parser.parse_args()
    options.data_dir.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=options.data_dir) as directory:
        asyncio.run(_measure(DistantKvnode(Path(directory)), options))


if __name__ == "__main__":
    main()
