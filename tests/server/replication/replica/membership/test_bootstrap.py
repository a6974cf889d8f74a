"""Which node bootstraps a cluster, and when a pledge is void (RC-55)."""

import pytest

from kvnode.server.core.raft.types import Member, NodeId
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.membership.joining.bootstrap import (
    Pledge,
    WhoResponse,
    initial_members,
)

OWN = Member(NodeId("id-0"), "kv-0", "kv-0:1")


def who_response(
    name: str, *, empty: bool = True, expect: int = 3, node_id: str = ""
) -> WhoResponse:
    own_id = NodeId(node_id or name.replace("kv", "id"))
    return WhoResponse(Hello(1, "", own_id, name, 1, f"{name}:1", "", expect), empty, "")


@pytest.mark.parametrize(
    ("responses", "found"),
    [
        ([who_response("kv-1"), who_response("kv-2")], ["kv-0", "kv-1", "kv-2"]),
        (
            [who_response("kv-10"), who_response("kv-2"), who_response("kv-1")],
            ["kv-0", "kv-1", "kv-2"],
        ),
        ([who_response("kv-0"), who_response("kv-1")], "found 2 of 3 expected nodes"),
        ([who_response("kv-1"), who_response("kv-2", expect=0)], "found 2 of 3 expected nodes"),
        ([who_response("kv-1"), who_response("aa")], "waiting for aa to bootstrap"),
        ([who_response("kv-1", expect=5)], "kv-1 holds data or expects 5 nodes, not 3"),
        ([who_response("kv-1", empty=False)], "kv-1 holds data or expects 3 nodes, not 3"),
        ([who_response("kv-1"), who_response("kv-1", node_id="x")], "two nodes are named kv-1"),
    ],
)
def test_first_node_by_name_bootstraps_with_all_expected_nodes(
    responses: list[WhoResponse], found: list[str] | str
) -> None:
    chosen = initial_members(OWN, 3, responses)
    assert (chosen if isinstance(chosen, str) else [member.name for member in chosen]) == found


def test_pledge_is_void_only_if_its_cluster_was_certainly_never_created() -> None:
    other = Member(NodeId("id-1"), "kv-1", "kv-1:1")
    pledge = Pledge("c", other.node_id, (OWN, other))
    promised = who_response("kv-1")._replace(pledged_to="c")
    assert not pledge.is_void(OWN.node_id, [])
    assert not pledge.is_void(OWN.node_id, [promised]), "it is still bootstrapping"
    assert not pledge.is_void(OWN.node_id, [who_response("kv-1", empty=False)]), (
        "it may have a cluster"
    )
    assert not pledge.is_void(OWN.node_id, [who_response("kv-2")]), "another node cannot know"
    assert pledge.is_void(OWN.node_id, [who_response("kv-1")])
    assert pledge.is_void(OWN.node_id, [who_response("kv-1", node_id="new")]), (
        "its volume was emptied"
    )
    assert pledge.is_void(other.node_id, []), "the bootstrapper's own log is empty"


def test_pledge_binds_until_its_bootstrapper_belongs_to_another_cluster() -> None:
    other = Member(NodeId("id-1"), "kv-1", "kv-1:1")
    pledge = Pledge("c", other.node_id, (OWN, other))
    assert pledge.allows("c", NodeId("anybody"))
    assert pledge.allows("d", other.node_id)
    assert not pledge.allows("d", NodeId("anybody"))
