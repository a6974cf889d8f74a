"""Measure a lock whose callers arrive at a fixed rate and give up: `python benchmarks/lock_rush.py`.

Each version runs its own three servers and its own client, with a relay that delays every byte between them.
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
from statistics import median

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.relay import relay
from benchmarks.stats import Figures
from benchmarks.systems import ROOT, Kvnode, running
from tests.support import released

CURRENT = "current"


class VersionedKvnode(Kvnode):
    """A cluster of a release or of the checkout, with the callers of the same version."""

    def __init__(self, release: str, directory: Path) -> None:
        super().__init__(directory)
        variables = (
            {"PYTHONPATH": str(ROOT)} if release == CURRENT else released.environment(release)
        )
        self._prefix = ["env", *(f"{name}={value}" for name, value in variables.items())]
        self.relay_urls: list[str] = []

    def _argv(self, node: int) -> Sequence[str]:
        return [*self._prefix, *super()._argv(node)]

    def measure(self, rate: float, options: argparse.Namespace) -> Figures:
        """Run `lock_callers.py` through the relays."""
        numbers = (rate, options.seconds, options.hold_ms / 1000, options.wait_ms / 1000)
        script = [sys.executable, str(ROOT / "benchmarks/lock_callers.py")]
        argv = [*self._prefix, *script, *map(str, numbers), *self.relay_urls]
        figures: Figures = json.loads(subprocess.check_output(argv, timeout=options.seconds + 120))
        return figures


def _cell(rounds: Sequence[Figures]) -> str:
    turns = [figures["turns_per_s"] for figures in rounds]
    patient_s = max(figures["patient_s"] for figures in rounds)
    return f"{median(turns):.1f} ({min(turns):.1f}-{max(turns):.1f}); {patient_s:.1f} s"


def _print_table(clusters: dict[str, VersionedKvnode], options: argparse.Namespace) -> None:
    capacity = clusters[CURRENT].measure(-1, options)["turns_per_s"]
    print(
        f"Capacity: {capacity:.1f} turns/s. Cells: turns/s; the longest call of a patient caller.\n"
    )
    print(f"| Arrivals | {' | '.join(clusters)} |")
    print("|---|" + "---:|" * len(clusters))
    for factor in options.factors:
        rate = factor * capacity
        rounds = [
            [cluster.measure(rate, options) for cluster in clusters.values()]
            for _ in range(options.rounds)
        ]
        cells = " | ".join(map(_cell, zip(*rounds, strict=True)))
        print(f"| {factor:g} x capacity, {rate:.0f}/s | {cells} |", flush=True)


async def _measure(options: argparse.Namespace) -> None:
    async with AsyncExitStack() as stack:
        clusters = {}
        for release in (*options.releases, CURRENT):
            cluster = stack.enter_context(
                running(partial(VersionedKvnode, release), options.data_dir)
            )
            clusters[release] = cluster
            for port in cluster.http_ports:
                handler = partial(relay, port, options.rtt_ms / 2000)
                server = await asyncio.start_server(handler, "127.0.0.1", 0, backlog=1024)
                await stack.enter_async_context(server)
                cluster.relay_urls.append(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
        await asyncio.to_thread(_print_table, clusters, options)
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})


def main() -> None:
    """Print the median turns per second of each version, and their range."""
    parser = argparse.ArgumentParser(
        description=(__doc__ or "").splitlines()[0],
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    add = parser.add_argument
    add("--releases", nargs="*", default=[], choices=released.versions(), help="to compare with")
    add("--factors", nargs="+", type=float, default=[0.5, 2, 10], help="arrivals over capacity")
    add("--rtt-ms", type=float, default=20, help="between a caller and its server")
    add("--hold-ms", type=float, default=10, help="the length of a turn")
    add("--wait-ms", type=float, default=300, help="until a caller gives up")
    add("--seconds", type=float, default=5, help="per measurement")
    add("--rounds", type=int, default=3, help="measurements per cell")
    add("--data-dir", type=Path, default=ROOT / ".cache/bench", help="for the servers' data")
    asyncio.run(_measure(parser.parse_args()))


if __name__ == "__main__":
    main()
