"""Other clusters on the network of a simulated cluster, which nobody has configured as part of it."""

from dataclasses import replace
from typing import Any

from kvnode.server.replication.replica.settings import ReplicaSettings
from tests.support import mistakes
from tests.support.cluster import Machine, SimulatedCluster


class Bystander(Machine):
    """A machine on the host ``host``. Its node may have the name of a member, as in a second Helm release."""

    def __init__(self, cluster: SimulatedCluster, host: str, name: str, **settings: Any) -> None:
        self.host = host
        super().__init__(cluster, name)
        self.address = f"{host}:1"
        self.settings = replace(self.settings, **{"bootstrap_expect": 0, **settings})
        for machine in cluster.machines:
            machine.seeds = cluster.addresses() if machine.seeds is None else machine.seeds
        cluster.machines.append(self)

    def _new_node_id(self) -> str:
        return f"{self.host}-{self._incarnation}"

    def _assemble(self, settings: ReplicaSettings) -> None:
        super()._assemble(settings)
        self.transport.host = self.host

    def cut_off(self) -> None:
        """Keep this machine from reaching the cluster until its network heals."""
        for other in self.cluster.machines:
            if not isinstance(other, Bystander):
                self.cluster.network.cut(self.host, other.name)

    def take_address_of(self, member: Machine) -> None:
        """Kill a member, and restart this machine at its address."""
        mistakes.kill(member, self)
        for other in self.cluster.machines:
            if isinstance(other, Bystander) and self.address in (other.seeds or ()):
                other.seeds = [member.address if at == self.address else at for at in other.seeds]
        self.address = member.address
        self.start()


def unrelated(
    cluster: SimulatedCluster, names: list[str], *, writes: int, agent: str = ""
) -> list[Bystander]:
    """Bootstrap another cluster, in which a client writes ``writes`` times. The agent is the last machine."""
    servers = [
        Bystander(cluster, f"other-{name}", name, bootstrap_expect=len(names)) for name in names
    ]
    return _complete(servers, servers, writes, agent)


def staging(
    original: Machine, names: list[str], *, writes: int, is_forced: bool, agent: str = ""
) -> list[Bystander]:
    """Recover a copy of a volume out of the cluster's reach, and add servers. The survivor comes first."""
    cluster = original.cluster
    survivor = Bystander(cluster, f"copy-of-{original.name}", original.name)
    survivor.seeds = [survivor.address]
    survivor.cut_off()
    survivor.start()
    mistakes.replace_volume(survivor, mistakes.image(original))
    mistakes.recover(survivor, is_forced=is_forced)
    joining = [Bystander(cluster, f"staging-{name}", name) for name in names]
    for machine in joining:
        machine.cut_off()
    return _complete([survivor, *joining], joining, writes, agent)


def _complete(
    servers: list[Bystander], starting: list[Bystander], writes: int, agent: str
) -> list[Bystander]:
    cluster = servers[0].cluster
    agents = [Bystander(cluster, f"other-{agent}", agent, read_replica=True)] if agent else []
    for machine in (*servers, *agents):
        machine.seeds = [server.address for server in servers]
    for machine in (*starting, *agents):
        machine.start()

    def has_joined(machine: Machine) -> bool:
        raft = machine.replica.raft
        return raft.leader_id is not None and len(raft.membership.voters) == len(servers)

    cluster.until(lambda: all(map(has_joined, (*servers, *agents))), 60.0)
    mistakes.write_many(servers[0], b"other", writes)
    return [*servers, *agents]
