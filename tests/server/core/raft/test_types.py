"""Log positions and memberships."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.server.core.raft.types import REMOVED_MAX, Member, Membership
from tests.support.raft.cluster import lid, member, membership, nid


def test_a_position_is_printed_index_at_term() -> None:
    assert str(lid(42, 7)) == "42@7"


numbers = st.sets(st.integers(1, 9))


@given(numbers, numbers, st.lists(st.integers(10, 20).map(nid), unique=True))
def test_encode_and_decode_are_inverse(voters: set[int], learners: set[int], removed: list) -> None:  # type: ignore[type-arg]
    members = membership(sorted(voters), sorted(learners - voters))._replace(removed=tuple(removed))
    assert Membership.decode(members.encode()) == members


def test_equal_memberships_are_equal_bytes() -> None:
    """Otherwise the bytes in the log would depend on the iteration order of a set (RC-28)."""
    assert membership([3, 1, 2]).encode() == membership([2, 3, 1]).encode()


@pytest.mark.parametrize(
    "data", [b"", b"\xff", b"[]", b"{}", b"1", b'{"voters":1}', b'{"voters":[],"learners":[]}']
)
def test_malformed_membership_raises_value_error(data: bytes) -> None:
    with pytest.raises(ValueError, match=r"not a membership|Expecting value|can.t decode"):
        Membership.decode(data)


def test_node_is_added_promoted_and_removed() -> None:
    """RC-44, RC-47."""
    members = membership([1]).with_learner(member(nid(2)))
    assert (members.voters, members.learners) == ({nid(1)}, {nid(2)})
    members = members.with_voter(nid(2))
    assert (members.voters, members.learners) == ({nid(1), nid(2)}, frozenset())
    members = members.without(nid(1))
    assert (members.voters, members.removed) == ({nid(2)}, (nid(1),))
    assert [m.node_id for m in members.members] == [nid(2)]


def test_removed_list_is_limited_and_drops_the_oldest() -> None:
    members = membership([1])
    for number in range(10, 10 + REMOVED_MAX + 5):
        members = members.without(nid(number))
    assert len(members.removed) == REMOVED_MAX
    assert members.removed[0] == nid(15)


def test_node_removed_twice_is_listed_once() -> None:
    assert membership([1]).without(nid(2)).without(nid(2)).removed == (nid(2),)


def test_by_name_prefers_the_voter_over_its_replacement() -> None:
    """Two nodes share a name while one replaces the other."""
    members = membership([2]).with_learner(Member(nid(1), "name-n2", "n1:1"))
    found = members.by_name("name-n2")
    assert found is not None
    assert found.node_id == nid(2)
    assert members.by_name("nobody") is None


def test_nodes_are_sorted() -> None:
    assert membership([3, 1], [2]).nodes() == [nid(1), nid(2), nid(3)]
    assert membership([3, 1], [2]).member(nid(9)) is None
