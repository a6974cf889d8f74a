"""Simulates operator mistakes that fork a cluster's history (RC-76, RC-77).

The main simulator checks that there is one history, so it cannot make these mistakes. Here a seed chooses
the cluster, the mistake, its victims and the timing. Afterwards, the nodes that serve must share one history,
also after any of them have restarted, they must accept writes, and no server may have given up its data.

``BystanderSimulation`` is the opposite case: two clusters meet that were never meant to be one. Each must
stay writable, whichever addresses the other one takes over.
"""

from kvnode.errors import ClusterReplaced, CorruptLog, Removed
from kvnode.server.core.store.commands.sessions import KvPut
from tests.support import bystanders, mistakes
from tests.support.clock import derive
from tests.support.cluster import Machine
from tests.support.network import NetworkConditions

MISTAKES = (
    "recover_needlessly",
    "recover_several",
    "abandon_recovery",
    "bootstrap_again",
    "roll_back",
)
SETTLE_S = 10.0


class _Story:
    """A cluster with an agent, as a seed chooses it."""

    def __init__(self, seed: int) -> None:
        rng = self.rng = derive(seed, "forks")
        self.seed = seed
        log = rng.choice(({}, {"log_entries_max": 16}))
        self.cluster = mistakes.established(rng.choice((3, 3, 5)), has_agent=True, seed=seed, **log)
        self.cluster.network.weather = NetworkConditions(delay_max=rng.choice((0.002, 0.02)))
        *self.servers, self.agent = self.cluster.machines
        rng.shuffle(self.servers)
        self._rejoining = [self.agent]
        """The agents that may have to change clusters."""

    def _run(self, seconds: float) -> None:
        """Let time pass. Failed processes exit, and the agent restarts itself to rejoin."""
        for _ in range(round(seconds * 10)):
            self.cluster.run(0.1)
            for machine in self.cluster.up():
                if isinstance(machine.fatal, Removed) and machine in self._rejoining:
                    mistakes.restart(machine)
                elif machine.fatal:
                    assert isinstance(machine.fatal, ClusterReplaced | CorruptLog), machine.fatal
                    machine.kill()

    def _pause(self) -> None:
        self._run(self.rng.choice((0.0, 0.0, 0.3, 3.0)))

    def _start(self, machines: list[Machine]) -> None:
        for machine in self.rng.sample(machines, len(machines)):
            try:
                machine.start()
            except CorruptLog:
                continue
            self._pause()

    def _work(self, machines: list[Machine], key: bytes) -> None:
        """Change the leader a few times, and then write."""
        cluster = self.cluster
        cluster.until(lambda: any(m.replica.raft.has_term_commit for m in machines))
        self._run(0.5)
        for machine in self.rng.choices(machines, k=self.rng.randrange(3)):
            if not machine.replica.is_leader:
                cluster.transfer_leadership_to(cluster.machines.index(machine))
        mistakes.write_many(machines[0], key, self.rng.choice((1, 10, 40)))

    def _require_writable(self, machines: list[Machine]) -> None:
        writes = {machine: machine.write(b"probe") for machine in machines}
        self.cluster.until(lambda: all(write.calls for write in writes.values()))
        errors = {machine.address: write.error for machine, write in writes.items() if write.error}
        assert not errors, f"a cluster is not writable: {errors}"


class ForkSimulation(_Story):
    """One seed. The seeds take turns among ``MISTAKES``."""

    def simulate(self) -> None:
        """Make the mistake, and raise ``AssertionError`` if an invariant is violated."""
        survivor_key = getattr(self, f"_{MISTAKES[self.seed % len(MISTAKES)]}")()
        self._run(SETTLE_S)
        winners = self._check(survivor_key)
        assert winners, "no cluster serves"
        mistakes.kill(*self.cluster.machines)
        self._start([machine for machine in self.cluster.machines if machine not in winners])
        self._run(SETTLE_S / 2)
        assert not mistakes.serving(self.cluster, 0.0), "a node forgot that it had yielded"
        self._start(winners)
        self._run(SETTLE_S)
        assert set(self._check(survivor_key)) >= set(winners)
        self._require_writable(winners)

    def _check(self, key: bytes) -> list[Machine]:
        serving = mistakes.serving(self.cluster, 0.0)
        assert len({machine.record.cluster_id for machine in serving}) <= 1, "two clusters serve"
        for machine in serving:
            self._check_data(machine, key)
        assert not any(server.stored_identity.set_aside for server in self.servers)
        return serving

    def _check_data(self, machine: Machine, key: bytes) -> None:
        assert machine.replica.store.get(key), f"{machine.name} serves without {key!r}"
        assert not machine.replica.store.get(b"undone"), f"{machine.name} serves an undone write"

    # Each mistake returns a key that the surviving history must have.

    def _recover_needlessly(self) -> bytes:
        victim = self.rng.choice(self.cluster.machines)
        self.cluster.submit(victim, KvPut(b"expires", b"v", ttl_ns=10**9))
        self._run(0.3)
        victim.kill()
        self._work([server for server in self.servers if server is not victim], b"new")
        if self.rng.random() < 0.5:
            self.cluster.isolate(victim)
        mistakes.recover(victim)
        self._pause()
        self.cluster.network.heal()
        return b"new"

    def _recover_several(self) -> bytes:
        mistakes.kill(*self.servers)
        count = self.rng.randint(1, 3)
        for survivor in self.servers[:count]:
            if self.rng.random() < 0.5:
                self.cluster.isolate(survivor)
            mistakes.recover(survivor, is_forced=self.rng.random() < 0.3)
            if self.rng.random() < 0.5:
                survivor.write(b"new")
            self._pause()
        self._start(self.servers[count:])
        self.cluster.network.heal()
        return b"old"

    def _abandon_recovery(self) -> bytes:
        snapshot = mistakes.image(self.servers[0])
        self._work(self.servers, b"new")
        mistakes.kill(*self.servers)
        volumes = [mistakes.image(server) for server in self.servers]
        mistakes.restore(self.servers[0], snapshot)
        mistakes.recover(self.servers[0], is_forced=self.rng.random() < 0.5)
        for server in self.servers[1:]:
            server.wipe()
        self._start(self.servers[1:][: self.rng.choice((0, 1, 4))])
        self._run(self.rng.choice((0.5, SETTLE_S)))
        mistakes.kill(*self.servers)
        for server, volume in zip(self.servers, volumes, strict=True):
            mistakes.restore(server, volume)
            self._pause()
        return b"new"

    def _bootstrap_again(self) -> bytes:
        mistakes.kill(*self.servers)
        first, *others = self.servers
        mistakes.bootstrap_alone(first, self.rng.choice((0, 40)))
        first.seeds = self.rng.choice((None, first.seeds))
        self._start(others)
        return b"old"

    def _roll_back(self) -> bytes:
        count = self.rng.randint(len(self.servers) // 2 + 1, len(self.servers))
        majority, copies = self.servers[:count], []
        for server in majority:  # a backup tool copies one volume after the other
            copies.append(mistakes.image(server))
            mistakes.write_many(server, b"old", self.rng.randrange(2))
        self._work(self.servers, b"undone")
        self._run(self.rng.choice((0.0, 2.0)))
        mistakes.kill(*self.servers)
        self._run(0.1)
        for server, copy in zip(majority, copies, strict=True):
            mistakes.restore(server, copy)
        self._run(SETTLE_S / 2)
        # The newest copy may hold a committed entry that a quorum of older ones lacks. That node stops.
        self._work([server for server in majority if server.is_up], b"new")
        for server in self.servers[count:]:
            server.start()
        reads = {machine: machine.read() for machine in self.cluster.up()}
        for _ in range(20):
            self._run(0.1)
            for machine in [machine for machine, read in reads.items() if read.value]:
                self._check_data(machine, b"new")
        return b"new"


class BystanderSimulation(_Story):
    """One seed. Nodes of a second cluster take over the addresses of members that die."""

    def simulate(self) -> None:
        """Raise ``AssertionError`` if a cluster that clients use stops or loses a write."""
        rng, members = self.rng, [*self.servers, self.agent]
        writes = rng.choice((0, 1, 40))
        others = self._second_cluster(writes)
        if not writes:  # an unused copy may yield to its origin, and its agent then follows
            self._rejoining += [machine for machine in others if machine.settings.read_replica]
        self.cluster.network.heal()
        victims = [*self.servers[: len(self.servers) // 2], self.agent]
        for taker, victim in zip(
            rng.sample(others, len(others)), rng.sample(victims, 2), strict=False
        ):
            members.remove(victim)
            taker.take_address_of(victim)
            self._pause()
            for machine in rng.choice(([], members[:1], members, others)):
                machine.kill()
            self._start([machine for machine in (*members, *others) if not machine.is_up])
            self._run(SETTLE_S)
            self._require_writable(members)
            if writes:
                self._require_writable(others)
        for machine in members:
            assert machine.replica.store.get(b"old"), f"{machine.name} lost a write"
            assert not machine.replica.store.get(b"other"), f"{machine.name} changed sides"

    def _second_cluster(self, writes: int) -> list[bystanders.Bystander]:
        rng = self.rng
        original, *rest = rng.sample(self.servers, 3)
        names = [rng.choice((m.name, f"x{m.name}")) for m in rest][: rng.choice((0, 2, 2))]
        agent = rng.choice(("", "agent"))
        if rng.random() < 0.3:
            return bystanders.unrelated(self.cluster, ["x", *names], writes=writes, agent=agent)
        is_forced = rng.random() < 0.5
        return bystanders.staging(original, names, writes=writes, is_forced=is_forced, agent=agent)
