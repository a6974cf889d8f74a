"""An entry of any size is applied in bounded memory, with the same result (RC-28)."""

import random
import tracemalloc
from contextlib import closing
from pathlib import Path

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.server.config import Config
from kvnode.server.core.store import precompute
from kvnode.server.core.store import store as store_module
from kvnode.server.core.store.commands import kv
from kvnode.server.core.store.commands.base import Command, extents_of
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.commands.history import TrimHistory
from kvnode.server.core.store.commands.sessions import KvLock, KvPut, SessionCreate, SessionDestroy
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import AnyRecord, Check, Node
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.rocks.engine import RocksEngine
from tests.support.store.applying import apply, apply_precomputed, listening, rows
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine
from tests.support.store.random_entries import entries, stamps

pytestmark = pytest.mark.slow

SESSION = "0" * 36
CRITICAL = Check("n", "c", "c", status="critical")


@pytest.mark.parametrize("seed", range(12))
def test_spilling_does_not_affect_the_outcome(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kv, "EMPTIED_KEYS_MIN", 1)
    log = entries(seed, 250, level=2 + seed // 4)
    expected, expected_changes = listening(MemoryEngine())
    results = expected.apply_batch(log, stamps(log))
    monkeypatch.setattr(store_module, "SPILL_BYTES", seed % 3 * 500)
    store, changes = listening(MemoryEngine())
    if seed % 2:
        assert apply_precomputed(store, log, random.Random(seed), stamps(log)) == results
    else:
        assert store.apply_batch(log, stamps(log)) == results
        assert sorted(map(repr, changes)) == sorted(map(repr, expected_changes))
    assert rows(store) == rows(expected)
    assert not check(store)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "end",
    [
        SessionDestroy(SESSION),
        Deregister("n"),
        Register("n", checks=(CRITICAL,)),
        Txn((TxnOp(Verb.SET, b"", record=AnyRecord.of(CRITICAL)),), 1000),
    ],
    ids=lambda command: type(command).__name__,
)
def test_session_with_large_locks_ends_in_bounded_memory(
    end: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store_module, "SPILL_BYTES", 200_000)
    monkeypatch.setattr(precompute, "MEMORY_BYTES_MAX", 200_000)
    with closing(Store(RocksEngine(tmp_path / "state", Config(), create=True))) as store:
        apply(
            store,
            TrimHistory(0, bytes_max=1_000_000),
            Register("n", Node("", "n", ""), checks=(CRITICAL._replace(status="passing"),)),
            SessionCreate(SESSION, "", "n", 1, 0, "", 0, ("c",), ()),
            *[KvLock(b"%d" % number, bytes(20_000), SESSION) for number in range(400)],
        )
        if extents_of(end):
            store.precompute(end, store.applied_index + 1)
        tracemalloc.start()
        try:
            apply(store, end)
            assert tracemalloc.get_traced_memory()[1] < 3_000_000, "the values have 8 MB"
        finally:
            tracemalloc.stop()
        assert (store.count(), store.sessions(), store.get(b"7").session) == (400, [], "")
        assert not list(tmp_path.glob("state/batch*"))
        assert not check(store)


@pytest.mark.parametrize(
    "command", [Txn((TxnOp(Verb.GET, b"k"),), 1 << 22), KvPut(b"k", b"", keep=True, ttl_ns=1)]
)
def test_short_entries_with_large_values_end_their_batch(command: Command) -> None:
    store = Store(MemoryEngine())
    apply(store, kv.KvSet(b"k", bytes(500_000)))
    assert len(finish(store.applying(list(enumerate([command] * 256, 2)), 2000))) < 10
