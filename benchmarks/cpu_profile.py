"""Profile the leader's CPU time: `python benchmarks/cpu_profile.py [--connections 1,32]`.

Three nodes are loaded as in `run.py`. Kernel time is read from /proc. User time is sampled every 2 ms
and attributed to the package whose code is running. This requires the interpreted build, because
compiled functions have no frames. Time spent in other threads is attributed to the package that the
event loop's thread is in.
"""

import argparse
import os
import runpy
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from itertools import product
from pathlib import Path
from types import FrameType

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.loads import KEYS
from benchmarks.systems import ROOT, Kvnode, running

PACKAGES = {
    "http": "HTTP",
    "replica": "driver",
    "raft": "Raft core",
    "store": "store, disk",
    "disk": "store, disk",
    "transport": "messages",
}
PARTS = ("event loop", *dict.fromkeys(PACKAGES.values()))
SAMPLE_S = 0.002


class Profiled(Kvnode):
    """A cluster whose nodes append each profiler sample to a file, as one byte: an index into `PARTS`."""

    def samples(self, node: int) -> Path:
        return self.directory / f"node-{node}.samples"

    def _argv(self, node: int) -> Sequence[str]:
        python, _, _, *words = super()._argv(node)
        return [python, __file__, "--node", str(self.samples(node)), *words]


def run_node(samples: str, words: Sequence[str]) -> None:
    """Run a node in this process, writing profiler samples to the file ``samples``."""
    output = os.open(samples, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    signal.signal(signal.SIGVTALRM, lambda _, frame: os.write(output, bytes([part_of(frame)])))
    signal.setitimer(signal.ITIMER_VIRTUAL, SAMPLE_S, SAMPLE_S)
    sys.argv = ["kvnode", *words]
    runpy.run_module("kvnode", run_name="__main__", alter_sys=True)


def part_of(frame: FrameType | None) -> int:
    """Return the index in `PARTS` of the innermost kvnode frame."""
    while frame is not None:
        _, found, path = frame.f_code.co_filename.rpartition(f"{os.sep}kvnode{os.sep}")
        if found:
            return PARTS.index(PACKAGES.get(path.split(os.sep)[0], PARTS[0]))
        frame = frame.f_back
    return 0


def measure(cluster: Profiled, name: str, connections: int, seconds: float, serial: int) -> str:
    """Put the leader under load and return one table row."""
    leader = cluster.leader()
    generate = cluster.prepare(name, leader, serial)
    process, samples = cluster.processes[leader], cluster.samples(leader)
    started, cpu_s, kernel_s = samples.stat().st_size, process.cpu_s(), process.kernel_s()
    generate(connections=connections, seconds=seconds)
    kernel = 100 * (process.kernel_s() - kernel_s) / (process.cpu_s() - cpu_s)
    seen = Counter(samples.read_bytes()[started:])
    share = (100 - kernel) / max(1, seen.total())
    each = [kernel, *(share * seen[part] for part in range(len(PARTS)))]
    return f"| {name}, {connections} | {' | '.join(f'{percent:.0f}' for percent in each)} |"


def main() -> None:
    """Print a table of percentages with one row per load."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--only", default="put,get", help="loads; default %(default)s")
    parser.add_argument("--connections", default="1,32", help="default %(default)s")
    parser.add_argument(
        "--seconds", type=float, default=5, help="duration of each load; default %(default)s"
    )
    options = parser.parse_args()
    loads = product(options.only.split(","), map(int, options.connections.split(",")))
    with running(Profiled, ROOT / ".cache/bench") as cluster:
        cluster.seed(KEYS)
        columns = ("kernel", *PARTS)
        print(f"| | {' | '.join(columns)} |\n|---{'|---:' * len(columns)}|")
        for serial, (name, connections) in enumerate(loads, start=1):
            print(measure(cluster, name, connections, options.seconds, serial), flush=True)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--node"]:
        run_node(sys.argv[2], sys.argv[3:])
    else:
        main()
