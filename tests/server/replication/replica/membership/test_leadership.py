"""Leadership transfer at an operator's request."""

from kvnode.errors import MembershipRefused, NoLeader, NotLeader, Timeout
from kvnode.server.core.raft.types import NodeId
from tests.support.cluster import Completion, Machine, SimulatedCluster


def start(count: int = 3) -> tuple[SimulatedCluster, list[Machine]]:
    cluster = SimulatedCluster(count).found()
    cluster.led_by(0)
    return cluster, cluster.machines


def transfer(machine: Machine, name: str | None) -> Completion:
    completion = Completion()
    machine.replica.transfer_leadership(NodeId(name) if name else None, completion)
    return completion


def test_any_node_can_request_a_transfer_to_a_named_voter() -> None:
    cluster, machines = start()
    completion = transfer(machines[1], "n2")
    cluster.until(lambda: completion.calls)
    assert completion.value == "n2"
    assert cluster.leader() is machines[2]


def test_leadership_goes_to_the_most_advanced_voter_by_default() -> None:
    cluster, machines = start()
    cluster.network.cut(NodeId("n0"), NodeId("n1"))
    write = machines[0].write(b"k")
    cluster.until(lambda: write.calls)
    completion = transfer(machines[0], None)
    cluster.until(lambda: completion.calls)
    assert completion.value == "n2"


def test_transfer_to_an_invalid_target_is_rejected() -> None:
    cluster, machines = start()
    for name in ("n0", "somebody"):
        completion = transfer(machines[0], name)
        cluster.until(lambda found=completion: found.calls)  # type: ignore[misc]
        assert isinstance(completion.error, MembershipRefused)


def test_failed_transfer_times_out_and_writes_resume() -> None:
    """RC-19."""
    cluster, machines = start()
    machines[1].clock.pause()
    completion, write = transfer(machines[0], "n1"), machines[0].write(b"k")
    cluster.until(lambda: completion.calls)
    assert isinstance(completion.error, Timeout)
    assert completion.effect == "no"
    cluster.until(lambda: write.calls)
    assert write.error is None


def test_operator_request_fails_immediately_without_a_leader() -> None:
    cluster, machines = start()
    cluster.isolate(machines[0])
    cluster.until(lambda: machines[0].replica.raft.leader_id is None)
    removal = Completion()
    machines[0].replica.remove_member(NodeId("n2"), removal)
    for completion in (removal, transfer(machines[0], "n2")):
        cluster.until(lambda found=completion: found.calls, 0.1)  # type: ignore[misc]
        assert isinstance(completion.error, NoLeader)


def test_transfer_here_fails_on_a_follower() -> None:
    cluster, machines = start()
    completion = Completion()
    machines[1].replica.members.leadership.transfer_here(None, completion)
    cluster.run(0.01)
    assert isinstance(completion.error, NotLeader)
