"""Runs the lived-in cluster for manual use, until it is interrupted or a check fails: ``make lived-in``."""

import argparse
import asyncio
import signal
import sys
import tempfile
import threading
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from tests.suites.lived_in.application import Timing
from tests.suites.lived_in.balancer import relay
from tests.suites.lived_in.hosting import MANAGEMENT_TOKEN, SERVERS, TEAMS, Fault, Streams, token_of
from tests.suites.lived_in.real import CHART_VOLUME_MIB, lacks_hosting, real_hosting
from tests.suites.lived_in.workload import FAULT_S, ROLES, LivedIn, lived_in

USAGE = f"""To break a server, enter FAULT leader|follower [SECONDS]. Ctrl-C stops the cluster.
The faults are {", ".join(Fault)}."""


async def connect(cluster: LivedIn, server: int | None) -> Streams:
    """Connect to a server in the sandbox, by default to any ready one."""
    return await cluster.hosting.connect(cluster.balancer.choose() if server is None else server)


async def inject_entered_faults(cluster: LivedIn) -> None:
    """Run the faults that are entered on standard input. The cluster keeps running after its end."""
    lines: asyncio.Queue[str] = asyncio.Queue()
    loop = asyncio.get_running_loop()

    def read() -> None:
        for line in sys.stdin.buffer.raw:  # a buffer's lock would abort the interpreter's exit
            loop.call_soon_threadsafe(lines.put_nowait, line.decode(errors="replace"))

    threading.Thread(target=read, daemon=True).start()
    while True:
        print(USAGE, flush=True)
        try:
            name, role, *duration = (await lines.get()).lower().split()
            fault = Fault(name)
            seconds = float(duration[0].removesuffix("s")) if duration else FAULT_S[fault]
        except ValueError:
            continue
        if role in ROLES:
            print(f"The {role} has the fault {fault} for {seconds:g} s.", flush=True)
            await cluster.suffer(fault, role, seconds)
            print(f"All checks held. Longest delays: {cluster.environment.take_delays()}")


async def run(port: int, volume_mib: int, seed: int) -> None:
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    directory = Path(tempfile.mkdtemp(prefix="kvnode-lived-in-"))
    print(f"Filling three volumes of {volume_mib} MiB. The logs are in {directory}.", flush=True)
    flags = [f"--cluster-hosts={host}:{port}" for host in ("localhost", "127.0.0.1")]
    async with (
        real_hosting(directory, volume_mib, flags) as hosting,
        lived_in(hosting, seed, Timing()) as cluster,
    ):
        with ExitStack() as listeners:
            for number, server in enumerate((None, *SERVERS), port):
                handler = partial(relay, partial(connect, cluster, server))
                listeners.callback((await asyncio.start_server(handler, "127.0.0.1", number)).close)
                name = "the cluster" if server is None else hosting.nodes[server].name
                print(f"{name:18} http://127.0.0.1:{number}")
            print(f"{'management token':18} {MANAGEMENT_TOKEN}")
            for team in TEAMS:
                print(f"{'token of ' + team:18} {token_of(team)}")
            pid = hosting.sandbox.machines[-1].pid
            print(f"The servers can probe programs at {hosting.instance_ip}: nsenter -n -t {pid} …")
            await inject_entered_faults(cluster)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8500, help="the first of four ports")
    parser.add_argument("--volume-mib", type=int, default=CHART_VOLUME_MIB)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    if reason := lacks_hosting():
        sys.exit(f"the lived-in cluster cannot start: {reason}")
    with suppress(KeyboardInterrupt, asyncio.CancelledError):
        asyncio.run(run(options.port, options.volume_mib, options.seed))
