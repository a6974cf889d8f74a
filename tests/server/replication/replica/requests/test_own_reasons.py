"""A node that cannot serve because of its own state reports that state, and clients still retry."""

from yarl import URL

from kvnode.client.failures import error_from_response
from kvnode.errors import NoLeader, Reason
from kvnode.server.api.http.errors import error_response
from kvnode.server.replication.replica.lifecycle import Trigger
from kvnode.server.replication.transport.codec import decode_error, encode_error
from tests.support.cluster import Completion, Machine, SimulatedCluster


def messages(cluster: SimulatedCluster, machine: Machine, *, renews: bool = True) -> set[str]:
    """Return the HTTP responses to a write, a read and a renewal, which must be safe to retry."""
    completions = [machine.write(b"a"), machine.read()]
    if renews:
        completions.append(Completion())
        machine.replica.renew_session(f"{1:036}", completions[-1])
    cluster.until(lambda: all(each.calls for each in completions))
    texts = set()
    for completion in completions:
        response = error_response(completion.error, v1=True, write=True)
        assert response.status == 500
        assert b"Retry-After" in response.head
        # Without the error code, as the first releases and Consul's clients read it.
        assert isinstance(error_from_response(URL("http://n"), 500, {}, response.body), NoLeader)
        texts.add(response.body.decode())
    return texts


def test_node_without_its_data_reports_that() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    late = cluster.machines[1]
    for event in (Trigger.BEGIN_LOAD, Trigger.DISCARD):
        late.replica.node.life.handle(event)
    (message,) = messages(cluster, late, renews=False)  # a renewal needs no local data
    assert message.startswith("this node has discarded its data")


def test_suspended_node_reports_its_reason() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    cluster.machines[1].replica.node.suspend("a reason")
    (message,) = messages(cluster, cluster.machines[1])
    assert message.startswith("this node is out of service (a reason)")


def test_node_that_has_not_joined_keeps_the_message_of_consul() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    new = cluster.add("new")
    new.seeds = []
    new.start()
    assert messages(cluster, new) == {"No cluster leader"}


def test_real_loss_of_the_leader_has_the_message_of_consul() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0).kill()
    cluster.machines[1].kill()
    cluster.until(lambda: cluster.machines[2].replica.raft.leader_id is None)
    assert messages(cluster, cluster.machines[2]) == {"No cluster leader"}


def test_reason_of_the_leader_reaches_a_follower() -> None:
    cluster = SimulatedCluster(3).found()
    cluster.led_by(0)
    done = Completion()
    cluster.machines[1].replica.transfer_leadership(cluster.machines[0].replica.node.raft.id, done)
    cluster.until(lambda: bool(done.calls))
    assert done.error.reason == Reason.NO_OTHER_VOTER
    assert decode_error(encode_error(done.error)).reason == Reason.NO_OTHER_VOTER
