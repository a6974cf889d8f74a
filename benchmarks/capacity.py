"""Project the capacity of 3, 5 and 9 nodes that each have their own cores: `python benchmarks/capacity.py`.

All nodes get the same load concurrently. They share this machine, so the rate that they reach says little.
The projection divides the requests by the CPU time of the busiest node, which would be saturated first.
"""

from __future__ import annotations

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.loads import KEYS, LOADS
from benchmarks.systems import ROOT, Kvnode, running


def measure(cluster: Kvnode, name: str, serial: int, options: argparse.Namespace) -> list[float]:
    """Return the CPU µs per request of the leader and of the busiest follower, for an even load.

    The nodes do not serve equal numbers of requests here, so each node's time is scaled to an equal share.
    The leader's time includes its work for the followers, which that scaling can only overstate.
    """
    leader = cluster.leader()
    generators = [cluster.prepare(name, node, serial) for node in range(cluster.nodes)]
    before = cluster.cpu_s()
    with ThreadPoolExecutor(cluster.nodes) as pool:
        runs = [
            pool.submit(generate, connections=options.connections, seconds=options.seconds)
            for generate in generators
        ]
    served = [run.result().responses for run in runs]
    spent = [after - at for after, at in zip(cluster.cpu_s(), before, strict=True)]
    served[leader] = min(served[leader], sum(served) // cluster.nodes)
    costs = [
        1e6 * cpu_s / count / cluster.nodes for cpu_s, count in zip(spent, served, strict=True)
    ]
    return [costs.pop(leader), max(costs, default=0.0)]


def main() -> None:
    """Print a table with one row per cluster size and load."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--nodes", default="1,3,5,9", help="cluster sizes; default %(default)s")
    parser.add_argument("--only", default="get", help="loads; default %(default)s")
    parser.add_argument("--connections", type=int, default=32, help="per node; default %(default)s")
    parser.add_argument("--seconds", type=int, default=3, help="per round; default %(default)s")
    parser.add_argument("--rounds", type=int, default=3, help="default %(default)s")
    options = parser.parse_args()
    print("| Nodes | Request | Leader, µs | Busiest follower, µs | Projected requests/s |")
    print("|---:|---|---:|---:|---:|")
    for count in map(int, options.nodes.split(",")):

        class Sized(Kvnode):
            nodes = count

        with running(Sized, ROOT / ".cache/bench") as cluster:
            cluster.seed(KEYS)
            for name in options.only.split(","):
                rounds = [measure(cluster, name, n + 1, options) for n in range(options.rounds)]
                leader, follower = map(median, zip(*rounds, strict=True))
                rate = round(1e6 / max(leader, follower), -3)
                row = f"{count} | {LOADS[name].title} | {leader:.1f} | {follower:.1f} | {rate:,.0f}"
                print(f"| {row} |", flush=True)


if __name__ == "__main__":
    main()
