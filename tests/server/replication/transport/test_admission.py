"""The rules for accepting a peer connection."""

import pytest

from kvnode.common.net.cluster_ids import new_successor_id
from kvnode.server.core.feature_levels import LEVEL_FLOOR
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.transport.admission import (
    BOOTS_MAX,
    BootTracker,
    check_expected_node,
    check_peer,
)
from kvnode.server.replication.transport.handshake import Greeting, Lane, RejectReason

OURS = Hello(1, "c", "a", "kvnode-0", 5, "h0:1", "h0:2", 3, level=LEVEL_FLOOR)
THEIRS = Hello(1, "c", "b", "kvnode-1", 2, "h1:1", "h1:2", 3, level=LEVEL_FLOOR)


def admit(theirs, *, ours=OURS, lane=Lane.FAST, expected="", removed=False):
    found = check_peer(ours, theirs, lane=lane, expected=expected, removed=removed)
    return None if found is None else found[0]


def test_member_below_the_cluster_level_may_use_only_the_ask_lane():
    ours = OURS._replace(level=LEVEL_FLOOR + 1, cluster_level=LEVEL_FLOOR + 1)
    assert admit(THEIRS, ours=ours) is RejectReason.PROTOCOL
    assert admit(ours, ours=THEIRS) is RejectReason.PROTOCOL, "the old node must reject it too"
    assert admit(THEIRS, ours=ours, lane=Lane.ASK) is None
    assert admit(THEIRS._replace(level=ours.level), ours=ours) is None
    assert admit(THEIRS._replace(cluster_id=""), ours=ours) is None, "its join request is rejected"


@pytest.mark.parametrize("cluster_id", ["c", ""])
def test_peer_below_the_floor_may_use_only_the_ask_lane_and_is_told_the_remedy(cluster_id):
    old = THEIRS._replace(cluster_id=cluster_id, level=LEVEL_FLOOR - 1, version="0.9.0")
    assert admit(old, lane=Lane.ASK) is None
    reason, why = check_peer(OURS, old, lane=Lane.BULK, expected="", removed=False)
    assert reason is RejectReason.PROTOCOL
    assert why.startswith(
        "kvnode-1 runs kvnode 0.9.0, but its peers need 0.10.0 or newer: stop every"
    )


def test_peer_is_checked_for_identity_protocol_cluster_and_removal():
    """RC-47, RC-49 to RC-55."""
    assert admit(THEIRS) is None
    assert admit(THEIRS, expected="b") is None
    assert admit(THEIRS, expected="x") is RejectReason.IDENTITY
    assert admit(THEIRS._replace(protocol=0)) is RejectReason.PROTOCOL
    assert admit(THEIRS._replace(protocol=99)) is None, "a newer peer decides for itself"
    assert admit(THEIRS._replace(cluster_id="d")) is RejectReason.CLUSTER
    assert admit(THEIRS._replace(cluster_id="")) is None
    assert admit(THEIRS, ours=OURS._replace(cluster_id="")) is None
    assert admit(THEIRS, removed=True) is RejectReason.REMOVED
    assert admit(THEIRS._replace(cluster_id="d"), removed=True) is RejectReason.CLUSTER


def test_connection_with_the_own_node_id_is_accepted_only_as_a_request_to_itself():
    """The same node id at another address indicates a cloned data directory (RC-52)."""
    assert admit(OURS) is RejectReason.SELF
    assert admit(OURS, lane=Lane.ASK) is None
    assert admit(OURS._replace(boot=4)) is RejectReason.OLD_BOOT
    assert admit(OURS._replace(boot=6)) is RejectReason.DUPLICATE
    assert admit(OURS._replace(address="x:1"), lane=Lane.ASK) is RejectReason.DUPLICATE


def test_listener_rejects_a_dialer_that_expects_another_node():
    assert check_expected_node(OURS, Greeting(THEIRS, Lane.FAST, "a")) is None
    assert check_expected_node(OURS, Greeting(THEIRS, Lane.FAST, "")) is None
    found = check_expected_node(OURS, Greeting(THEIRS, Lane.FAST, "x"))
    assert found is not None
    assert found[0] is RejectReason.IDENTITY


def test_only_the_newest_process_of_a_node_is_admitted():
    """RC-52, RC-54."""
    boots = BootTracker()
    assert boots.enter(THEIRS) is None
    assert boots.enter(THEIRS._replace(boot=3, address="new:1")) is None
    assert boots.is_outdated(THEIRS)
    rejection = boots.enter(THEIRS)
    assert rejection is not None
    assert rejection[0] is RejectReason.OLD_BOOT


def test_same_boot_at_two_addresses_is_rejected_while_both_are_connected():
    """RC-52. Once the first connection is closed, the node may simply have moved."""
    boots = BootTracker()
    clone = THEIRS._replace(address="elsewhere:1")
    assert boots.enter(THEIRS) is None
    rejection = boots.enter(clone)
    assert rejection is not None
    assert rejection[0] is RejectReason.DUPLICATE
    boots.leave(THEIRS)
    assert boots.enter(clone) is None
    boots.update(clone._replace(address="third:1"))
    assert boots.enter(clone) is not None


def test_possible_copy_displaces_no_connected_process():
    """RC-52. It is admitted once it has confirmed that it is a restart, or the connections have ended."""
    restarted = THEIRS._replace(boot=3, may_be_copy=True)
    boots = BootTracker()
    assert boots.enter(THEIRS) is None
    assert boots.enter(restarted)[0] is RejectReason.UNCONFIRMED
    assert not boots.is_outdated(THEIRS)
    boots.leave(THEIRS)
    assert boots.enter(restarted) is None
    assert boots.enter(restarted) is None  # its second lane
    assert boots.is_outdated(THEIRS)


def test_number_of_tracked_boot_numbers_is_limited():
    """RC-67: any client can send new node ids. Connected nodes are evicted last."""
    boots = BootTracker()
    assert boots.enter(THEIRS) is None
    for number in range(BOOTS_MAX + 5):
        stranger = THEIRS._replace(node_id=f"s{number}")
        assert boots.enter(stranger) is None
        boots.leave(stranger)
    assert len(boots._seen) == BOOTS_MAX
    assert boots.enter(THEIRS._replace(boot=1)) is not None, "still remembered"
    for number in range(BOOTS_MAX + 5):
        assert boots.enter(THEIRS._replace(node_id=f"t{number}")) is None
    assert len(boots._seen) == BOOTS_MAX


def test_recovered_cluster_rejects_a_node_of_its_predecessor() -> None:
    ours = OURS._replace(cluster_id=new_successor_id(THEIRS.cluster_id))
    assert check_expected_node(ours, Greeting(THEIRS, Lane.FAST, "a lost server")) is None
    found = check_peer(ours, THEIRS, lane=Lane.FAST, expected="", removed=False)
    assert found is not None
    assert found[0] is RejectReason.CLUSTER
