"""The long form of the lived-in cluster: partial faults and backups, while applications check the results.

    python benchmarks/soak.py [--minutes 60] [--faults full-disk,hung-disk] [--set block_cache_bytes=4MiB]

It needs root. Each round saves a backup, and then breaks the leader or a follower. All faults occur in both
roles before any is repeated. The output is a table with one row per round, in which resources are the maximum
over the three servers. A failed check ends the run with exit code 1.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import sys
import tempfile
import time
from collections.abc import Sequence
from itertools import cycle, product
from pathlib import Path

if __name__ == "__main__":  # make the packages importable when run as a script
    sys.path.append(str(Path(__file__).resolve().parents[1]))

from benchmarks.rounds import progress
from tests.suites.lived_in.application import Timing
from tests.suites.lived_in.hosting import SERVERS, Fault
from tests.suites.lived_in.real import CHART_VOLUME_MIB, RealHosting, lacks_hosting, real_hosting
from tests.suites.lived_in.workload import FAULT_S, ROLES, lived_in

_QUIET_ROUND_S = 60.0


def resources(hosting: RealHosting, server: int) -> dict[str, int]:
    """Return a server's current use of memory, descriptors, threads and its volume."""
    node = hosting.nodes[server]
    process = Path(f"/proc/{node.process.pid}")
    status = dict(re.findall(r"(\w+):\s+(\d+)", (process / "status").read_text()))
    return {
        "private MiB": int(status["RssAnon"]) >> 10,
        "peak MiB": node.peak_mib,
        "descriptors": len(list((process / "fd").iterdir())),
        "threads": int(status["Threads"]),
        "volume %": round(100 * hosting.fullness(server)),
    }


async def back_up(hosting: RealHosting, server: int) -> None:
    """Download a snapshot to its end, and discard it."""
    url = f"{hosting.nodes[server].url}/v1/snapshot"
    async with hosting.session.get(url, raise_for_status=True) as response:
        while await response.content.readany():
            pass


async def soak(options: argparse.Namespace, directory: Path, timing: Timing) -> None:
    """Run rounds until ``options.minutes`` have passed, and at least one."""
    settings = (setting.partition("=") for setting in options.set)
    flags = [f"--{name.replace('_', '-')}={value}" for name, _, value in settings]
    async with (
        real_hosting(directory, options.volume_mib, flags) as hosting,
        lived_in(hosting, options.seed, timing) as cluster,
    ):
        began = time.monotonic()
        rounds = list(product(options.faults, ROLES)) or [(None, "")]
        for number, (fault, role) in enumerate(cycle(rounds)):
            await back_up(hosting, number % len(SERVERS))
            if fault is None:
                await asyncio.sleep(_QUIET_ROUND_S)
            else:
                await cluster.suffer(fault, role, FAULT_S[fault])
            samples = [resources(hosting, server) for server in SERVERS]
            minutes = (time.monotonic() - began) / 60
            row = {
                "minute": f"{minutes:.1f}",
                "fault": f"{fault or 'none'} {role}",
                **{
                    kind: cluster.environment.attempts.pop(kind, 0) for kind in ("served", "failed")
                },
                **{name: max(sample[name] for sample in samples) for name in samples[0]},
                "longest delays": cluster.environment.take_delays(),
            }
            if number == 0:
                print("|", " | ".join(row), "|\n" + "|---" * len(row) + "|")
            print("|", " | ".join(map(str, row.values())), "|", flush=True)
            if minutes >= options.minutes:
                break


def fault_list(text: str) -> list[Fault]:
    return [] if text == "none" else [Fault(name.strip()) for name in text.split(",")]


def parse(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument(
        "--faults", type=fault_list, default=",".join(Fault), help="none, or some of %(default)s"
    )
    parser.add_argument("--volume-mib", type=int, default=CHART_VOLUME_MIB)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--set", action="append", default=[], help="node setting as NAME=VALUE")
    parser.add_argument("--data-dir", type=Path, help="default: the temporary directory")
    return parser.parse_args(argv)


def main(argv: Sequence[str]) -> int:
    options = parse(argv)
    if reason := lacks_hosting():
        progress(f"FAILED {reason}")
        return 1
    directory = Path(tempfile.mkdtemp(prefix="kvnode-soak-", dir=options.data_dir)).resolve()
    progress(f"the servers' logs are in {directory}")
    asyncio.run(soak(options, directory, Timing()))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
