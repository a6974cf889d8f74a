"""Injects faults into a cluster, chosen at random from a seed.

A *fault* is a coroutine of ``Nemesis`` that breaks something, waits, repairs it and returns a short
description. One network fault and one other fault may overlap. Two of the same group may not, so that
each fault can rely on the state it finds. This module checks that nodes keep running and that writes
resume. ``guarantees`` checks correctness from the clients' history.
"""

import asyncio
import random
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from signal import SIGCONT, SIGSTOP

import aiohttp

from tests.support.chaos.guarantees import healthy
from tests.support.chaos.netswitch import Link
from tests.support.chaos.sandbox_cluster import SandboxCluster, SandboxNode
from tests.support.chaos.workload import Workload

TRACE_S = 8.0
"""How long a system call fault stays armed. A partitioned node may never make the call."""
DIED_OF_DISK = 1
"""Exit code of a node whose disk failed (RC-8)."""

NETWORK = (
    "halves", "leader_isolated", "follower_isolated", "all_isolated", "leader_mute", "leader_deaf",
    "one_way_link", "bridge", "flapping", "slow_network", "slow_link", "lossy_network",
    "dirty_network", "clients_cut_from_leader", "clients_lossy",
)  # fmt: skip
OTHER = (
    "pause_leader", "pause_follower", "pause_all", "stutter", "kill_one", "kill_leader", "kill_majority",
    "kill_all", "stop_one", "roll", "transfer_leader", "new_address", "lost_volume",
)  # fmt: skip
STRACE = ("kill_at_sync", "eio_on_sync", "disk_full_error", "slow_disk")
VOLUME = ("volume_nearly_full", "power_cut_one", "power_cut_all")
CLOCK = ("clock_jump_one", "clock_jump_all")


def schedule(rng: random.Random) -> Iterator[list[str]]:
    """Yield the faults of each step. Every kind of a group is used once before any is repeated."""

    def shuffled(*kinds: str) -> Iterator[str]:
        while True:
            yield from rng.sample(kinds, len(kinds))

    network, other = shuffled(*NETWORK), shuffled(*OTHER, *STRACE, *VOLUME, *CLOCK)
    while True:
        (groups,) = rng.choices(([network], [other], [other, network]), (45, 40, 15))
        yield [next(group) for group in groups]


@dataclass
class Nemesis:
    """Injects faults into a cluster, one step at a time."""

    cluster: SandboxCluster
    load: Workload
    rng: random.Random
    _readdressed: int = 0

    async def step(self, faults: Sequence[str]) -> None:
        """Inject faults concurrently, then wait until writes are acknowledged again."""
        print(*faults, end=": ", flush=True)
        print(*await asyncio.gather(*(getattr(self, kind)() for kind in faults)), sep="; ")
        silent = [node.name for node in self.cluster.nodes if not node.is_running]
        assert not silent, f"{silent} exited unexpectedly during {faults}\n{self.cluster.tails()}"
        assert not self.load.failed, "a client exited unexpectedly"
        await self.load.progress(self.rng.choice((1, 100)))

    async def _hold(self, least: float = 1.0, most: float = 5.0) -> None:
        await asyncio.sleep(self.rng.uniform(least, most))

    async def _leader(self) -> SandboxNode:
        """Return the current leader, or a random node if none reports leadership promptly."""
        for node in self.cluster.nodes:
            if node.is_running:
                try:
                    async with asyncio.timeout(1.0):
                        facts = await self.cluster.status(node)
                except TimeoutError:
                    continue
                if facts is not None and facts["state"].lower() == "leader":
                    return node
        return self.rng.choice(self.cluster.nodes)

    async def _victim(self) -> tuple[SandboxNode, str]:
        """Pick a node, the leader half of the time, and return it with a description."""
        leader = await self._leader()
        if self.rng.random() < 0.5:
            return leader, f"{leader.name} (leader)"
        victim = self.rng.choice(self.cluster.others(leader))
        return victim, victim.name

    # -- network -----------------------------------------------------------------------------------

    async def _cut(
        self,
        side: list[SandboxNode],
        other: list[SandboxNode],
        description: str,
        *,
        both: bool = True,
    ) -> str:
        machines = self.cluster.machines
        self.cluster.network.cut(machines(side), machines(other), both=both)
        await self._hold(2.0, 6.0)
        self.cluster.network.heal()
        return description

    async def _everywhere(self, link: Link, description: str) -> str:
        self.cluster.network.everywhere(self.cluster.sandbox.machines, link)
        await self._hold(3.0, 7.0)
        self.cluster.network.heal()
        return description

    async def halves(self) -> str:
        nodes = self.rng.sample(self.cluster.nodes, len(self.cluster.nodes))
        at = self.rng.randrange(1, len(nodes))
        description = f"{_names(nodes[:at])} | {_names(nodes[at:])}"
        return await self._cut(nodes[:at], nodes[at:], description)

    async def leader_isolated(self) -> str:
        leader = await self._leader()
        return await self._cut([leader], self.cluster.others(leader), leader.name)

    async def follower_isolated(self) -> str:
        follower = self.rng.choice(self.cluster.others(await self._leader()))
        return await self._cut([follower], self.cluster.others(follower), follower.name)

    async def all_isolated(self) -> str:
        self.cluster.network.everywhere(self.cluster.sandbox.machines, Link(cut=True))
        await self._hold(1.0, 4.0)
        self.cluster.network.heal()
        return "all links cut"

    async def leader_mute(self) -> str:
        leader = await self._leader()
        description = f"{leader.name} can receive but not send"
        return await self._cut([leader], self.cluster.others(leader), description, both=False)

    async def leader_deaf(self) -> str:
        leader = await self._leader()
        description = f"{leader.name} can send but not receive"
        return await self._cut(self.cluster.others(leader), [leader], description, both=False)

    async def one_way_link(self) -> str:
        a, b = self.rng.sample(self.cluster.nodes, 2)
        return await self._cut([a], [b], f"{a.name} -x-> {b.name}", both=False)

    async def bridge(self) -> str:
        """Partition the cluster into two sides, with one node that can reach both (RC-18)."""
        nodes = self.rng.sample(self.cluster.nodes, len(self.cluster.nodes))
        middle, *rest = nodes
        half = len(rest) // 2
        description = f"{_names(rest[:half])} | {_names(rest[half:])}, both see {middle.name}"
        return await self._cut(rest[:half], rest[half:], description)

    async def flapping(self) -> str:
        leader = await self._leader()
        times = self.rng.randrange(4, 12)
        for _ in range(times):
            machines = self.cluster.machines
            self.cluster.network.cut([leader.machine], machines(self.cluster.others(leader)))
            await self._hold(0.1, 0.6)
            self.cluster.network.heal()
            await self._hold(0.1, 0.6)
        return f"{leader.name} partitioned {times} times"

    async def slow_network(self) -> str:
        link = Link(delay_ms=self.rng.uniform(5, 60), jitter_ms=self.rng.uniform(0, 60))
        return await self._everywhere(link, f"{link.delay_ms:.0f}+{link.jitter_ms:.0f} ms")

    async def slow_link(self) -> str:
        leader = await self._leader()
        follower = self.rng.choice(self.cluster.others(leader))
        link = Link(delay_ms=self.rng.uniform(100, 400))
        self.cluster.network.set(
            {
                (leader.machine, follower.machine): link,
                (follower.machine, leader.machine): link,
            }
        )
        await self._hold(3.0, 6.0)
        self.cluster.network.heal()
        return f"{link.delay_ms:.0f} ms between {leader.name} and {follower.name}"

    async def lossy_network(self) -> str:
        link = Link(loss=self.rng.uniform(0.02, 0.25))
        return await self._everywhere(link, f"{link.loss:.0%} lost")

    async def dirty_network(self) -> str:
        link = Link(
            loss=self.rng.uniform(0, 0.1),
            duplicate=self.rng.uniform(0, 0.3),
            delay_ms=self.rng.uniform(0, 20),
            jitter_ms=self.rng.uniform(5, 80),
        )
        return await self._everywhere(link, "loss, duplicates, reordering")

    async def clients_cut_from_leader(self) -> str:
        leader = await self._leader()
        self.cluster.network.cut([self.cluster.sandbox.clients], [leader.machine])
        await self._hold(2.0, 5.0)
        self.cluster.network.heal()
        return leader.name

    async def clients_lossy(self) -> str:
        link = Link(loss=0.2, jitter_ms=20)
        clients = self.cluster.sandbox.clients
        self.cluster.network.set(
            {(clients, m): link for m in self.cluster.sandbox.machines}
            | {(m, clients): link for m in self.cluster.sandbox.machines}
        )
        await self._hold(2.0, 5.0)
        self.cluster.network.heal()
        return "requests and responses lost"

    # -- processes ---------------------------------------------------------------------------------

    async def _pause(self, nodes: list[SandboxNode], description: str) -> str:
        for node in nodes:
            node.signal(SIGSTOP)
        await self._hold(0.5, 6.0)
        for node in nodes:
            node.signal(SIGCONT)
        return description

    async def pause_leader(self) -> str:
        leader = await self._leader()
        return await self._pause([leader], leader.name)

    async def pause_follower(self) -> str:
        follower = self.rng.choice(self.cluster.others(await self._leader()))
        return await self._pause([follower], follower.name)

    async def pause_all(self) -> str:
        return await self._pause(list(self.cluster.nodes), "all nodes")

    async def stutter(self) -> str:
        """Let a node run only a fifth of the time, so that it acts on outdated state for longer."""
        victim, description = await self._victim()
        return await self._stutter(victim, description)

    async def stutter_leader(self) -> str:
        leader = await self._leader()
        return await self._stutter(leader, leader.name)

    async def _stutter(self, victim: SandboxNode, description: str) -> str:
        for _ in range(self.rng.randrange(10, 30)):
            victim.signal(SIGSTOP)
            await self._hold(0.05, 0.3)
            victim.signal(SIGCONT)
            await self._hold(0.01, 0.06)
        return description

    async def _kill(self, nodes: list[SandboxNode], description: str) -> str:
        for node in nodes:
            node.kill()
        if self.rng.random() < 0.5:
            await self._hold(0.1, 4.0)
        for node in nodes:
            node.start()
        return description

    async def kill_one(self) -> str:
        victim, description = await self._victim()
        return await self._kill([victim], description)

    async def kill_leader(self) -> str:
        leader = await self._leader()
        return await self._kill([leader], leader.name)

    async def kill_majority(self) -> str:
        nodes = self.cluster.nodes
        victims = self.rng.sample(nodes, len(nodes) // 2 + 1)
        return await self._kill(victims, _names(victims))

    async def kill_all(self) -> str:
        nodes = self.cluster.nodes
        return await self._kill(self.rng.sample(nodes, len(nodes)), "all nodes")

    async def _stop(self, node: SandboxNode) -> None:
        await node.started()
        code = await asyncio.to_thread(node.stop)
        assert code == 0, f"{node.name} exited with {code}\n{self.cluster.tails()}"

    async def stop_one(self) -> str:
        """Shut a node down gracefully with SIGTERM, which transfers leadership, and restart it."""
        victim, description = await self._victim()
        await self._stop(victim)
        await self._hold(0.0, 2.0)
        victim.start()
        return description

    async def roll(self) -> str:
        for node in self.cluster.nodes:
            await self._stop(node)
            node.start()
            await self._hold(0.5, 1.5)
        return "rolling restart"

    async def transfer_leader(self) -> str:
        leader = await self._leader()
        statuses = []
        for _ in range(self.rng.randrange(1, 4)):
            url = f"{leader.url}/v1/operator/raft/transfer-leader"
            try:
                async with asyncio.timeout(5.0), self.cluster.session.post(url) as response:
                    statuses.append(response.status)
            except aiohttp.ClientError, OSError, TimeoutError:
                statuses.append(0)
            await self._hold(0.3, 1.0)
            leader = await self._leader()
        return f"requested {len(statuses)} times: {statuses}"

    async def new_address(self) -> str:
        victim, description = await self._victim()
        victim.kill()
        self._readdressed += 1
        number = 100 + self._readdressed
        victim.machine.readdress(number)
        self.cluster.network.announce()
        victim.start()
        return f"{description} is now {victim.machine.address}"

    async def lost_volume(self) -> str:
        """Wipe a node (RC-49). Wait until it votes again, because an earlier second loss is unsafe."""
        victim, description = await self._victim()
        victim.kill()
        victim.wipe()
        victim.start()
        await healthy(self.cluster)
        return description

    # -- system calls ------------------------------------------------------------------------------

    async def _inject(self, node: SandboxNode, call: str, inject: str) -> int | None:
        """Arm a fatal system call fault. Return the exit code, or None if the fault never fired."""
        with node.traced("-e", f"trace={call}", "-e", f"inject={inject}"), suppress(TimeoutError):
            await asyncio.wait_for(node.exited(), TRACE_S)
        trace = (node.directory / "strace").read_text(errors="replace")
        if "INJECTED" in trace or "SIGKILL" in trace:
            await self.cluster.until(lambda: not node.is_running, "an exit after a disk error")
        return None if node.is_running else await node.exited()

    async def kill_at_sync(self) -> str:
        victim, description = await self._victim()
        number = self.rng.randrange(1, 25)
        code = await self._inject(victim, "fdatasync", f"fdatasync:signal=KILL:when={number}")
        if code is None:
            return f"{description} did not sync {number} times"
        assert code == -9, (code, self.cluster.tails())
        victim.start()
        return f"{description} at sync {number}"

    async def eio_on_sync(self) -> str:
        """Fail a single sync, so that a retry would succeed."""
        return await self._disk_error("fdatasync:error=EIO:when=1", "fdatasync")

    async def disk_full_error(self) -> str:
        return await self._disk_error("pwrite64:error=ENOSPC:when=1+", "pwrite64")

    async def _disk_error(self, inject: str, call: str) -> str:
        victim, description = await self._victim()
        code = await self._inject(victim, call, inject)
        if code is None:
            return f"{description} never called {call}"
        assert code == DIED_OF_DISK, (code, self.cluster.tails())
        # The node may still have been starting after an earlier fault.
        message = victim.events("node_must_stop", "node_cannot_start")[-1]["error"]
        # RocksDB returns "Seen error" for a write that arrives after a sync failed but before the
        # failure is reported.
        assert re.search("Input/output error|No space left on device|Seen error", message), message
        victim.start()
        return description

    async def slow_disk(self) -> str:
        victim, description = await self._victim()
        delay_ms = self.rng.choice((20, 100, 400))
        inject = f"inject=fdatasync:delay_exit={delay_ms * 1000}"
        with victim.traced("-e", "trace=fdatasync", "-e", inject):
            await self._hold(2.0, 6.0)
        return f"{description}: {delay_ms} ms for each sync"

    # -- volumes -----------------------------------------------------------------------------------

    async def volume_nearly_full(self) -> str:
        victim, description = await self._victim()
        volume = victim.volume
        assert volume is not None
        leave = volume.size // self.rng.choice((6, 12))
        await asyncio.to_thread(volume.fill, leave)
        await self._hold(2.0, 6.0)
        await asyncio.to_thread(volume.relieve)
        return f"{description}: {leave >> 20} MiB left"

    async def _lose_power(self, nodes: list[SandboxNode]) -> None:
        for node in nodes:
            assert node.volume is not None
            node.volume.cut_power()
        for node in nodes:
            node.kill()
        await self._hold(0.0, 1.0)
        for node in nodes:
            assert node.volume is not None
            await asyncio.to_thread(node.volume.unmount)
            await asyncio.to_thread(node.volume.mount)
        for node in nodes:
            node.start()

    async def power_cut_one(self) -> str:
        victim, description = await self._victim()
        await self._lose_power([victim])
        return description

    async def power_cut_all(self) -> str:
        await self._lose_power(list(self.cluster.nodes))
        return "all nodes"

    # -- clocks ------------------------------------------------------------------------------------

    def _jump(self, nodes: list[SandboxNode]) -> str:
        jumps = []
        for node in nodes:
            seconds = self.rng.choice((-1, 1)) * 10 ** self.rng.uniform(0, 7)
            node.set_clock(seconds)
            jumps.append(f"{node.name} {seconds:+.0f} s")
        return ", ".join(jumps)

    async def clock_jump_one(self) -> str:
        victim, _ = await self._victim()
        description = self._jump([victim])
        await self._hold(2.5, 4.5)  # libfaketime rereads the offset every second or two
        return description

    async def clock_jump_all(self) -> str:
        description = self._jump(list(self.cluster.nodes))
        await self._hold(2.5, 4.5)  # libfaketime rereads the offset every second or two
        return description


def _names(nodes: list[SandboxNode]) -> str:
    return " ".join(node.name for node in nodes)
