"""Applying entries in steps gives the same result wherever the work pauses or is abandoned (RC-28)."""

import random
from itertools import islice

import pytest

from kvnode.common.scheduling.steps import ROWS_FREED_PER_STEP, Steps, finish
from kvnode.server.core.store import store as store_module
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands import history, kv
from kvnode.server.core.store.commands.kv import KvDeleteTree, KvSet
from kvnode.server.core.store.encoding.records import Meta
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.store import Store
from tests.support.store.applying import Entries, apply_without_pauses, listening, rows
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine
from tests.support.store.random_entries import entries

pytestmark = pytest.mark.slow


def test_finish_also_runs_worker_jobs() -> None:
    done: list[int] = []

    def work() -> Steps[int]:
        yield
        yield lambda: done.append(1)
        return 7

    assert (finish(work()), done) == (7, [1])


@pytest.mark.parametrize("seed", range(12))
def test_pauses_do_not_affect_the_stored_bytes(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Readers see the old state until the step that commits the batch."""
    monkeypatch.setattr(history, "TRIM_ROWS_MAX", 5)
    log = entries(seed, 250, level=seed // 2 % 2)
    expected, expected_heard, expected_results = apply_without_pauses(log, random.Random(seed))
    monkeypatch.setattr(store_module, "SMALL_BATCH_ROWS_MAX", seed % 3 * 10)
    monkeypatch.setattr(kv, "HISTORY_PRECHECK_KEYS", seed % 2 * 300_000)
    monkeypatch.setattr(kv, "EMPTIED_KEYS_MIN", 1)
    sizes = random.Random(seed)
    store, received = listening(MemoryEngine())
    results: list[Result] = []
    while len(results) < len(log):
        batch = log[len(results) :][: sizes.choice((1, 2, 30))]
        before, reported, digest = rows(store), len(received), store.digest
        outcome: list[list[Result]] = []

        def work(batch: Entries = batch, outcome: list[list[Result]] = outcome) -> Steps[None]:
            outcome.append((yield from store.applying(batch)))

        for job in work():
            if store.applied_index < batch[0][0]:
                assert (rows(store), len(received), store.digest) == (before, reported, digest)
            if job is not None:
                job()
        assert store.applied_index == batch[-1][0]
        results += outcome[0]
    assert results == expected_results
    assert rows(store) == rows(expected)
    assert received == expected_heard
    assert check(store) == []


def test_the_rows_of_a_large_deletion_are_freed_in_steps() -> None:
    """Freeing the rows of 100,000 keys together would block the event loop for 18 ms."""
    keys = 1000
    store = Store(MemoryEngine())
    store.apply_batch([(index, KvSet(b"k%d" % index, b"")) for index in range(1, keys + 1)])
    list(store.applying([(keys + 1, KvDeleteTree(b"k"))]))
    assert store.count() == 0
    steps = sum(1 for rows in store.leftovers for _ in rows)  # they are freed after the response
    rows_each = 3  # the key and its two history rows
    assert steps >= rows_each * keys // ROWS_FREED_PER_STEP


@pytest.mark.parametrize("seed", range(12, 18))
def test_abandoned_batch_changes_nothing_and_can_be_applied_again(seed: int) -> None:
    """A node that crashes while applying restarts with the old state, and replays the entry."""
    rng = random.Random(seed)
    log = entries(seed, 250)
    expected, _, _ = apply_without_pauses(log, random.Random(seed))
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


@pytest.mark.integration
def test_earlier_digests_stay_correct_while_a_batch_is_in_progress() -> None:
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


def test_repeated_scans_see_the_writes_of_the_batch() -> None:
    """A batch sorts its keys once and inserts later ones incrementally."""
    log = entries(99, 250)
    one_batch = Store(MemoryEngine())
    one_batch.apply_batch(log)
    expected, _, _ = apply_without_pauses(log, random.Random(1))
    assert one_batch.digest == expected.digest


def test_precomputed_tree_does_not_retain_its_rows() -> None:
    """The engine stages them. Resizing a dict of a million rows would stall for 0.1 s."""
    store = Store(MemoryEngine())
    store.apply_batch([(index, KvSet(b"k%d" % index, b"")) for index in range(1, 3001)])
    precomputed = store.precompute(KvDeleteTree(b"k"), 3001)
    assert max(len(precomputed._written.overlay) for _ in precomputed.steps) < 1000
    store.apply_batch([(3001, KvDeleteTree(b"k"))])
    assert (store.count(), precomputed.is_due) == (0, True)


def test_scan_does_not_compare_every_key_of_the_batch() -> None:
    """Destroying many sessions alternates small writes and scans."""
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


def test_short_entries_are_also_applied_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each entry reads the record that it replaces, possibly from disk."""
    store, read = Store(MemoryEngine()), []
    monkeypatch.setattr(MemoryEngine, "get", lambda _engine, raw: read.append(raw))
    for _ in store.applying([(index, KvSet(b"k%d" % index, b"")) for index in range(1, 101)]):
        assert len(read) <= 4
        read.clear()
    assert store.count() == 100
