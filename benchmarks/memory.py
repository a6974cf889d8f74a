"""Show that a node's memory levels off, and that its limits together fit the chart's 1 GiB.

    python benchmarks/memory.py [--lifetimes 15000] [--scale 1]

One node with ACLs and default limits first serves short-lived applications until the caches that they touch
are full. Then the remaining caches and buffers are filled, one on top of the other. The exit code is 1 if
memory still grows in the last third of the lifetimes, or if its peak exceeds the limit.
"""

import argparse
import asyncio
import sys
import uuid
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks import trends
from benchmarks.memory_loads import Filler, Target, run_applications
from benchmarks.rounds import progress
from benchmarks.systems import ROOT, Kvnode, running
from benchmarks.watchers import raise_file_limit

LIMIT_MIB = 1024
_CONCURRENT = 100
_MANAGEMENT = str(uuid.uuid4())


class SingleNode(Kvnode):
    """One node with ACLs and DNS, but without TLS. It knows the memory limit, which nothing enforces."""

    nodes = 1

    def _argv(self, node: int) -> Sequence[str]:
        return [
            *("prlimit", f"--rss={LIMIT_MIB << 20}"),
            *(word for word in super()._argv(node) if not word.startswith("--dns-port")),
            *(f"--dns-port={self.gossip_ports[node]}", "--cluster-hosts=localhost"),
            *("--acl-enabled", "--acl-default-policy=allow"),
            f"--acl-initial-management={_MANAGEMENT}",
        ]

    @property
    def target(self) -> Target:
        return Target(self.http_ports[0], self.gossip_ports[0], _MANAGEMENT)

    @property
    def private_mib(self) -> float:
        return self.processes[0].memory().anonymous / 1024


async def levels_off(node: SingleNode, lifetimes: int) -> bool:
    """Run the applications, and print the verdict. The recording counts lifetimes instead of minutes."""
    recording = trends.Recording()
    step = min(lifetimes, _CONCURRENT)
    for end in range(step, lifetimes + 1, step):
        await run_applications(node.target, range(end - step, end))
        recording.samples.append(trends.Sample(end, {trends.MEMORY.key: [node.private_mib]}, [1]))
        progress(f"{end} lifetimes: {node.private_mib:.0f} MiB")
    (verdict,) = trends.assess(recording, [trends.MEMORY])
    print(trends.table([verdict]), end="\n\n", flush=True)
    if verdict.medians:
        tolerated = verdict.medians[0] * trends.MEMORY.tolerance * (1 << 20) / (lifetimes / 3)
        print(f"A leak of less than {tolerated:,.0f} bytes per lifetime would pass.", end="\n\n")
    return verdict.outcome is trends.Outcome.LEVEL


async def fits(node: SingleNode, scale: float) -> bool:
    """Fill the caches and buffers, and print the memory after each step."""
    print("| Added | Private memory, MiB | Peak resident memory, MiB |\n|---|---:|---:|")
    peaks = []
    with closing(Filler(node.target, scale)) as filler:
        async for title in filler.steps():
            peaks.append(node.processes[0].take_peak_kib() >> 10)
            print(f"| {title} | {node.private_mib:.0f} | {peaks[-1]} |", flush=True)
    print(f"\nThe peak is {max(peaks)} of {LIMIT_MIB} MiB, at {scale:.1%} of the full load.")
    print("Not included: TLS, socket buffers, a restore, and what a leader keeps for followers.")
    return max(peaks) <= LIMIT_MIB


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--lifetimes", type=int, default=15_000, help="0 omits the first part")
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the second part")
    parser.add_argument("--data-dir", type=Path, default=ROOT / ".cache" / "bench")
    options = parser.parse_args(argv)
    raise_file_limit()
    with running(SingleNode, options.data_dir) as node:
        is_level = not options.lifetimes or asyncio.run(levels_off(node, options.lifetimes))
        return 0 if asyncio.run(fits(node, options.scale)) and is_level else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
