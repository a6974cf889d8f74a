"""Work in steps: wherever it pauses, and whoever gives it up, the outcome is the same (RC-28)."""

from __future__ import annotations

import random
from itertools import islice

import pytest

from kvnode.scheduling.steps import FREED, Steps, finish
from kvnode.store import store as store_module
from kvnode.store.batch import Batch
from kvnode.store.changes import CheckChange, KeyChange, RegistryChange, SessionChange, TtlChange
from kvnode.store.commands import history, kv
from kvnode.store.commands.base import Command
from kvnode.store.commands.kv import KvDeleteTree, KvSet
from kvnode.store.encoding.records import Meta
from kvnode.store.engine import Engine
from kvnode.store.results import Result
from kvnode.store.store import Store
from tests.store.checks import check
from tests.store.memory import MemoryEngine
from tests.store.random_entries import entries

Entries = list[tuple[int, Command | None]]


def listening(engine: Engine) -> tuple[Store, list[object]]:
    store = Store(engine)
    heard: list[object] = []
    for kind in (KeyChange, SessionChange, RegistryChange, TtlChange, CheckChange):
        store.listeners[kind] = lambda *what: heard.append(what)
    return store, heard


def rows(store: Store) -> list[tuple[bytes, bytes]]:
    return list(store.engine.scan(b"", None))


def at_once(log: Entries, sizes: random.Random) -> tuple[Store, list[object], list[Result]]:
    store, heard = listening(MemoryEngine())
    results: list[Result] = []
    while len(results) < len(log):
        results += store.apply_batch(log[len(results) :][: sizes.choice((1, 2, 30))])
    return store, heard, results


def test_finish_does_the_jobs_too() -> None:
    done: list[int] = []

    def work() -> Steps[int]:
        yield
        yield lambda: done.append(1)
        return 7

    assert (finish(work()), done) == (7, [1])


@pytest.mark.parametrize("seed", range(12))
def test_whatever_the_pauses_the_engine_holds_the_same_bytes(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And until it takes effect, in one step, a reader sees the state before."""
    monkeypatch.setattr(history, "FORGOTTEN_MAX", 5)
    log = entries(seed, 250, level=seed // 2 % 2)
    expected, expected_heard, expected_results = at_once(log, random.Random(seed))
    monkeypatch.setattr(store_module, "WRITE_AT_ONCE", seed % 3 * 10)
    monkeypatch.setattr(kv, "FORESEEN", seed % 2 * 300_000)
    monkeypatch.setattr(kv, "MANY", 1)
    sizes = random.Random(seed)
    store, heard = listening(MemoryEngine())
    results: list[Result] = []
    while len(results) < len(log):
        batch = log[len(results) :][: sizes.choice((1, 2, 30))]
        before, told, digest = rows(store), len(heard), store.digest
        outcome: list[list[Result]] = []

        def work(batch: Entries = batch, outcome: list[list[Result]] = outcome) -> Steps[None]:
            outcome.append((yield from store.applying(batch)))

        for job in work():
            if store.applied_index < batch[0][0]:
                assert (rows(store), len(heard), store.digest) == (before, told, digest)
            if job is not None:
                job()
        assert store.applied_index == batch[-1][0]
        results += outcome[0]
    assert results == expected_results
    assert rows(store) == rows(expected)
    assert heard == expected_heard
    assert check(store) == []


def test_the_rows_of_a_large_deletion_are_freed_in_steps() -> None:
    """Dropped together they would keep the loop for 18 ms when 100,000 keys are deleted."""
    keys = 1000
    store = Store(MemoryEngine())
    store.apply_batch([(index, KvSet(b"k%d" % index, b"")) for index in range(1, keys + 1)])
    list(store.applying([(keys + 1, KvDeleteTree(b"k"))]))
    assert store.count() == 0
    steps = sum(
        1 for rows in store.leftovers for _ in rows
    )  # after the answer: nobody waits for them
    rows_each = 3  # the key, and two of its history
    assert steps >= rows_each * keys // FREED


@pytest.mark.parametrize("seed", range(12, 18))
def test_what_is_given_up_has_changed_nothing_and_can_be_applied_again(seed: int) -> None:
    """A node that dies on the way finds the state before, and the entry in its log."""
    rng = random.Random(seed)
    log = entries(seed, 250)
    expected, _, _ = at_once(log, random.Random(seed))
    store = Store(MemoryEngine())
    while store.applied_index < len(log):
        batch = log[store.applied_index :][: rng.choice((1, 2, 30))]
        before = rows(store)
        work = store.applying(batch)
        for _ in islice(work, rng.randrange(40)):
            pass
        work.close()
        if store.applied_index < batch[0][0]:
            assert rows(store) == before
            store = Store(store.engine)
            store.apply_batch(batch)
    assert rows(store) == rows(expected)
    assert check(store) == []


@pytest.mark.slow
def test_digests_of_the_past_are_known_while_a_batch_is_half_done() -> None:
    store = Store(MemoryEngine())
    kept = store_module.DIGESTS_KEPT
    digests = {}
    for index in range(1, kept + 11):
        store.apply_batch([(index, KvSet(b"k%d" % (index % 7), b"%d" % index))])
        digests[index] = store.digest
    work = store.applying([(kept + 11, KvSet(b"k", b"")), (kept + 12, KvDeleteTree(b"k"))])
    next(work)
    for index, digest in digests.items():
        assert store.digest_at(index) in (digest, None)
    assert store.digest_at(13) == digests[13]


def test_a_command_that_scans_again_and_again_sees_what_it_wrote() -> None:
    """The keys of a batch are sorted once, and what comes later is added."""
    log = entries(99, 250)
    one_batch = Store(MemoryEngine())
    one_batch.apply_batch(log)
    expected, _, _ = at_once(log, random.Random(1))
    assert one_batch.digest == expected.digest


def test_a_prepared_tree_keeps_none_of_its_rows() -> None:
    """The engine has them; a dictionary of a million grows in steps of 0.1 s."""
    store = Store(MemoryEngine())
    store.apply_batch([(index, KvSet(b"k%d" % index, b"")) for index in range(1, 3001)])
    prepared = store.prepare(KvDeleteTree(b"k"), 3001)
    assert max(len(prepared._written.overlay) for _ in prepared.steps) < 1000
    store.apply_batch([(3001, KvDeleteTree(b"k"))])
    assert (store.count(), prepared.is_due) == (0, True)


def test_no_scan_compares_all_that_a_batch_has_written() -> None:
    """The end of each of many sessions writes a little, and scans."""
    compared = 0

    class Raw(bytes):
        def __lt__(self, other: bytes) -> bool:
            nonlocal compared
            compared += 1
            return bytes.__lt__(self, other)

    rng, batch = random.Random(1), Batch(MemoryEngine(), Meta())
    for _ in range(5000):
        raw, compared = Raw(rng.randbytes(8)), 0
        batch.overlay[raw] = b""
        assert list(batch.scan(raw, raw + b"\0")) == [(raw, b"")]
        assert compared < 100
    written = sorted(batch.overlay)
    for begin in range(0, 4000, 37):
        found = batch.scan(written[begin], written[begin + 999])
        assert [raw for raw, _ in found] == written[begin : begin + 999]


def test_short_entries_take_steps_too(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each reads the record that it replaces, which may be on the disk."""
    store, read = Store(MemoryEngine()), []
    monkeypatch.setattr(MemoryEngine, "get", lambda _engine, raw: read.append(raw))
    for _ in store.applying([(index, KvSet(b"k%d" % index, b"")) for index in range(1, 101)]):
        assert len(read) <= 4
        read.clear()
    assert store.count() == 100
