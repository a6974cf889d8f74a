"""The long form of the lived-in cluster: partial faults and backups, while applications check the results.

    python benchmarks/soak.py [--minutes 60] [--faults full-disk,hung-disk] [--set block_cache_bytes=4MiB]

It needs root. Each round saves a backup, and then breaks the leader or a follower. All faults occur in both
roles before any is repeated. The output is a table with one row per round, in which resources are the maximum
over the three servers, and a plot. A failed check ends the run with exit code 1.

`make endurance` adds a rolling upgrade, a rotation of the credentials, and the verdicts of `trends.py`.
"""

import argparse
import asyncio
import json
import re
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import asdict
from itertools import cycle, product
from pathlib import Path

if __name__ == "__main__":  # make the packages importable when run as a script
    sys.path.append(str(Path(__file__).resolve().parents[1]))

from benchmarks import trends
from benchmarks.rounds import progress
from benchmarks.stats import percentile
from benchmarks.trend_plot import plot
from kvnode.common.process.build_info import is_compiled
from tests.suites.lived_in.application import Timing
from tests.suites.lived_in.hosting import SERVERS, Fault
from tests.suites.lived_in.real import (
    CHART_VOLUME_MIB,
    RealHosting,
    lacks_hosting,
    real_hosting,
)
from tests.suites.lived_in.workload import (
    BASIC_PROGRAMS,
    FAULT_S,
    PROGRAMS,
    ROLES,
    STRICT_PROGRAMS,
    LivedIn,
    lived_in,
)
from tests.support import released
from tests.support.chaos.guarantees import digests_equal

_QUIET_ROUND_S = 60.0
_SAMPLE_S = 10.0
_DEFAULT_FAULTS = [fault for fault in Fault if fault is not Fault.LOST_VOLUME]
"""Replacing the servers would hide a leak."""
_NOT_CHECKED = (
    "Not checked: growth within the limits above, peak memory, threads, "
    "and whether the history and the caches were full."
)


def resources(hosting: RealHosting, server: int) -> dict[str, float]:
    """Return a server's current use of memory, descriptors, threads and its volume.

    Raises:
        OSError, KeyError: The process has exited.
    """
    node = hosting.nodes[server]
    process = Path(f"/proc/{node.process.pid}")
    status = dict(re.findall(r"(\w+):\s+(\d+)", (process / "status").read_text()))
    return {
        "private MiB": int(status["RssAnon"]) / 1024,
        "peak MiB": int(status["VmHWM"]) / 1024,
        "descriptors": len(list((process / "fd").iterdir())),
        "threads": int(status["Threads"]),
        "volume %": 100 * hosting.fullness(server),
    }


async def back_up(hosting: RealHosting, server: int) -> None:
    """Download a snapshot to its end, and discard it."""
    url = f"{hosting.nodes[server].url}/v1/snapshot"
    async with hosting.session.get(url, raise_for_status=True) as response:
        while await response.content.readany():
            pass


class Observer:
    """Samples the cluster into a recording, and prints the table of rounds."""

    def __init__(self, hosting: RealHosting, cluster: LivedIn, recording: trends.Recording) -> None:
        self._hosting = hosting
        self._environment = cluster.environment
        self._recording = recording
        self._began = time.monotonic()
        self._latencies_s: list[float] = []
        self._has_header = False
        self._environment.on_served = self._latencies_s.append
        self._sample()

    @property
    def minute(self) -> float:
        return (time.monotonic() - self._began) / 60

    def close(self) -> None:
        self._timer.cancel()

    def _sample(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(_SAMPLE_S, self._sample)
        try:
            usage = [resources(self._hosting, server) for server in SERVERS]
        except OSError, KeyError:  # a server is down, so the next sample covers more time
            return
        values = {name: [each[name] for each in usage] for name in usage[0]}
        if self._latencies_s:
            values[trends.LATENCY] = [1000 * percentile(self._latencies_s, 0.99)]
        self._latencies_s.clear()
        boots = [self._hosting.boot(server) for server in SERVERS]
        self._recording.samples.append(trends.Sample(self.minute, values, boots))

    @contextmanager
    def event(self, kind: str) -> Iterator[None]:
        """Record the duration of a ``with`` block, also if it fails."""
        began = self.minute
        try:
            yield
        finally:
            self._recording.events.append(trends.Event(kind, began, self.minute))

    def print_row(self, title: str) -> None:
        """Print the current resources, and the requests and delays since the previous row."""
        usage = [resources(self._hosting, server) for server in SERVERS]
        row = {
            "minute": f"{self.minute:.1f}",
            "fault": title,
            **{kind: self._environment.attempts.pop(kind, 0) for kind in ("served", "failed")},
            **{name: round(max(each[name] for each in usage)) for name in usage[0]},
            "longest delays": self._environment.take_delays(),
        }
        if not self._has_header:
            print("|", " | ".join(row), "|\n" + "|---" * len(row) + "|")
            self._has_header = True
        print("|", " | ".join(map(str, row.values())), "|", flush=True)


async def upgrade(hosting: RealHosting, cluster: LivedIn) -> None:
    """Check and replace the servers in a StatefulSet's order, finalize, and start the remaining programs."""
    for server in reversed(SERVERS):
        print(await hosting.check_upgrade(server), end="", file=sys.stderr)
        await hosting.replace(server)
        await cluster.wait_for_applications()
        await cluster.wait_for_servers()
    await hosting.finalize()
    await cluster.launch(STRICT_PROGRAMS)


async def run_rounds(
    options: argparse.Namespace, hosting: RealHosting, cluster: LivedIn, observer: Observer
) -> None:
    """Run rounds until ``options.minutes`` have passed, and at least one."""
    is_rotation_pending = options.rotate
    rounds = list(product(options.faults, ROLES)) or [(None, "")]
    for number, (fault, role) in enumerate(cycle(rounds)):
        if is_rotation_pending and observer.minute >= options.minutes / 3:
            is_rotation_pending = False
            with observer.event("rotation"):
                await hosting.rotate()
            observer.print_row("rotation")
        with observer.event("backup"):
            await back_up(hosting, number % len(SERVERS))
        if fault is None:
            await asyncio.sleep(_QUIET_ROUND_S)
        else:
            with observer.event("fault"):
                await cluster.suffer(fault, role, FAULT_S[fault])
        await asyncio.sleep(options.rest_seconds)
        observer.print_row(f"{fault or 'none'} {role}")
        if observer.minute >= options.minutes and not is_rotation_pending:
            break


async def soak(
    options: argparse.Namespace, directory: Path, timing: Timing, recording: trends.Recording
) -> None:
    """Run the cluster and fill the recording. A failed check raises ``AssertionError``."""
    settings = (setting.partition("=") for setting in options.set)
    flags = [f"--{name.replace('_', '-')}={value}" for name, _, value in settings]
    programs = BASIC_PROGRAMS if options.upgrade_from else PROGRAMS
    async with (
        real_hosting(
            directory,
            options.volume_mib,
            flags,
            release=options.upgrade_from,
            with_tls=options.rotate,
        ) as hosting,
        lived_in(hosting, options.seed, timing, programs) as cluster,
    ):
        with closing(Observer(hosting, cluster, recording)) as observer:
            if options.upgrade_from:  # comes first, because later restarts would hide a leak
                with observer.event("upgrade"):
                    await upgrade(hosting, cluster)
                observer.print_row(f"upgrade from {options.upgrade_from}")
            await run_rounds(options, hosting, cluster, observer)
        if options.rotate:  # only new connections between the servers use the new credentials
            await hosting.replace(0)
        await digests_equal(hosting)


def fault_list(text: str) -> list[Fault]:
    return [] if text == "none" else [Fault(name.strip()) for name in text.split(",")]


def parse(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument(
        "--faults",
        type=fault_list,
        default=_DEFAULT_FAULTS,
        help=f"none, or some of {','.join(Fault)}; default: all but {Fault.LOST_VOLUME}",
    )
    parser.add_argument("--volume-mib", type=int, default=CHART_VOLUME_MIB)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--set", action="append", default=[], help="node setting as NAME=VALUE")
    parser.add_argument("--data-dir", type=Path, help="default: the temporary directory")
    parser.add_argument("--rest-seconds", type=float, default=0.0, help="pause after each round")
    parser.add_argument(
        "--upgrade-from",
        choices=released.versions(),
        help="start with this release, and upgrade it before the first round",
    )
    parser.add_argument(
        "--rotate", action="store_true", help="use TLS and a peer secret, and rotate them once"
    )
    parser.add_argument(
        "--check-trends", action="store_true", help="fail unless resources and latency level off"
    )
    return parser.parse_args(argv)


def main(argv: Sequence[str], timing: Timing | None = None) -> int:
    options = parse(argv)
    if reason := lacks_hosting():
        progress(f"FAILED {reason}")
        return 1
    directory = Path(tempfile.mkdtemp(prefix="kvnode-soak-", dir=options.data_dir)).resolve()
    build = "compiled" if is_compiled() else "interpreted"
    progress(f"the build is {build}; the servers' logs are in {directory}")
    recording = trends.Recording()
    try:
        asyncio.run(soak(options, directory, timing or Timing(), recording))
    finally:
        if recording.samples:
            (directory / "samples.json").write_text(json.dumps(asdict(recording)))
            (directory / "plot.svg").write_text(plot(recording))
            progress(f"plot.svg and samples.json are in {directory}")
    if not options.check_trends:
        return 0
    verdicts = trends.assess(recording)
    print(f"\n{trends.table(verdicts)}\n\n{_NOT_CHECKED}")
    return 0 if all(verdict.outcome is trends.Outcome.LEVEL for verdict in verdicts) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
