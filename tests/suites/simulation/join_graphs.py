"""Simulates clusters with random join addresses, and then wipes some of their servers (RC-55, RC-85).

A seed chooses a connected graph, the nodes' flags and the order in which they start. Exactly one cluster
must form. A second one may then appear only in the two cases that no node can detect:

- One empty node lists enough others that have ``bootstrap_expect``. This needs no learned address.
- The empty nodes list only each other, and no surviving server reaches them. This looks like a first start.
"""

from kvnode.server.core.raft.types import Membership
from kvnode.server.core.store.commands.kv import KvSet
from tests.support.clock import derive
from tests.support.cluster import Machine
from tests.support.join_graphs import founders, is_complete, join_graph
from tests.support.network import NetworkConditions

EXPECT = 3
OBSERVE_S = 20.0


class JoinGraphSimulation:
    """One seed."""

    def __init__(self, seed: int) -> None:
        rng = self.rng = derive(seed, "join graphs")
        names = rng.sample("abcde", rng.choice((3, 4, 5, 5)))
        lists: dict[str, list[str]] = {name: [] for name in names}
        pairs = [[name, rng.choice(names[:at])] for at, name in enumerate(names) if at]
        pairs += [rng.sample(names, 2) for _ in range(rng.choice((0, 0, 1, 4)))]
        for pair in pairs:
            one, other = pair if rng.random() < 0.7 else reversed(pair)
            lists[one].append(other)
        if rng.random() < 0.5:
            lists["x"] = rng.sample(names, rng.randint(1, 2))
        others = rng.sample(names, len(names) - 1)
        stand_ins = [name for name in others if rng.random() < 0.4]
        plain = [name for name in others[EXPECT - 1 :] if name not in stand_ins][: rng.randrange(2)]
        cluster = self.cluster = join_graph(
            lists, expect=EXPECT, seed=seed, agents="x", plain=plain, stand_ins=stand_ins
        )
        cluster.network.weather = NetworkConditions(delay_max=rng.choice((0.002, 0.05)))
        self.description = f"{lists}, stand-ins {stand_ins}, plain {plain}"
        self.servers = [machine for machine in cluster.machines if machine.name in names]
        self._at = {machine.address: machine for machine in cluster.machines}

    def simulate(self) -> None:
        """Raise ``AssertionError`` if an invariant is violated."""
        cluster, rng = self.cluster, self.rng
        self._start(cluster.machines)
        cluster.until(lambda: is_complete(cluster) or len(founders(cluster)) > 1, 90.0)
        assert len(founders(cluster)) == 1, f"two clusters formed: {self.description}"
        cluster.submit(self.servers[0], KvSet(b"old", b"v"))
        cluster.run(1.0)

        wiped = rng.sample(self.servers, min(len(self.servers), rng.choice((1, 3, 3, 3, 4))))
        survivors = [machine for machine in cluster.machines if machine not in wiped]
        has_quorum = 2 * len(wiped) < len(self.servers)
        away = [] if has_quorum else [machine for machine in survivors if rng.random() < 0.7]
        for machine in away:
            rng.choice((Machine.kill, cluster.isolate))(machine)
        for machine in wiped:
            machine.kill()
            machine.wipe()
        self._start(wiped)
        if has_quorum:
            cluster.until(lambda: is_complete(cluster), 90.0)
            cluster.until(lambda: all(machine.replica.store.get(b"old") for machine in wiped))
            return
        cluster.run(OBSERVE_S)
        is_watched = any(server not in (*wiped, *away) for server in self.servers)
        for founder in set(founders(cluster)) & set(wiped):
            initial = Membership.decode(founder.entries[0].data).members
            members = {self._at[member.address] for member in initial}
            looks_new = not is_watched and self._listed_from(members) <= set(wiped)
            assert looks_new or self._needs_no_learned_address(founder, members), (
                f"{founder.name} bootstrapped a second cluster: {self.description}"
            )

    def _start(self, machines: list[Machine]) -> None:
        for machine in self.rng.sample(machines, len(machines)):
            machine.start()
            self.cluster.run(self.rng.choice((0.0, 0.0, 0.3, 2.0, 7.0)))

    def _listed(self, machine: Machine) -> set[Machine]:
        return {self._at[address] for address in machine.seeds or ()}

    def _listed_from(self, machines: set[Machine]) -> set[Machine]:
        """Return these machines and all that they list, directly or through others."""
        reached = machines.union(*map(self._listed, machines))
        return machines if reached == machines else self._listed_from(reached)

    def _needs_no_learned_address(self, founder: Machine, members: set[Machine]) -> bool:
        have_flag = all(member.settings.bootstrap_expect for member in members)
        return have_flag and members <= {founder, *self._listed(founder)}
