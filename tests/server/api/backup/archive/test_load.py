"""Consul's records are converted into the pieces of a restore, and a store is converted back into
records.
"""

import importlib
import io
import random
import tracemalloc
from contextlib import closing
from typing import Any

import pytest

from kvnode.errors import BadArchive
from kvnode.server.api.backup.archive import (
    ArchiveMeta,
    LoadedArchive,
    load,
    state_chunks,
    write_container,
)
from kvnode.server.api.backup.archive.load import PIECE_BYTES
from kvnode.server.api.backup.archive.scratch import ScratchRows
from kvnode.server.api.backup.archive.state import Reader
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.commands.restore import RestoreFinish, RestorePiece
from kvnode.server.core.store.commands.sessions import KvLock, KvPut, SessionCreate, SessionDestroy
from kvnode.server.core.store.encoding.records import DELETE, KV, RELEASE, SESSIONS, ttl_of
from kvnode.server.core.store.encoding.validation import INT64_MAX
from kvnode.server.core.store.snapshot import read_chunk
from kvnode.server.core.store.store import Store
from tests.support.archives import CONSUL, HEADER, ID, SESSION, key, pack, state, take_apart
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine
from tests.support.store.reads import list_held, list_keys, list_pairs
from tests.support.store.restores import RESTORE, apply

TWO = "8a0e3f62-0c4d-4a44-8e0e-5d6f3f1f0a77"


def loaded(content: bytes) -> LoadedArchive:
    return load(io.BytesIO(content))


def restore(content: bytes, store: Store | None = None) -> Store:
    store = store or Store(MemoryEngine())
    parts = list(loaded(content).pieces(INT64_MAX))
    commands: list[Command] = [
        RestorePiece(RESTORE, number, part) for number, part in enumerate(parts)
    ]
    values = apply(store, [*commands, RestoreFinish(RESTORE, len(parts))], MemoryEngine)
    assert values == [True] * len(values)
    assert check(store) == []
    return store


def save(store: Store) -> bytes:
    with closing(store.view()) as view:
        return b"".join(state_chunks(view))


def test_archive_of_a_real_consul_is_restored() -> None:
    found = loaded(state())
    assert (found.keys, found.sessions, found.released) == (4, 1, 0)
    assert found.skipped == {"Autopilot": 1, "ChunkingState": 1}
    assert [one.node.name for one in found.catalog] == ["ca"]
    store = restore(state())
    lock = store.get(b"lock")
    assert lock is not None
    assert (lock.value, lock.session, lock.lock_index) == (b"held", ID, 1)
    assert [pair.flags for pair in list_pairs(store, b"a/")] == [2**64 - 1]
    assert [pair.value for pair in list_pairs(store, b"empty")] == [b""]
    session = store.session(ID)
    assert session is not None
    assert (session.name, session.node, session.ttl, session.ttl_ns) == (
        "n1", "ca", "60s", 60 * 10**9,
    )  # fmt: skip
    assert (session.lock_delay_ns, session.behavior) == (3 * 10**9, RELEASE)


def busy() -> Store:
    store = Store(MemoryEngine())
    sessions = [
        SessionCreate(ID, "ç", "n0", 10**9, DELETE, "15.0s", 15 * 10**9, ("serfHealth",),
                      (("web", "ns"),)),
        SessionCreate(TWO, "", "n0", 5 * 10**9, RELEASE, "", 0, (), ()),
    ]  # fmt: skip
    apply(
        store,
        [
            *sessions,
            *[KvSet(b"k/%03d" % number, b"v" * number, number) for number in range(50)],
            KvLock(b"locked", b"x", ID),
            KvLock(b"delayed", b"x", TWO),
            SessionDestroy(TWO),
            KvPut(b"timed", b"v", ttl_ns=30 * 10**9),
            KvDelete(b"k/001"),
            KvDeleteTree(b"k/04"),
            KvSet(b"empty", b""),
            KvSet(b"\xff\xfe", b"\xff"),
        ],
        MemoryEngine,
    )
    return store


def test_saved_records_match_consuls_format() -> None:
    store = busy()
    content = save(store)
    written = ArchiveMeta("1-1-1", 1, 1, (), len(content))
    data = b"".join(write_container(written, [content]))
    _, header, records = take_apart(data)
    assert header[b"LastIndex"] == store.applied_index
    assert header[b"Kvnode"] == {b"LockDelays": [[b"delayed", 5 * 10**9]]}
    kinds = [kind for kind, _ in records]
    assert kinds == sorted(kinds, key=[3, 2, 5, 16].index), "in Consul's order"
    by_kind: dict[int, list[Any]] = {}
    for kind, fields in records:
        by_kind.setdefault(kind, []).append(fields)
    assert list(by_kind[3][0]) == list(SESSION), "the same fields in the same order"
    assert list(by_kind[2][0]) == list(key(b"")[1])
    assert [fields[b"Key"] for fields in by_kind[2]] == list_keys(store)
    assert {fields[b"Key"] for fields in by_kind[5]} == {b"k/001", b"k/04"}
    assert {fields[b"Key"]: fields[b"Value"] for fields in by_kind[16]} == {
        b"kvs": store.kv_index(),
        b"sessions": store.session_index(),
        b"tombstones": store.meta.tombstones_index,
    }
    assert [f[b"Kvnode"] for f in by_kind[2] if f[b"Key"] == b"timed"] == [
        {b"TTL": 30 * 10**9, b"TTLLeft": 30 * 10**9}
    ]
    assert {f[b"Key"]: f[b"Value"] for f in by_kind[2]}[b"empty"] is None


def test_save_and_restore_preserve_the_state() -> None:
    store = busy()
    copy = restore(save(store))
    assert [p._replace(create_index=0, modify_index=0) for p in list_pairs(copy)] == [
        p._replace(create_index=0, modify_index=0) for p in list_pairs(store)
    ]
    plain = lambda s: s._replace(create_index=0, modify_index=0)  # noqa: E731
    assert list(map(plain, copy.sessions())) == list(map(plain, store.sessions()))
    assert list_held(copy, ID) == [b"locked"]
    delay = copy.lock_delay(b"delayed")
    assert delay == (copy.applied_index, 5 * 10**9)
    record = copy.engine.get(KV + b"timed")
    assert record is not None
    assert ttl_of(record) == (copy.applied_index, 30 * 10**9)
    # A restore into the same cluster keeps the saved indexes.
    applied = store.applied_index
    before = list_pairs(store)
    restore(save(store), store)
    assert store.applied_index > applied
    assert list_pairs(store) == before


def test_keys_in_any_order_are_sorted() -> None:
    names = [b"%03d" % number for number in range(300)]
    random.Random(1).shuffle(names)
    content = state([key(name, b"v" * 3000) for name in names])
    assert list_keys(restore(content)) == sorted(names)


def test_pieces_are_bounded_and_hold_every_row_once() -> None:
    content = state([(3, SESSION), *[key(b"%05d" % n, bytes(20_000)) for n in range(100)],
                     key(b"large", bytes(3 << 20))])  # fmt: skip
    parts = list(loaded(content).pieces(INT64_MAX))
    assert max(map(len, parts)) < (3 << 20) + 1000
    assert sum(len(part) > PIECE_BYTES + 21_000 for part in parts) == 1
    rows = [row for part in parts for row in read_chunk(part)[1]]
    assert [raw[:1] for raw, _ in rows] == [SESSIONS] + [KV] * 101


def test_an_empty_archive_empties_the_store() -> None:
    store = Store(MemoryEngine())
    apply(store, [KvSet(b"a", b"v")], MemoryEngine)
    assert list_keys(restore(state([]), store)) == []


def test_lock_of_a_missing_session_is_released() -> None:
    content = state([record for record in CONSUL if record[0] != 3])
    assert loaded(content).released == 1
    lock = restore(content).get(b"lock")
    assert lock is not None
    assert lock.session == ""


def test_sessions_of_older_and_newer_versions_are_read() -> None:
    old = {name: value for name, value in SESSION.items() if name != b"NodeChecks"}
    old[b"Checks"] = [b"serfHealth"]
    old[b"Unknown"] = {b"of": [b"a newer version"]}
    old[b"ServiceChecks"] = [{b"ID": b"web", b"Namespace": b""}]
    session = restore(state([(3, old)])).session(ID)
    assert session is not None
    assert session.node_checks == ("serfHealth",)
    assert session.service_checks == (("web", ""),)


def session(**fields: Any) -> tuple[int, dict[bytes, Any]]:
    return 3, {**SESSION, **{name.encode(): value for name, value in fields.items()}}


BAD: dict[str, bytes] = {
    "nothing": b"",
    "no header": pack(5),
    "a list as header": pack([1]),
    "half a header": pack(HEADER)[:-1],
    "half a record": state()[:-1],
    "only a type": state([]) + b"\x02",
    "a type that is a text": state([]) + pack(b"x") + pack({}),
    "a type above 127": state([]) + b"\xcc\xe4" + pack({b"a": 1}),
    "a map as a name": state([]) + b"\x02\x81\x80\x01",
    "a map as a name where a type should be": state([]) + b"\x81\x80\x01",
    "a key that is a list": state([(2, [1])]),
    "a key without bytes": state([key(b"a", Key=5)]),
    "a value without bytes": state([key(b"a", Value=[1])]),
    "flags too large for 64 bits": state([key(b"a", Flags=-1)]),
    "a flag that is a text": state([key(b"a", Flags=b"1")]),
    "a lock index that is a truth": state([key(b"a", LockIndex=True)]),
    "a negative index": state([key(b"a", ModifyIndex=-4)]),
    "a key twice": state([key(b"a"), key(b"a")]),
    "a key twice, apart": state([key(b"a"), key(b"b"), key(b"a")]),
    "a huge key": state([key(b"a" * 70_000)]),
    "a huge value": state([key(b"a", bytes((8 << 20) + 1))]),
    "a session twice": state([session(), session()]),
    "an index near the end of 64 bits": state([key(b"a", ModifyIndex=2**63)]),
    "saved JSON that is not an object": state([(7, {b"Kvnode": {b"JSON": b"[]"}})]),
    "a session id that is too short": state([session(ID=b"abc")]),
    "a session id that is no ASCII": state([session(ID="ç".encode() * 18)]),
    "a node with a NUL": state([session(Node=b"a\0b")]),
    "a check with a NUL": state([session(NodeChecks=[b"\0"])]),
    "a bad behavior": state([session(Behavior=b"explode")]),
    "a bad TTL": state([session(TTL=b"soon")]),
    "checks that are not a list": state([session(NodeChecks=b"a")]),
    "checks that are no texts": state([session(NodeChecks=[1])]),
    "service checks that are not maps": state([session(ServiceChecks=[1])]),
    "a delay that is a text": state([session(LockDelay=b"15s")]),
    "extras that are not a map": state([key(b"a", Kvnode=1)]),
    "a TTL that is negative": state([key(b"a", Kvnode={b"TTL": -1})]),
    "lock-delays of another form": state([], {b"Kvnode": {b"LockDelays": [[1]]}}),
    "a lock-delay whose key is a number": state([], {b"Kvnode": {b"LockDelays": [[1, 1]]}}),
    "a lock-delay that is a string": state([], {b"Kvnode": {b"LockDelays": [[b"k", b"1"]]}}),
    "lock-delays that are not a list": state([], {b"Kvnode": {b"LockDelays": 1}}),
    "a huge array": state([]) + b"\x06\xdd\xff\xff\xff\xff",
    "a huge map": state([]) + b"\x02\xdf\xff\xff\xff\xff",
    "a huge text": state([]) + b"\x02\xdb\xff\xff\xff\xff",
    "deep": state([]) + b"\x06" + b"\x91" * 100_000,
    "deep and wanted": state([]) + b"\x02" + b"\x81\xa1a" * 100_000,
}


@pytest.mark.parametrize("content", BAD.values(), ids=BAD)
def test_invalid_state_is_rejected_before_any_piece_is_built(content: bytes) -> None:
    with pytest.raises(BadArchive):
        loaded(content)


@pytest.mark.interpreted
def test_memory_for_unsorted_keys_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """RC-67. The number of sorted keys is not limited."""
    module = importlib.import_module(
        "kvnode.server.api.backup.archive.load"
    )  # the module and its function have the same name
    monkeypatch.setattr(module, "UNSORTED_KEYS_MAX", 3)
    names = [key(b"%d" % number) for number in range(6)]
    assert loaded(state(names)).keys == 6
    with pytest.raises(BadArchive, match="not in order"):
        loaded(state(names[::-1]))


@pytest.mark.parametrize("place", ["header", "key", "query"])
def test_a_record_with_too_many_values_is_rejected_without_being_decoded(
    place: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An empty array takes one byte in the file and 64 in memory."""
    module = importlib.import_module("kvnode.server.api.backup.archive.state")
    limit = module.ARCHIVE_RECORD_VALUES._replace(maximum=5000)
    monkeypatch.setattr(module, "ARCHIVE_RECORD_VALUES", limit)
    assert loaded(state([key(b"a", bytes(100_000))])).keys == 1, "a long value counts once"
    record = b"\x81\xa1a\xdc\x03\xe8" + (b"\xdc\x03\xe8" + b"\x90" * 1000) * 1000
    content = {"header": b"", "key": state([]) + b"\x02", "query": state([]) + b"\x07"}[place]
    tracemalloc.start()
    try:
        with pytest.raises(BadArchive, match="number of values in one record"):
            loaded(content + record)
        assert tracemalloc.get_traced_memory()[1] < 8 * len(record)
    finally:
        tracemalloc.stop()


def test_records_are_read_exactly_wherever_they_end_and_whatever_their_shape() -> None:
    rng = random.Random(0)
    records = [
        (
            rng.choice([2, 12]),
            {b"v": bytes(int(2 ** rng.uniform(0, 18))), b"l": [7] * rng.randrange(300)},
        )
        for _ in range(400)
    ]
    data = state(records)
    found = list(Reader(io.BytesIO(data), frozenset({2})).records())
    assert [one.fields for one in found] == [each if kind == 2 else None for kind, each in records]
    for one, (kind, fields) in zip(found, records, strict=True):
        assert data[one.at : one.at + one.size] == bytes([kind]) + pack(fields)


def test_a_record_above_the_size_limit_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    module = importlib.import_module("kvnode.server.api.backup.archive.state")
    monkeypatch.setattr(module, "ARCHIVE_RECORD", module.ARCHIVE_RECORD._replace(maximum=1 << 20))
    assert loaded(state([(12, {b"a": [bytes(1000)] * 900})] * 4)).skipped == {"Intention": 4}
    with pytest.raises(BadArchive, match="the size of one record"):
        loaded(state([(12, {b"a": [bytes(1000)] * 2000})]))


def registered(node: bytes, **members: Any) -> tuple[int, dict[bytes, Any]]:
    fields = {name.encode(): value for name, value in members.items()}
    return 0, {b"Node": node, b"Address": b"a"} | fields


def test_only_nodes_without_an_agent_are_restored() -> None:
    agent = {b"CheckID": b"serfHealth", b"Name": b"Serf Health Status"}
    service = {b"ID": b"s", b"Service": b"s"}
    members = [
        record
        for number in range(10)
        for name in [b"n%d" % number]
        for record in (
            registered(name, Service=service),
            registered(name, Check=agent),
            registered(name, Service=service | {b"ID": b"t"}),
        )
    ]
    foreign = registered(b"db", PeerName=b"other", Check=agent)
    found = loaded(state([*members, registered(b"db"), foreign]))
    assert [one.node.name for one in found.catalog] == ["db"]
    assert [(one.kind, one.count) for one in found.omissions] == [("service", 20)]


def test_records_are_not_held_in_memory(tmp_path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvnode.server.api.backup.archive.scratch.CACHE_BYTES", 100_000)
    services = [{b"ID": b"%d" % n, b"Service": b"s", b"Tags": [b"x" * 20_000]} for n in range(300)]
    content = io.BytesIO(state([registered(b"db", Service=one) for one in services]))
    reserved: list[int] = []
    tracemalloc.start()
    try:
        found = load(content, scratch=ScratchRows(str(tmp_path), reserved.append))
        assert sum(1 for node in found.catalog for _ in node.services) == 300
        assert tracemalloc.get_traced_memory()[1] < 3_000_000 < sum(reserved)
    finally:
        tracemalloc.stop()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "members",
    [
        {b"Node": b""},
        {b"Node": b"a\0b"},
        {b"NodeMeta": {None: b"x"}},
        {b"NodeMeta": {b"\xff": 1}},
        {b"Service": [1]},
        {b"Service": {b"ID": b"s", b"Service": b"s", b"Port": b"80"}},
        {b"Check": {b"CheckID": b"c", b"Definition": {b"Header": {b"X": [1]}}}},
    ],
    ids=repr,
)
def test_malformed_registration_is_rejected(members: dict[bytes, Any]) -> None:
    with pytest.raises(BadArchive):
        loaded(state([(0, {b"Node": b"n", b"Address": b"a"} | members)]))


@pytest.mark.parametrize("name", [b"a", b"b", b"c", b"d"])
def test_added_key_is_inserted_in_order(name: bytes) -> None:
    """It replaces a key of the same name. Rows out of order would fail the restore."""
    content = state([key(b"b"), key(b"c")])
    parts = list(loaded(content).pieces(7, name, b"new"))
    store = Store(MemoryEngine())
    commands: list[Command] = [
        RestorePiece(RESTORE, number, part) for number, part in enumerate(parts)
    ]
    assert all(apply(store, [*commands, RestoreFinish(RESTORE, len(parts))], MemoryEngine))
    assert {pair.key: pair.value for pair in list_pairs(store)} == {
        b"b": b"v", b"c": b"v", name: b"new",
    }  # fmt: skip
    assert check(store) == []
