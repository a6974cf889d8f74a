"""The in-memory engine's crash model. ``test_engine`` covers the engine contract."""

import pytest

from kvnode.errors import InvariantBroken
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.store import Store
from tests.support.store.memory import MemoryEngineFactory


def test_crash_preserves_flushed_batches_and_a_prefix_of_the_rest() -> None:
    """``Engine.write`` promises that a batch never survives without the earlier ones."""
    factory = MemoryEngineFactory()
    engine = factory.open_current()
    store = Store(engine)
    store.apply_batch([(1, KvSet(b"a", b"1"))])
    engine.flush()
    for i in (2, 3, 4):
        store.apply_batch([(i, KvSet(b"a", b"%d" % i))])
    assert factory.unsynced_batches() == 3
    factory.crash(keep=1)
    again = Store(factory.open_current())
    assert again.applied_index == 2
    pair = again.get(b"a")
    assert pair is not None
    assert pair.value == b"2"


def test_a_process_crash_loses_nothing() -> None:
    """Only a machine crash loses data in the page cache."""
    factory = MemoryEngineFactory()
    Store(factory.open_current()).apply_batch([(1, KvSet(b"a", b"1"))])
    assert Store(factory.open_current()).applied_index == 1


def test_only_a_completed_generation_switch_survives_a_crash() -> None:
    factory = MemoryEngineFactory()
    Store(factory.open_current()).apply_batch([(1, KvSet(b"a", b"1"))])
    unfinished = factory.create_next()
    Store(unfinished).apply_batch([(5, None)])
    unfinished.flush()
    assert Store(factory.open_current()).applied_index == 1
    fresh = factory.create_next()
    Store(fresh).apply_batch([(9, None)])
    fresh.flush()
    factory.switch_to_next()
    factory.crash()
    assert Store(factory.open_current()).applied_index == 9


def test_unflushed_generation_cannot_become_current() -> None:
    factory = MemoryEngineFactory()
    factory.open_current()
    with pytest.raises(InvariantBroken):
        factory.switch_to_next()
    factory.create_next().write([(b"a", b"1")])
    with pytest.raises(InvariantBroken):
        factory.switch_to_next()
