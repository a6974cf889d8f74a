"""The address book: candidate order and size limits (RC-53)."""

from kvnode.server.core.raft.types import Member, Membership, NodeId
from kvnode.server.replication.ports import Hello
from kvnode.server.replication.replica.membership.operation.addresses import (
    CANDIDATES_MAX,
    KNOWN_MAX,
    RECENTLY_SEEN_MAX,
    AddressBook,
    host_label,
)

MEMBERS = tuple(Member(NodeId(f"id{i}"), f"kv-{i}", f"10.0.0.{i}:8300") for i in range(3))
MEMBERSHIP = Membership(voters=frozenset(m.node_id for m in MEMBERS), members=MEMBERS)


def hello(number: int, address: str) -> Hello:
    return Hello(1, "c", NodeId(f"id{number}"), f"kv-{number}", 1, address, "", 3)


def test_discovered_address_named_after_the_member_comes_first() -> None:
    book = AddressBook()
    book.seeds = ["kv-2.svc:8300", "kv-1.svc:8300", "10.9.9.9:8300"]
    book.learn(hello(1, "10.1.1.1:8300"))
    assert book.candidates(NodeId("id1"), MEMBERSHIP, "own:1") == (
        "kv-1.svc:8300", "10.1.1.1:8300", "10.0.0.1:8300", "10.9.9.9:8300"
    )  # fmt: skip


def test_own_address_and_duplicates_are_skipped() -> None:
    book = AddressBook()
    book.seeds = ["10.0.0.1:8300", "own:1"]
    book.learn(hello(1, "10.0.0.1:8300"))
    assert book.candidates(NodeId("id1"), MEMBERSHIP, "own:1") == ("10.0.0.1:8300",)


def test_address_of_another_member_is_not_tried() -> None:
    book = AddressBook()
    book.seeds = ["10.9.9.2:8300"]
    book.learn(hello(2, "10.9.9.2:8300"))
    assert "10.9.9.2:8300" not in book.candidates(NodeId("id1"), MEMBERSHIP, "own:1")


def test_non_member_is_tried_at_its_last_known_address() -> None:
    book = AddressBook()
    book.learn(Hello(1, "c", NodeId("x"), "x", 1, "x:1", "", 0))
    assert book.candidates(NodeId("x"), MEMBERSHIP, "own:1") == ("x:1",)
    assert book.candidates(NodeId("y"), MEMBERSHIP, "own:1") == ()


def test_learn_reports_whether_the_hello_changed() -> None:
    book = AddressBook()
    assert book.learn(hello(1, "a:1"))
    assert not book.learn(hello(1, "a:1"))
    assert book.learn(hello(1, "b:1"))
    assert book.address(MEMBERS[1]) == "b:1"
    assert book.address(MEMBERS[2]) == "10.0.0.2:8300"


def test_address_book_size_is_limited() -> None:
    """RC-67."""
    book = AddressBook()
    for number in range(KNOWN_MAX + 10):
        book.learn(hello(number, f"h{number}:1"))
    assert book.hello_of(NodeId("id0")) is None
    assert book.hello_of(NodeId(f"id{KNOWN_MAX + 9}")) is not None
    book.seeds = [f"h{number}:1" for number in range(100)]
    assert len(book.candidates(NodeId("id1"), MEMBERSHIP, "own:1")) == CANDIDATES_MAX


def test_host_label_is_the_first_label_of_the_host() -> None:
    assert host_label("kv-1.kv.default.svc:8300") == "kv-1"
    assert host_label("localhost:8300") == "localhost"


def test_relayed_address_is_used_only_while_it_is_newer() -> None:
    """Boot numbers decide, because an address changes only with a restart."""
    book = AddressBook()
    book.learn(hello(1, "old:1"))
    assert not book.learn_address(NodeId("id1"), 1, "as-old:1")
    assert book.learn_address(NodeId("id1"), 3, "new:1")
    assert not book.learn_address(NodeId("id1"), 2, "older:1")
    assert book.candidates(NodeId("id1"), MEMBERSHIP, "own:1") == (
        "new:1", "old:1", "10.0.0.1:8300"
    )  # fmt: skip
    book.learn(hello(1, "itself:1")._replace(boot=3))
    assert book.candidates(NodeId("id1"), MEMBERSHIP, "own:1")[0] == "itself:1"
    for number in range(KNOWN_MAX + 10):
        book.learn_address(NodeId(f"x{number}"), 1, "x:1")
    assert len(book._relayed) <= KNOWN_MAX


def test_recently_seen_nodes_are_limited_and_filtered_by_cluster() -> None:
    book = AddressBook()
    for number in range(RECENTLY_SEEN_MAX + 5):
        theirs = "c" if number % 2 else "d"
        book.learn(hello(number, "h:1")._replace(cluster_id=theirs))
    assert len(book.recently_seen("c")) == len(book.recently_seen("d")) == RECENTLY_SEEN_MAX // 2
    assert book.recently_seen("") == frozenset()


def test_recovered_copy_does_not_erase_the_address_of_its_original() -> None:
    """A node that joins could otherwise not respond to the leader."""
    book = AddressBook()
    leader = hello(1, "leader:1")._replace(cluster_id="ours")
    other = hello(2, "other:1")._replace(cluster_id="copy")
    for each in (leader, leader._replace(cluster_id="copy", address="copy:1"), other):
        book.learn(each)
    book.forget_other_clusters("ours")
    assert book.hello_of(leader.node_id) == leader
    assert book.hello_of(other.node_id) is None
