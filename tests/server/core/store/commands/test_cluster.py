"""Cluster parameters and user events: storage, limits and snapshots."""

import uuid
from collections.abc import Callable
from contextlib import closing

import pytest

from kvnode.errors import CorruptLog, VersionTooOld
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.store.changes import EventFired
from kvnode.server.core.store.commands.cluster import (
    AUTOPILOT_KEY,
    EVENTS_KEPT,
    AutopilotConfiguration,
    AutopilotSet,
    EventFire,
    RaiseLevel,
    decode_autopilot,
    decode_event,
)
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.encoding.records import EVENTS
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.snapshot import load
from kvnode.server.core.store.store import Store
from tests.support.store.checks import check

SET = AutopilotSet(True, 200_000_000, 250, 3, 10**9, "zone", False, "build")


def event(name: str, payload: bytes = b"") -> EventFire:
    return EventFire(str(uuid.uuid5(uuid.NAMESPACE_DNS, name)), name, payload)


def test_new_store_has_no_autopilot_configuration_or_events(store: Store) -> None:
    assert store.autopilot() is None
    assert store.events() == ()


def test_autopilot_configuration_can_be_read_back(store: Store) -> None:
    store.apply_batch([(5, SET)])
    assert store.autopilot() == AutopilotConfiguration(
        True, 200_000_000, 250, 3, 10**9, "zone", False, "build", 5, 5
    )
    store.apply_batch([(6, SET._replace(cleanup_dead_servers=False))])
    found = store.autopilot()
    assert found is not None
    assert (found.cleanup_dead_servers, found.create_index, found.modify_index) == (False, 5, 6)
    assert check(store) == []


def test_cas_compares_the_modify_index(store: Store) -> None:
    results = store.apply_batch(
        [
            (1, SET._replace(cas=7)),
            (2, SET._replace(cas=0)),
            (3, SET._replace(cas=0)),
            (4, SET._replace(cas=2, min_quorum=9)),
        ]
    )
    assert [result.value for result in results] == [False, True, False, True]
    found = store.autopilot()
    assert found is not None
    assert (found.min_quorum, found.modify_index) == (9, 4)


def test_events_are_listed_oldest_first_with_the_index_of_their_entry(store: Store) -> None:
    received: list[int] = []
    store.listeners[EventFired] = received.append
    store.apply_batch([(3, event("a", b"x")), (4, KvSet(b"k", b"")), (5, event("b"))])
    assert [(e.name, e.payload, e.fired_at) for e in store.events()] == [
        ("a", b"x", 3),
        ("b", b"", 5),
    ]
    assert received == [5]
    store.apply_batch([(6, KvSet(b"k", b"v"))])
    assert received == [5]


@pytest.mark.parametrize("batch", [1, 7, 1000])
def test_only_the_newest_events_are_kept(store: Store, batch: int) -> None:
    """The result must not depend on batch boundaries."""
    entries = [(index, event(f"e{index}")) for index in range(1, EVENTS_KEPT + 21)]
    for at in range(0, len(entries), batch):
        store.apply_batch(entries[at : at + batch])
    found = store.events()
    assert [e.fired_at for e in found] == list(range(21, EVENTS_KEPT + 21))
    assert check(store) == []


def test_snapshot_includes_autopilot_and_events(new_engine: Callable[[], Engine]) -> None:
    store = Store(new_engine())
    store.apply_batch([(1, SET), (2, event("a", b"x"))])
    other = new_engine()
    dump = store.dump()
    load(other, dump)
    dump.close()
    restored = Store(other)
    assert restored.digest == store.digest
    assert restored.autopilot() == store.autopilot()
    assert restored.events() == store.events()
    assert check(restored) == []


def test_replacing_the_engine_notifies_event_listeners(
    new_engine: Callable[[], Engine],
) -> None:
    store = Store(new_engine())
    store.apply_batch([(1, event("a"))])
    assert len(store.events()) == 1
    received: list[int] = []
    store.listeners[EventFired] = received.append
    store.replace(new_engine())
    assert received == [0]
    assert store.events() == ()


def test_records_with_an_unknown_format_are_rejected(store: Store) -> None:
    store.apply_batch([(1, SET), (2, event("a"))])
    record = store.engine.get(AUTOPILOT_KEY)
    assert record is not None
    raw = EVENTS + (2).to_bytes(8, "big")
    fired = store.engine.get(raw)
    assert fired is not None
    for bad in (record[:20], record + b"x", record[:16] + b"\x63" + record[17:]):
        with pytest.raises(CorruptLog):
            decode_autopilot(bad)
    for bad in (fired[:20], fired + b"x", fired[:16] + b"\x63" + fired[17:], b""):
        with pytest.raises(CorruptLog):
            decode_event(raw, bad)


def test_the_level_is_raised_and_never_lowered(store: Store) -> None:
    assert store.level() == 0
    results = store.apply_batch([(1, RaiseLevel(1)), (2, RaiseLevel(0)), (3, RaiseLevel(1))])
    assert [result.value for result in results] == [1, 1, 1]
    assert store.level() == 1
    assert check(store) == []
    with pytest.raises(VersionTooOld, match=r"requires kvnode newer than .*: upgrade"):
        store.apply_batch([(4, RaiseLevel(LEVEL + 1))])
    assert store.applied_index == 3


def test_a_snapshot_carries_the_level(store: Store, new_engine: Callable[[], Engine]) -> None:
    store.apply_batch([(1, RaiseLevel(1))])
    engine = new_engine()
    with closing(store.dump()) as chunks:
        load(engine, chunks)
    assert Store(engine).level() == 1
