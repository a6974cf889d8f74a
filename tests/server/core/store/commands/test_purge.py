"""``PurgeHistory`` erases earlier values and keeps the changes."""

import random

import pytest

from kvnode.errors import ValuePurged
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.history import TrimHistory
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.commands.purge import PurgeHistory
from kvnode.server.core.store.snapshot import load
from kvnode.server.core.store.store import Store
from tests.support.store.applying import all_changes, apply, apply_precomputed, rows
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine
from tests.support.store.random_entries import entries, stamps


def test_no_row_contains_a_purged_value(store: Store) -> None:
    store.apply_batch([(1, KvSet(b"db", b"secret-0")), (2, KvSet(b"db", b"secret-1"))])
    secrets = [KvSet(b"db", b"secret-%d" % number * number**2) for number in range(2, 40)]
    others = [KvSet(b"db2", b"kept"), KvSet(b"db2", b"")]
    apply(store, RaiseLevel(2), *secrets, KvDelete(b"db"), KvSet(b"db", b"new"), *others)
    before, digest = all_changes(store), store.digest

    results = store.apply_batch([(store.applied_index + n, PurgeHistory(b"db")) for n in (1, 2)])
    assert [result.value for result in results] == [40, 0]
    assert not any(b"secret" in row for _, row in store.engine.scan(b"", None))
    assert (check(store), store.digest) == ([], digest)
    after = all_changes(store)
    assert [(*c[:3], c.stamp) for c in after] == [(*c[:3], c.stamp) for c in before]
    assert [c.is_new_purged for c in after] == [True] * 40 + [False] * 4
    assert [c.is_old_purged for c in after] == [False] + [True] * 40 + [False] * 3
    assert after[-3:] == before[-3:]
    with pytest.raises(ValuePurged):
        store.as_of(b"db", 2)


def test_purge_of_a_prefix_includes_the_state_at_the_start_of_the_window(store: Store) -> None:
    keys = (b"a/1", b"a/2", b"b")
    apply(store, RaiseLevel(2), *[KvSet(key, value) for value in (b"1", b"2") for key in keys])
    apply(store, TrimHistory(4), PurgeHistory(b"a/", tree=True))
    oldest = [store.history(key, limit=9, bytes_max=99).found[-1] for key in keys]
    assert [(r.is_purged, r.pair and r.pair.value) for r in oldest] == [
        (True, b""),
        (True, b""),
        (False, b"1"),
    ]


@pytest.mark.parametrize("seed", range(2))
def test_purges_write_the_same_bytes_in_any_batches(store: Store, seed: int) -> None:
    """A purge may share a batch with the trims, tree deletes and writes whose rows it scans."""
    rng = random.Random(seed)
    log = entries(seed, 200, level=2)
    for at in rng.sample(range(5, len(log)), 15):
        log[at] = (log[at][0], PurgeHistory(rng.choice((b"", b"a")), tree=True))
    expected = Store(MemoryEngine())
    results = [expected.apply_batch([entry], stamps(log))[0] for entry in log]
    assert any(r.value for r, (_, c) in zip(results, log, strict=True) if type(c) is PurgeHistory)
    assert apply_precomputed(store, log, rng, stamps(log)) == results
    assert (rows(store), check(store)) == (rows(expected), [])
    load(MemoryEngine(), store.dump())
