"""Filtering by key ranges gives the same result as checking each key, and is cheaper."""

import random

import pytest

from kvnode.errors import PermissionDenied
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.filtered_store import AclFilteredStore
from kvnode.server.core.acl.models import Policy, put
from kvnode.server.core.acl.rules import Access, Rule
from kvnode.server.core.acl.viewers import service_viewer
from kvnode.server.core.store.commands.acl import AclWrite
from kvnode.server.core.store.commands.history import Position, TrimHistory
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.encoding.records import (
    KV,
    RELEASE,
    RETAINED,
    REVISIONS,
    TOMBSTONES,
    key_range,
)
from kvnode.server.core.store.encoding.retention import retained_key
from kvnode.server.core.store.engine import Rows
from kvnode.server.core.store.store import Store
from tests.support.store.applying import apply
from tests.support.store.memory import MemoryEngine

LETTERS = (b"\0", b"\1", b"a", b"b", b"\xfe", b"\xff")


def a_name(rng: random.Random) -> bytes:
    return b"".join(rng.choices(LETTERS, k=rng.randint(0, 4)))


def a_token(rng: random.Random) -> Authorizer:
    rules = [
        Rule(
            "key",
            a_name(rng).decode("utf-8", "surrogateescape"),
            rng.random() < 0.6,
            rng.choice(list(Access)),
        )
        for _ in range(rng.randint(0, 6))
    ]
    return Authorizer(rules, default_allow=rng.random() < 0.3)


@pytest.mark.parametrize("seed", range(10))
def test_ranges_contain_exactly_the_readable_keys(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(100):
        authorizer = a_token(rng)
        ranges = authorizer.readable_keys()
        for name in {a_name(rng) for _ in range(100)}:
            inside = any(begin <= name and (end is None or name < end) for begin, end in ranges)
            assert inside == authorizer.allows("key", Access.READ, name), (name, ranges)


@pytest.mark.parametrize("seed", range(5))
def test_scan_omits_hidden_keys(seed: int) -> None:
    rng = random.Random(seed)
    store = Store(MemoryEngine())
    names = sorted({a_name(rng) for _ in range(300)} - {b""})
    commands = [(at, KvSet(name, b"1")) for at, name in enumerate(names, 1)]
    store.apply_batch(commands)
    gone = [(len(names) + at, KvDelete(name)) for at, name in enumerate(names[::3], 1)]
    store.apply_batch(gone)
    for _ in range(50):
        authorizer = a_token(rng)
        seen = AclFilteredStore(store, authorizer, "x")
        for table in (KV, TOMBSTONES):
            start, stop = key_range(table, a_name(rng))
            reverse = rng.random() < 0.5
            found = list(seen.engine.scan(start, stop, reverse=reverse))
            view = seen.engine.snapshot()
            assert found == list(view.scan(start, stop, reverse=reverse))
            view.close()
            assert found == [
                row
                for row in store.engine.scan(start, stop, reverse=reverse)
                if authorizer.allows("key", Access.READ, row[0][1:])
            ]


class CountingEngine(MemoryEngine):
    """Counts the rows that scans read."""

    rows = 0

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        for row in super().scan(start, stop, reverse=reverse):
            self.rows += 1
            yield row


def test_scan_does_not_read_hidden_keys() -> None:
    """The event loop is blocked until the scan finds its next row."""
    engine = CountingEngine()
    store = Store(engine)
    keys = [b"a/x", *[b"b/%d" % number for number in range(1000)], b"c/x"]
    store.apply_batch([(at, KvSet(key, b"1")) for at, key in enumerate(keys, 1)])
    rules = [Rule("key", name, True, Access.READ) for name in ("a/", "c/")]
    seen = AclFilteredStore(store, Authorizer(rules, default_allow=False), "x")
    engine.rows = 0
    assert [raw for raw, _ in seen.engine.scan(*key_range(KV, b""))] == [KV + b"a/x", KV + b"c/x"]
    assert engine.rows == 2


@pytest.mark.parametrize("prefix", [b"a/", b""])
def test_changes_include_only_visible_keys(prefix: bytes) -> None:
    store = Store(MemoryEngine())
    store.apply_batch([(1, TrimHistory(0))])
    keys = [b"a/x", b"b/x", b"a/y"]
    store.apply_batch([(at, KvSet(key, b"1")) for at, key in enumerate(keys, 2)])
    rules = [Rule("key", "a/", True, Access.READ)]
    seen = AclFilteredStore(store, Authorizer(rules, default_allow=False), "x")
    found = seen.changes(Position(1, None), prefix).found
    assert [change.key for change in found] == [b"a/x", b"a/y"]


def test_each_hidden_session_takes_one_step() -> None:
    """The caller can yield to the event loop between two steps."""
    store = Store(MemoryEngine())
    ids = [f"{number:08x}-1111-4111-8111-111111111111" for number in range(4)]
    created = [
        SessionCreate(id_, "", "b" if at else "a", 0, RELEASE, "", 0, (), ())
        for at, id_ in enumerate(ids)
    ]
    store.apply_batch(list(enumerate(created, 1)))
    rules = [Rule("session", "a", False, Access.READ)]
    view = AclFilteredStore(store, Authorizer(rules, default_allow=False), "x").view()
    found = [None if session is None else session.session_id for session in view.each_session()]
    assert found == [ids[0], None, None, None]
    view.close()


def test_denied_keys_are_skipped_while_default_accesses_are_audited() -> None:
    engine = CountingEngine()
    store = Store(engine)
    keys = [b"a/x", *[b"b/%d" % number for number in range(1000)], b"c/x"]
    store.apply_batch([(at, KvSet(key, b"1")) for at, key in enumerate(keys, 1)])
    rules = [Rule("key", "a/", True, Access.READ), Rule("key", "b/", True, Access.DENY)]
    noted: list[bytes] = []
    authorizer = Authorizer(rules, default_allow=True).audited(lambda need: noted.append(need.name))
    seen = AclFilteredStore(store, authorizer, "x")
    engine.rows = 0
    assert [raw for raw, _ in seen.engine.scan(*key_range(KV, b""))] == [KV + b"a/x", KV + b"c/x"]
    assert (engine.rows, noted) == (2, [b"c/x"])


def test_hidden_changes_count_toward_the_page_limit() -> None:
    engine = CountingEngine()
    store = Store(engine)
    store.apply_batch([(1, TrimHistory(0))])
    store.apply_batch([(at, KvSet(b"b/%d" % at, b"1")) for at in range(2, 100)])
    seen = AclFilteredStore(store, Authorizer([], default_allow=False), "x")
    engine.rows = 0
    part = seen.changes(Position(1, None), rows_max=10)
    assert (part.found, part.complete, engine.rows) == ((), False, 11)


def reader_of_a(store: Store) -> AclFilteredStore:
    rules = [Rule("key", "a/", True, Access.READ)]
    return AclFilteredStore(store, Authorizer(rules, default_allow=False), "x")


def test_no_table_reveals_a_hidden_key_or_an_acl_row() -> None:
    store = Store(MemoryEngine())
    apply(store, TrimHistory(0), AclWrite(0, (put(Policy("hidden", "hidden")),)))
    for key in (b"a/shown", b"b/hidden"):
        apply(store, KvSet(key, key * 200), KvSet(key, key), KvDelete(key), KvSet(key, key))
        store.engine.write([(retained_key(0, 1, key), b"")])
    visible = list(reader_of_a(store).engine.scan(b"", None))
    assert {KV, REVISIONS, RETAINED} <= {raw[:1] for raw, _ in visible if b"a/shown" in raw}
    assert not [row for row in visible if b"hidden" in b"".join(row)]


def test_earlier_value_of_a_hidden_key_is_denied() -> None:
    store = Store(MemoryEngine())
    apply(store, TrimHistory(0), KvSet(b"a/x", b"old"), KvSet(b"b/x", b"old"), KvSet(b"a/x", b""))
    assert reader_of_a(store).as_of(b"a/x", 3).value == b"old"
    with pytest.raises(PermissionDenied):
        reader_of_a(store).as_of(b"b/x", 3)


@pytest.mark.parametrize("other_rules", [0, 1000])
def test_tokens_with_different_access_to_a_service_share_no_cached_list(other_rules: int) -> None:
    store = Store(MemoryEngine())
    common = [Rule("service", f"s{number}", False, Access.READ) for number in range(other_rules)]
    common.append(Rule("node", "", True, Access.READ))
    viewers = set()
    for access in (Access.READ, Access.DENY):
        authorizer = Authorizer(
            [*common, Rule("service", "web", False, access)], default_allow=False
        )
        viewers.add(service_viewer(AclFilteredStore(store, authorizer, access.name), "web"))
    assert len(viewers) == 2
