"""``GET /pods`` queries all nodes within a time limit, and compares digests at one index (RC-74)."""

from typing import Any

import pytest

from kvnode.common.net.documents.nodes import NodeStatus
from tests.support.cluster import Completion, SimulatedCluster


def submit(cluster: SimulatedCluster, number: int, *addresses: str) -> list[NodeStatus]:
    completion = Completion()
    began = cluster.world.now
    cluster.machines[number].replica.query_nodes(addresses, completion)
    assert completion.calls == 0
    cluster.until(lambda: completion.calls)
    assert cluster.world.now - began <= 2.1
    found: list[NodeStatus] = completion.value
    return found


@pytest.fixture
def cluster() -> SimulatedCluster:
    found = SimulatedCluster(3).found()
    leader = found.led_by(0)
    for number in range(10):
        leader.write(b"%d" % number)
    found.run(0.5)
    return found


@pytest.mark.parametrize("number", [0, 1])
def test_every_pod_is_listed_once_with_the_same_digest(
    cluster: SimulatedCluster, number: int
) -> None:
    rows = submit(cluster, number, "n0:1", "n1:1", "n2:1")
    assert sorted(row.name for row in rows) == ["n0", "n1", "n2"]
    assert {row.keys for row in rows} == {10}
    assert len({(row.digest, row.digest_index) for row in rows}) == 1
    assert rows[0].digest
    assert sorted(row.role for row in rows) == ["follower", "follower", "leader"]
    assert {row.lag for row in rows} == {0}


def test_digests_are_compared_at_the_index_of_the_slowest_pod(cluster: SimulatedCluster) -> None:
    slow = cluster.machines[2]
    slow.journal.hold = True
    cluster.machines[0].write(b"more")
    cluster.run(0.2)
    rows = {row.name: row for row in submit(cluster, 0)}
    assert rows["n2"].lag == 1
    assert len({row.digest for row in rows.values()}) == 1
    assert {row.digest_index for row in rows.values()} == {rows["n2"].applied_index}


def test_unreachable_pod_is_listed_with_the_reason(cluster: SimulatedCluster) -> None:
    cluster.machines[2].kill()
    rows = {row.address: row for row in submit(cluster, 0, "nobody:1")}
    assert not rows["n2:1"].reachable
    assert rows["n2:1"].error
    assert (rows["n2:1"].name, rows["nobody:1"].name) == ("n2", "")
    assert not rows["nobody:1"].reachable
    assert rows["n0:1"].digest == rows["n1:1"].digest != ""


def test_unresponsive_pod_is_listed_as_unreachable_within_the_time_limit(
    cluster: SimulatedCluster,
) -> None:
    cluster.machines[1].clock.pause()
    n1: Any = cluster.machines[1].transport
    n1.receive_request = lambda *_: None
    rows = {row.address: row for row in submit(cluster, 0)}
    assert not rows["n1:1"].reachable


def test_pod_outside_the_cluster_is_listed_but_not_compared(cluster: SimulatedCluster) -> None:
    alone = cluster.add("n9")
    alone.seeds = []
    alone.start()
    rows = {row.name: row for row in submit(cluster, 0, "n9:1")}
    assert rows["n9"].cluster_id == ""
    assert rows["n9"].digest == ""
    assert rows["n0"].digest
    completion = Completion()
    cluster.machines[0].replica.query_values(b"0", ("n9:1",), completion)
    cluster.until(lambda: completion.calls)
    assert sorted(row.address for row in completion.value) == ["n0:1", "n1:1", "n2:1"]


def test_malformed_response_marks_the_pod_as_unreachable(cluster: SimulatedCluster) -> None:
    request = cluster.machines[0].transport.request_address

    def lying(address: str, method: str, payload: Any, timeout_s: float, done: Any) -> None:
        def changed(value: Any, error: Any) -> None:
            done((value[0], ["follower", "x"]) if method == "pod" and value else value, error)

        request(address, method, payload, timeout_s, changed)

    cluster.machines[0].transport.request_address = lying  # type: ignore[method-assign]
    rows = submit(cluster, 0)
    assert [row.reachable for row in rows if row.address != "n0:1"] == [False, False]


def test_node_without_a_cluster_lists_itself() -> None:
    cluster = SimulatedCluster(3)
    cluster.machines[0].seeds = []
    cluster.machines[0].start()
    rows = submit(cluster, 0)
    assert [(row.name, row.digest) for row in rows] == [("n0", "")]


def test_each_pod_reports_its_value_of_a_key() -> None:
    """Each pod reads its local copy. A pod that cannot respond is listed with the reason."""
    cluster = SimulatedCluster(3).found()
    leader = cluster.led_by(0)
    key = b"note"
    leader.write(key)
    cluster.run(0.5)
    cluster.machines[2].kill()
    completion = Completion()
    leader.replica.query_values(key, ("n1:1",), completion)
    cluster.until(lambda: completion.calls)
    found = {row.address: row for row in completion.value}
    stored = leader.replica.store.get(key)
    assert stored is not None
    assert found["n0:1"].value == found["n1:1"].value == stored.value
    assert (found["n2:1"].value, found["n2:1"].error != "") == (None, True)


@pytest.mark.parametrize("number", [0, 1])
def test_raft_view_is_reported_if_only_new_connections_fail(
    cluster: SimulatedCluster, number: int
) -> None:
    cluster.network.endpoints.clear()
    rows = {row.name: row for row in submit(cluster, number)}
    assert [row.name for row in rows.values() if row.reachable] == [f"n{number}"]
    assert {row.contact for row in rows.values()} == {"active"}
    assert [rows[name].role for name in sorted(rows)] == ["leader", "follower", "follower"]


@pytest.mark.parametrize("number", [0, 1])
def test_stopped_member_has_no_contact_and_no_role(cluster: SimulatedCluster, number: int) -> None:
    cluster.machines[2].kill()
    cluster.run(3.0)
    (stopped,) = (row for row in submit(cluster, number) if row.name == "n2")
    assert (stopped.contact, stopped.role) == ("silent", "")
