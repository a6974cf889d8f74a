"""The restored state is the same whether its keys are copied or deferred."""

from contextlib import closing
from pathlib import Path

import pytest

from kvnode.server.core.store.commands.restore import header_row
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.rocks.generations import RocksEngineFactory
from kvnode.server.replication.replica.state.restored_state import RestoredState
from tests.support.store.memory import MemoryEngine
from tests.support.store.restores import apply, key_row, pieces


@pytest.mark.parametrize(("has_space", "can_defer"), [(True, True), (False, True), (False, False)])
def test_keys_are_deferred_only_if_that_is_necessary_and_allowed(
    tmp_path: Path, has_space: bool, can_defer: bool
) -> None:
    commands = pieces([header_row(50), key_row(b"a"), key_row(b"b"), key_row(b"c")], 2)
    expected = Store(MemoryEngine())
    apply(expected, commands, MemoryEngine)
    engines = RocksEngineFactory(tmp_path)
    state = RestoredState(engines, lambda: has_space)
    with closing(engines.open_current()) as old:
        store = Store(old)
        apply(store, commands[:-1], MemoryEngine)
        since, index = store.data_index, store.applied_index + 1
        new, _ = state.switch(old, old.snapshot(), since, index, commands[-1], can_defer=can_defer)
        assert state.is_moving == (can_defer and not has_space)
        while state.is_moving:
            if not state.move_step(old, 1):
                state.end_move()
    with closing(new):
        assert list(new.scan(b"", None)) == list(expected.engine.scan(b"", None))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["2", "CURRENT"]
