"""A precomputed delete writes the same bytes as a normal one, regardless of intervening entries (RC-28)."""

import random
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from kvnode.common.scheduling.steps import ROWS_FREED_PER_STEP, finish
from kvnode.server.api.backup.archive.load import KEY_BYTES_MAX
from kvnode.server.core.store import precompute as precompute_module
from kvnode.server.core.store import store as store_module
from kvnode.server.core.store.commands import kv
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.server.core.store.commands.history import TrimHistory
from kvnode.server.core.store.commands.idempotency import Idempotent
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.commands.kv_delete import history_bytes
from kvnode.server.core.store.commands.sessions import KvLock, KvPut, SessionCreate, SessionDestroy
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import Check, Node, Service
from kvnode.server.core.store.encoding.records import KV, RELEASE
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.precompute import (
    PrecomputedCommand,
    PrecomputedEntry,
    PrecomputedTree,
)
from kvnode.server.core.store.store import Store
from tests.support.store.applying import (
    Entries,
    apply_precomputed,
    apply_without_pauses,
    listening,
    record_validity,
    rows,
)
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine
from tests.support.store.random_entries import entries, stamps
from tests.support.store.restores import HOLDER

pytestmark = pytest.mark.slow


@pytest.fixture
def used(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Records whether each precomputed tree delete was used."""
    monkeypatch.setattr(precompute_module, "_SLACK", 100)
    monkeypatch.setattr(precompute_module, "_ROWS_PER_STEP", 7)
    monkeypatch.setattr(kv, "EMPTIED_KEYS_MIN", 1)
    return record_validity(monkeypatch, PrecomputedTree)


@pytest.fixture
def used_commands(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Records whether each other precomputed command was used."""
    return record_validity(monkeypatch, PrecomputedCommand)


@pytest.mark.integration
def test_precomputation_writes_the_same_bytes_despite_intervening_entries(
    used: list[bool], used_commands: list[bool]
) -> None:
    for seed in range(40):
        log = entries(seed, 250)
        expected, expected_heard, expected_results = apply_without_pauses(log, random.Random(seed))
        store, received = listening(MemoryEngine())
        results = apply_precomputed(store, log, random.Random(seed))
        assert results == expected_results
        assert rows(store) == rows(expected)
        assert {repr(change) for change in received} == {repr(change) for change in expected_heard}
        assert check(store) == []
    assert used_commands.count(True) > 15
    assert used.count(True) > 50


def test_precomputation_writes_the_same_bytes_for_stamped_entries(used: list[bool]) -> None:
    for seed in range(12):
        log = entries(seed, 250, level=2)
        expected, store = Store(MemoryEngine()), Store(MemoryEngine())
        results = expected.apply_batch(log, stamps(log))
        assert apply_precomputed(store, log, random.Random(seed), stamps(log)) == results
        assert rows(store) == rows(expected)
        assert check(store) == []
    assert used.count(True) > 10


@pytest.mark.integration
def test_transaction_with_a_precomputed_tree_writes_the_same_bytes(
    used: list[bool], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The transaction may fail, write under the tree, delete it twice or overflow the history."""
    spoilt: list[bool] = []
    real = PrecomputedEntry.has_overflowed_history
    monkeypatch.setattr(
        PrecomputedEntry,
        "has_overflowed_history",
        lambda *what: bool(spoilt.append(real(*what)) or spoilt[-1]),
    )
    for seed in range(600):
        rng = random.Random(seed)
        log = around_a_tree(rng)
        expected, store = Store(MemoryEngine()), Store(MemoryEngine())
        stamped = stamps(log) if seed % 2 else None
        results = expected.apply_batch(log, stamped)
        begun = rng.randrange(30, len(log))
        store.apply_batch(log[:begun], stamped)
        finish(store.precompute(KvDeleteTree(b"a/"), len(log)).steps)
        store.apply_batch(log[begun:-1], stamped)
        assert store.apply_batch(log[-1:], stamped) == results[-1:]
        assert rows(store) == rows(expected)
        assert check(store) == []
    assert used.count(True) > 300
    assert spoilt.count(True) > 5


def around_a_tree(rng: random.Random) -> Entries:
    """A log that ends with a transaction which deletes ``a/``."""

    def key() -> bytes:
        return rng.choice((b"a/", b"a/b/", b"b/")) + b"%d" % rng.randrange(8)

    def ops(count: int) -> list[TxnOp]:
        verbs = (Verb.SET, Verb.SET, Verb.DELETE, Verb.GET_OR_EMPTY, Verb.LOCK)
        some = [TxnOp(rng.choice(verbs), key(), b"t", session=HOLDER) for _ in range(count)]
        prefix = rng.choice((b"", b"a/", b"a/b/", b"b/"))
        others = (Verb.DELETE_TREE, Verb.GET_TREE, Verb.GET_TREE, Verb.CHECK_NOT_EXISTS)
        some += [TxnOp(rng.choice(others), prefix), TxnOp(Verb.CHECK_NOT_EXISTS, key())]
        return rng.sample(some, count)

    commands: list[Command] = [
        TrimHistory(0, True, rng.choice((500, 5000, 1 << 20))),
        SessionCreate(HOLDER, "", "n", 0, RELEASE, "", 0, (), ()),
        KvSet(b"b/long", bytes(8000)),
    ]
    for _ in range(40):
        value = bytes(rng.choice((0, 60)))
        writes = (KvSet(key(), value), KvLock(key(), value, HOLDER), KvPut(key(), value, ttl_ns=9))
        commands.append(rng.choice((*writes, KvDelete(key()))))
    tree = TxnOp(Verb.DELETE_TREE, b"a/")
    txn = Txn((*ops(rng.choice((0, 0, 2))), tree, *ops(rng.randrange(9))), 1 << 20)
    commands.append(rng.choice((txn, Idempotent(b"once", bytes(16), 4, 1000, txn))))
    return list(enumerate(commands, 1))


@pytest.mark.parametrize("limit", [1 << 20, 1000])
def test_both_engines_commit_precomputed_rows(
    new_engine: Callable[[], Engine], used: list[bool], limit: int
) -> None:
    """The history either fits or overflows."""
    log: Entries = [(1, TrimHistory(0, True, limit))]
    log += [(index, KvSet(b"big/%03d" % (index % 300), b"%d" % index)) for index in range(2, 500)]
    log += [(500, KvDeleteTree(b"big/")), (501, KvSet(b"big/1", b""))]
    expected = Store(MemoryEngine())
    expected.apply_batch(log)
    store = Store(new_engine())
    store.apply_batch(log[:450])
    finish(store.precompute(KvDeleteTree(b"big/"), 500).steps)
    store.apply_batch(log[450:499])
    store.apply_batch(log[499:500])
    store.apply_batch(log[500:])
    assert used == [True]
    assert rows(store) == rows(expected)
    assert store.precomputed is None


def test_history_trim_does_not_discard_the_precomputation(used: list[bool]) -> None:
    """Neither do unrelated transactions, although a busy cluster has thousands of rows per batch."""
    store = Store(MemoryEngine())
    store.apply_batch([(index, KvSet(b"big/%d" % index, b"")) for index in range(1, 1101)])
    finish(store.precompute(KvDeleteTree(b"big/"), 1103).steps)
    store.apply_batch([(1101, TrimHistory(1000)), (1102, KvSet(b"other", b""))])
    store.apply_batch([(1103, KvDeleteTree(b"big/"))])
    assert used == [True]
    assert store.count() == 1
    assert check(store) == []


@pytest.mark.parametrize("recording", [True, False])
def test_history_can_be_toggled_during_precomputation(recording: bool) -> None:
    log: Entries = [(1, TrimHistory(0, recording))]
    log += [(index, KvSet(b"big/%d" % index, b"")) for index in range(2, 50)]
    switched: Entries = [(50, TrimHistory(0, not recording)), (51, KvSet(b"big/2", b"new"))]
    expected, store = Store(MemoryEngine()), Store(MemoryEngine())
    for each in (expected, store):
        each.apply_batch(log)
    finish(store.precompute(KvDeleteTree(b"big/"), 52).steps)
    for each in (expected, store):
        each.apply_batch(switched)
        each.apply_batch([(52, KvDeleteTree(b"big/"))])
    assert rows(store) == rows(expected)
    assert check(store) == []


def test_slack_covers_the_longest_key() -> None:
    """The slack is the margin of error in deciding whether the history overflows."""
    longest = history_bytes([(KV + bytes(KEY_BYTES_MAX), b"x")])
    assert longest < precompute_module._SLACK


def test_precomputation_is_discarded_after_too_many_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(precompute_module, "CHANGED_MAX", 3)
    store = Store(MemoryEngine())
    store.apply_batch([(1, KvSet(b"a", b""))])
    store.precompute(KvDeleteTree(b""), 100)
    store.apply_batch([(index, KvSet(b"%d" % index, b"")) for index in range(2, 5)])
    assert store.precomputed is not None
    store.apply_batch([(5, KvSet(b"b", b""))])
    assert store.precomputed is None
    store.precompute(KvDeleteTree(b""), 100)
    monkeypatch.setattr(store_module, "SMALL_BATCH_ROWS_MAX", 0)
    store.apply_batch([(6, KvSet(b"c", b""))])
    assert store.precomputed is None


def test_different_entry_at_the_same_index_discards_the_precomputation(
    new_engine: Callable[[], Engine],
) -> None:
    store = Store(new_engine())
    store.apply_batch([(1, KvSet(b"a", b""))])
    finish(store.precompute(KvDeleteTree(b""), 2).steps)
    store.apply_batch([(2, KvDeleteTree(b"b"))])
    assert (store.precomputed, store.count()) == (None, 1)
    store.apply_batch([(3, KvDeleteTree(b""))])
    assert store.count() == 0


CHECK = Check("n", "c", "c", "passing", type="ttl", is_local=True)


@pytest.mark.parametrize(
    "entry",
    [
        UpdateCheck("n", "c", "ttl", "critical", ""),
        Deregister("n", check_id="c"),
        Deregister("n"),
        Register(
            "n", None, checks=(CHECK._replace(status="critical"), CHECK._replace(check_id="d"))
        ),
        SessionDestroy(HOLDER),
    ],
    ids=["critical", "check", "node", "registration", "as planned"],
)
def test_session_can_be_destroyed_by_another_command_than_the_precomputed_one(
    entry: Command,
) -> None:
    log: Entries = [
        (1, Register("n", Node("", "n", "10.0.0.1"), checks=(CHECK,))),
        (2, SessionCreate(HOLDER, "", "n", 10**9, RELEASE, "", 0, ("c",), (), checked=True)),
    ]
    log += [(index, KvLock(b"k%d" % index, b"", HOLDER)) for index in range(3, 13)]
    end: Entries = [(13, entry), (14, KvSet(b"k3", b"v")), (15, SessionDestroy(HOLDER))]
    expected, store = Store(MemoryEngine()), Store(MemoryEngine())
    for each in (expected, store):
        each.apply_batch(log)
    finish(store.precompute(SessionDestroy(HOLDER), 13).steps)
    assert store.apply_batch(end[:1]) + store.apply_batch(end[1:]) == expected.apply_batch(end)
    assert rows(store) == rows(expected)
    assert store.session(HOLDER) is None
    assert check(store) == []


def test_replacing_the_engine_discards_the_precomputation() -> None:
    """A snapshot or restore can replace the state before the entry is applied."""
    store, other = Store(MemoryEngine()), Store(MemoryEngine())
    store.apply_batch([(1, KvSet(b"big/old", b"")), (2, KvSet(b"big/both", b"before"))])
    other.apply_batch([(index, KvSet(b"big/both", b"%d" % index)) for index in range(1, 10)])
    finish(store.precompute(KvDeleteTree(b"big/"), 10).steps)
    store.replace(other.engine)
    store.apply_batch([(10, KvDeleteTree(b"big/"))])
    assert store.count() == 0
    assert check(store) == []


def test_precomputed_node_removal_neither_scans_nor_frees_its_read_set_when_applied(
    monkeypatch: pytest.MonkeyPatch, used_commands: list[bool]
) -> None:
    store, node = Store(MemoryEngine()), Node("", "n", "10.0.0.1")
    services = [Service("n", f"s{number}", f"s{number}") for number in range(1000)]
    store.apply_batch([(at, Register("n", node, one)) for at, one in enumerate(services, 1)])
    precomputed = store.precompute(Deregister("n"), 1002)
    assert isinstance(precomputed, PrecomputedCommand)
    finish(precomputed.steps)
    store.apply_batch([(1001, KvSet(b"other", b""))])
    search = Mock(wraps=precompute_module.bisect_left)
    monkeypatch.setattr(precompute_module, "bisect_left", search)
    finish(store.applying([(1002, Deregister("n"))]))
    assert (used_commands, search.call_count) == ([True], 0)

    def held() -> int:
        read = precomputed._read
        return sum(map(len, [precomputed._written.changes, read._rows, *read._ranges.values()]))

    left = held()
    for _ in store.leftovers[-1]:
        assert left - held() <= ROWS_FREED_PER_STEP
        left = held()
    assert left == 0
