"""Deferred keys of a restore are moved between real RocksDB engines, also across a crash."""

import shutil
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvnode.errors import CorruptLog
from kvnode.server.core.store.commands.restore import PIECES, PIECES_END, RestoreFinish, header_row
from kvnode.server.core.store.rebuild import has_deferred_keys, move_keys
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.rocks.engine import RocksEngine
from kvnode.server.replication.disk.rocks.generations import RocksEngineFactory
from kvnode.server.replication.replica.state.restored_state import RestoredState
from tests.support.engine_files import copy_open
from tests.support.store.memory import MemoryEngine
from tests.support.store.restores import HOLDER, apply, key_row, pieces, session_row

VALUE_BYTES = 100_000
ROWS = [
    header_row(50),
    session_row(),
    key_row(b"a/expires", ttl_ns=10**9),
    key_row(b"a/locked", session=HOLDER),
    *[key_row(b"b/%02d" % at, Random(at).randbytes(VALUE_BYTES), index=40) for at in range(16)],
]


def switched(directory: Path) -> tuple[RocksEngine, RocksEngine]:
    """Stage ``ROWS`` and switch to an engine with deferred keys; return the old and the new engine."""
    engines = RocksEngineFactory(directory)
    old = engines.open_current()
    store = Store(old)
    *staging, finish = pieces(ROWS, 5)
    assert isinstance(finish, RestoreFinish)
    apply(store, staging, MemoryEngine)
    state, index = RestoredState(engines, has_space=lambda: False), store.applied_index + 1
    new, _ = state.switch(old, old.snapshot(), store.data_index, index, finish, can_defer=True)
    assert isinstance(new, RocksEngine)
    return old, new


def expected_rows() -> list[tuple[bytes, bytes]]:
    store = Store(MemoryEngine())
    apply(store, pieces(ROWS, 5), MemoryEngine)
    return list(store.engine.scan(b"", None))


@pytest.mark.gate
def test_next_start_completes_a_move_that_was_interrupted_at_any_step(tmp_path: Path) -> None:
    old, new = switched(tmp_path / "state")
    crashes: list[Path] = []

    def crash() -> None:
        crashes.append(copy_open(tmp_path / "state", tmp_path / str(len(crashes))))

    class Crashing:
        """Copies the files after every write, as a killed process would leave them."""

        def __getattr__(self, name: str) -> Any:
            return getattr(new, name)

        def write(self, batch: Any) -> None:
            new.write(batch)
            crash()

    target: Any = Crashing()
    while has_deferred_keys(new):
        crash()
        move_keys(old, target, 1)
    new.close()
    old.close()
    assert len(crashes) == 12
    for directory in crashes:
        with closing(RocksEngineFactory(directory).open_current()) as engine:
            assert list(engine.scan(b"", None)) == expected_rows()
        assert sorted(path.name for path in directory.iterdir()) == ["2", "CURRENT"]


def test_move_frees_the_space_of_the_pieces(tmp_path: Path) -> None:
    old, new = switched(tmp_path)
    move_keys(old, new, 10 * VALUE_BYTES)
    new.close()
    old.close()
    assert sum(path.stat().st_size for path in (tmp_path / "1").iterdir()) < 8 * VALUE_BYTES
    with closing(RocksEngineFactory(tmp_path).open_current()) as engine:
        assert list(engine.scan(b"", None)) == expected_rows()


@pytest.mark.parametrize("lost", ["pieces", "directory"])
def test_start_fails_if_deferred_keys_are_lost(tmp_path: Path, lost: str) -> None:
    old, new = switched(tmp_path)
    old.purge(PIECES, PIECES_END)
    new.close()
    old.close()
    if lost == "directory":
        shutil.rmtree(tmp_path / "1")
    with pytest.raises(CorruptLog, match="is missing"):
        RocksEngineFactory(tmp_path).open_current()
