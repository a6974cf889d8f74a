"""The fault ``bystander``: the server of another cluster takes over the addresses that members give up."""

from typing import TYPE_CHECKING, Any

from kvnode.errors import PeerUnreachable
from kvnode.server.replication.replica.settings import ReplicaSettings
from tests.suites.simulation.node import SimNode
from tests.support import mistakes
from tests.support.bystanders import Bystander
from tests.support.cluster import SimulatedCluster

if TYPE_CHECKING:
    from tests.suites.simulation.cluster import Simulation


class _RejectsJoins:
    """Hides a cluster from empty nodes, which would rightly join any cluster at a configured address."""

    def __init__(self, handler: Any) -> None:
        self._handler = handler

    def __getattr__(self, name: str) -> Any:
        return getattr(self._handler, name)

    def on_request(self, sender: Any, method: str, payload: Any, reply: Any, fail: Any) -> None:
        if method == "who":
            fail(PeerUnreachable("no response", took_effect="no"))
        else:
            self._handler.on_request(sender, method, payload, reply, fail)


class _Server(Bystander):
    def _assemble(self, settings: ReplicaSettings) -> None:
        super()._assemble(settings)
        self.transport.handler = _RejectsJoins(self.transport.handler)


class BystanderFault:
    """A used cluster of one server: a recovered copy of a member's volume, or an unrelated one.

    It keeps running after the faults have ended. No member may stop or yield because of it.
    """

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self._server: _Server | None = None

    def strike(self) -> None:
        """Create the cluster, or restart a member elsewhere and move the server to its address."""
        sim, server, rng = self._sim, self._server, self._sim.nemesis.rng
        if server is None:
            leader = sim.leader()
            # An unused server would rightly yield, and so would any server of version 0.4.0.
            if leader is not None and leader.replica.store.meta.kv_index and not sim.swarm.release:
                is_copy = rng.random() < 0.7 and not (leader.decayed or leader.outdated)
                self._create(leader if is_copy else None)
        elif server.replica.raft.has_term_commit and sim.up():
            member = rng.choice(sim.up())
            member.kill(False)
            server.write(b"other")
            server.kill()
            server.address = member.address
            server.seeds = [server.address]
            server.start()
            member.move()
            sim.world.after(rng.choice((0.1, 1.0, 4.0)), sim.start, member)

    def _create(self, original: SimNode | None) -> None:
        cluster = SimulatedCluster(0, seed=self._sim.seed, world=self._sim.world)
        cluster.network = self._sim.network
        name = original.name if original else "other"
        server = self._server = _Server(cluster, "bystander", name, bootstrap_expect=1)
        server.seeds = [server.address]
        server.start()
        if original is not None:
            mistakes.replace_volume(server, mistakes.image(original))
            mistakes.recover(server, is_forced=True)
        server.write(b"other")
