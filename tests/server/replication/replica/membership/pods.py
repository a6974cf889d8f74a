"""A cluster whose size is set by a StatefulSet."""

from kvnode.errors import ApiServerFailed
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Done, Scale
from tests.support.cluster import Machine, SimulatedCluster


def stop(*machines: Machine) -> list[str]:
    """Start a graceful shutdown of each machine. The returned list collects their names as they exit."""
    ended: list[str] = []

    def done(machine: Machine) -> None:
        ended.append(machine.name)
        machine.kill()

    for machine in machines:
        machine.replica.stop(lambda machine=machine: done(machine))  # type: ignore[misc]
    return ended


class StatefulSet:
    """A fake StatefulSet that all nodes query. Queries fail while ``failure`` is set."""

    def __init__(self, cluster: SimulatedCluster, replicas: int) -> None:
        self.cluster = cluster
        self.replicas = replicas
        self.failure = ""
        self.request_count = 0
        self.delay_s = 0.01

    def request(self, done: Done[Scale]) -> None:
        self.request_count += 1
        clock = self.cluster.machines[0].clock
        clock.call_later(self.delay_s, self._respond, done)

    def _respond(self, done: Done[Scale]) -> None:
        if self.failure:
            done(None, ApiServerFailed(self.failure))
        else:
            done(Scale("kv", self.replicas, 0), None)


def start(count: int, **settings: float) -> tuple[SimulatedCluster, StatefulSet, Machine]:
    """Start the pods ``kv-0``, ``kv-1``, …, with the first as the leader."""
    cluster = SimulatedCluster(count, **settings)
    statefulset = StatefulSet(cluster, count)
    for number, machine in enumerate(cluster.machines):
        machine.name = f"kv-{number}"
        machine.address = f"kv-{number}:1"
        machine.wipe()
        machine.record = machine.record._replace(node_id=NodeId(f"n{number}"))
        machine.scale = statefulset.request
    cluster.found()
    return cluster, statefulset, cluster.led_by(0)


def voters(machine: Machine) -> list[str]:
    return sorted(machine.replica.raft.membership.voters)
