"""The external sort accepts rows in any order, and does not hold all of them in memory."""

import gc
import io
import random
import tracemalloc
import zlib
from pathlib import Path

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.server.core.store.commands.kv import KvDeleteTree, KvSet
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.rocks import RocksEngineFactory
from kvnode.server.replication.disk.rocks.sorting import RUN_BYTES, in_order


@pytest.mark.parametrize("count", [0, 1, 17, 20_000])
@pytest.mark.parametrize("is_shuffled", [False, True])
def test_rows_come_back_in_order(count: int, is_shuffled: bool) -> None:
    values = (None, b"", b"value")
    rows = [(b"%c%06d" % (n % 2 + 1, n), values[n % 3]) for n in range(count)]
    rows += [(b"z%d" % number, bytes(RUN_BYTES)) for number in range(count % 7)]
    if is_shuffled:
        random.Random(1).shuffle(rows)
    assert list(finish(in_order(rows, io.BytesIO()))) == sorted(rows)


@pytest.mark.parametrize("value", [None, b"value"])
def test_flipped_bit_in_the_spill_file_is_detected(value: bytes | None) -> None:
    file = io.BytesIO()
    rows = finish(in_order([(b"a key of some length", value)], file))
    file.getbuffer()[20] ^= 1
    with pytest.raises(zlib.error):
        list(rows)


@pytest.mark.integration
def test_the_memory_for_deleting_a_tree_does_not_grow_with_it(tmp_path: Path) -> None:
    """Held in memory all at once, the rows of these keys and their history would take 23 MB."""
    store = Store(RocksEngineFactory(tmp_path).open_current())
    keys = 30_000
    store.apply_batch([(n, KvSet(b"big/%d" % (n * n), bytes(100))) for n in range(1, keys + 1)])
    tracemalloc.start()
    try:
        finish(store.precompute(KvDeleteTree(b"big/"), keys + 1).steps)
        store.apply_batch([(keys + 1, KvDeleteTree(b"big/"))])
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 5_000_000
    assert (store.count(), store.meta.history_rows) == (0, 2 * keys)
    store.close()


def test_abandoned_delete_releases_the_engine(tmp_path: Path) -> None:
    """Its scan would otherwise keep the directory locked until garbage collection."""
    store = Store(RocksEngineFactory(tmp_path).open_current())
    store.apply_batch([(n, KvSet(b"big/%d" % n, b"")) for n in range(1, 1001)])
    prepared = store.precompute(KvDeleteTree(b"big/"), 1001)
    while not 100 < prepared.keys < 1000:
        next(prepared.steps)
    gc.disable()
    try:
        store.close()
        RocksEngineFactory(tmp_path).open_current().close()
    finally:
        gc.enable()
