"""Measure the leader's CPU cost per client agent: `python benchmarks/agents.py [--agents 30,100]`.

Three ordinary servers run. The agents are simulated in one extra process: each has a real Raft core and
real connections, but no disk. The leader's CPU time is measured without agents and with each number of
agents, both idle and under writes.
"""

import argparse
import asyncio
import logging
import multiprocessing
import random
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import structlog

if __name__ == "__main__":  # make the package importable when run as a script
    sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from benchmarks.processes import HarnessError
from benchmarks.rounds import progress
from benchmarks.systems import ROOT, Kvnode, running
from benchmarks.watchers import raise_file_limit
from kvnode import __version__
from kvnode.errors import KvnodeError, PeerUnreachable
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.raft import RaftConfig, RawNode
from kvnode.server.core.raft.messages import InstallSnapshot, Message
from kvnode.server.core.raft.types import ZERO, HardState, Index, Membership, NodeId, Term
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.membership.operation.lag import CHECK_INTERVAL_S
from kvnode.server.replication.transport import TcpTransport
from kvnode.server.replication.transport.handshake import PROTOCOL

_JOIN_S = 120.0
_SETTLE_S = 3.0
_CONNECTIONS = 8
"""Number of connections that send writes."""
_RETAINED = 1000
"""Number of applied log entries at which an agent compacts its log."""


class Agent:
    """A read replica without a disk."""

    def __init__(self, name: str) -> None:
        self._raft = RawNode(
            RaftConfig(node_id=NodeId(name)),
            hard_state=HardState(Term(0), None),
            base=ZERO,
            membership=Membership(),
            entries=(),
            applied_index=Index(0),
            random=random.Random(name),
        )
        runs = (random.getrandbits(62),)
        hello = Hello(
            PROTOCOL, "", NodeId(name), name, 1, "127.0.0.1:0", "", 0, runs, 0, 0, LEVEL, 0, __version__
        )  # fmt: skip
        self._transport = TcpTransport(hello)
        self._transport.attach(self)  # type: ignore[arg-type]  # no snapshots
        self._servers: dict[NodeId, tuple[str, ...]] = {}
        self.commits: list[tuple[float, int]] = []
        """Time at which each commit index was received."""

    async def join(self, address: str) -> None:
        """Retry the join until it succeeds, then poll the leader for its read index."""
        await self._transport.start()
        loop = asyncio.get_running_loop()
        while not self._transport.hello.cluster_id:
            response: asyncio.Future[str] = loop.create_future()

            def done(
                value: tuple[Hello, Any] | None,
                error: KvnodeError | None,
                response: asyncio.Future[str] = response,
            ) -> None:
                response.set_result("" if value is None or error else value[0].cluster_id)

            hello = self._transport.hello
            request = [hello.node_id, hello.name, hello.address, True]
            self._transport.request_address(address, "join", request, 10.0, done)
            self._transport.hello = hello._replace(cluster_id=await response)
        loop.call_later(CHECK_INTERVAL_S * random.random(), self._poll_leader)

    def _poll_leader(self) -> None:
        leader = self._raft.leader_id
        if leader is not None:
            self._transport.request(leader, "read_index", None, 2.0, lambda _value, _error: None)
        asyncio.get_running_loop().call_later(CHECK_INTERVAL_S, self._poll_leader)

    # --- transport callbacks ----------------------------------------------------------------------

    def on_messages(self, _sender: Hello, messages: Sequence[Message]) -> None:
        raft = self._raft
        outbox: defaultdict[NodeId, list[Message]] = defaultdict(list)
        for message in messages:
            if isinstance(message, InstallSnapshot):
                raise HarnessError("an agent fell behind and needs a snapshot")
            raft.step(message)
        while raft.has_ready():
            ready = raft.ready()
            for message in [*ready.messages, *(raft.advance(ready) if ready.needs_disk else ())]:
                outbox[message.to].append(message)
        for node, found in outbox.items():
            self._transport.send(node, found)
        log = raft.log
        if log.applied_index - log.base.index > _RETAINED:
            raft.compact(log.applied_index)

    def on_request(
        self,
        _sender: Hello,
        method: str,
        _payload: Any,
        reply: Callable[[Any], None],
        fail: Callable[[KvnodeError], None],
    ) -> None:
        if method == "digest":
            reply("")
        else:
            fail(PeerUnreachable("not supported by a simulated agent"))

    def on_peer_hello(self, sender: Hello) -> None:
        self._servers[sender.node_id] = (sender.address,)
        self._transport.set_peers(self._servers)

    def on_unreachable(self, node_id: NodeId) -> None:
        self._raft.report_unreachable(node_id)

    def is_removed(self, node_id: NodeId) -> bool:
        return False

    def is_rolled_back(self, hello: Hello) -> bool:
        return False

    def is_witness(self, node_id: str) -> bool:
        return True

    def on_removed(self, cluster_id: str) -> None:
        raise HarnessError("an agent was removed")

    def on_rolled_back(self) -> None:
        raise HarnessError("an agent was reported as rolled back")


def run_agents(address: str, pipe: Connection) -> None:
    """Run simulated agents. Each number read from the pipe is acknowledged once that many have joined."""

    async def run() -> None:
        agents: list[Agent] = []
        while True:
            wanted = await asyncio.to_thread(pipe.recv)
            while len(agents) < wanted:
                agents.append(Agent(f"agent-{len(agents)}"))
                await agents[-1].join(address)
            pipe.send(None)

    raise_file_limit()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    asyncio.run(run())


# --- the measurement -----------------------------------------------------------------------------


def write(port: int, options: argparse.Namespace) -> int:
    """Write keys at a steady rate from several connections, and return the number of writes."""
    count, began = round(options.writes * options.seconds), time.monotonic()

    def put(first: int) -> None:
        connection = HTTPConnection("127.0.0.1", port, timeout=10.0)
        with closing(connection):
            for number in range(first, count, _CONNECTIONS):
                time.sleep(max(0.0, began + number / options.writes - time.monotonic()))
                connection.request("PUT", f"/v1/kv/agents/{number}", b"x" * options.value_bytes)
                if connection.getresponse().read() != b"true":
                    raise HarnessError("a write failed")

    with ThreadPoolExecutor(_CONNECTIONS) as pool:
        list(pool.map(put, range(_CONNECTIONS)))
    return count


def measure(cluster: Kvnode, options: argparse.Namespace) -> list[dict[str, Any]]:
    """Return the leader's CPU usage, in percent of a core, for each number of agents."""
    leader = cluster.leader()
    ours, theirs = multiprocessing.Pipe()
    address = f"127.0.0.1:{cluster.peer_ports[leader]}"
    agents = multiprocessing.get_context("spawn").Process(
        target=run_agents, args=(address, theirs), daemon=True
    )
    agents.start()
    found: list[dict[str, Any]] = []
    for count in (0, *map(int, options.agents.split(","))):
        ours.send(count)
        if not ours.poll(_JOIN_S + count):
            raise HarnessError("the agents did not join in time")
        ours.recv()
        time.sleep(_SETTLE_S)
        row: dict[str, Any] = {"agents": count}
        before, began = cluster.cpu_s()[leader], time.monotonic()
        time.sleep(options.seconds)
        row["idle"] = 100 * (cluster.cpu_s()[leader] - before) / (time.monotonic() - began)
        before, began = cluster.cpu_s()[leader], time.monotonic()
        writes = write(cluster.http_ports[leader], options)
        took_s = time.monotonic() - began
        row["busy"] = 100 * (cluster.cpu_s()[leader] - before) / took_s
        row["rate"] = writes / took_s
        found.append(row)
        progress(str(row))
        if cluster.leader() != leader:
            raise HarnessError("the leader changed during the measurement")
    agents.kill()
    return found


def show(found: Sequence[dict[str, Any]]) -> str:
    """Return a table of the leader's CPU usage in percent of a core, in total and per agent."""
    lines = [
        "| agents | idle | for each agent | writes a second | under writes | for each agent |",
        "|---:|---:|---:|---:|---:|---:|",
    ]
    alone = found[0]
    for row in found:
        count = row["agents"]
        idle, busy = [
            f"{(row[name] - alone[name]) / count:.3f}" if count else "" for name in ("idle", "busy")
        ]
        cells = (count, f"{row['idle']:.1f}", idle, round(row["rate"]), f"{row['busy']:.1f}", busy)
        lines.append(f"| {' | '.join(map(str, cells))} |")
    return "\n".join(lines)


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--agents", default="30,100")
    parser.add_argument("--writes", type=int, default=100, help="writes per second")
    parser.add_argument("--value-bytes", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=20.0, help="duration of each measurement")
    parser.add_argument("--data-dir", type=Path, default=ROOT / ".cache/bench")
    options = parser.parse_args(argv)
    raise_file_limit()
    try:
        with running(Kvnode, options.data_dir) as cluster:
            print(show(measure(cluster, options)))
    except (HarnessError, OSError) as error:
        progress(f"FAILED {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
