"""A complete restore in the store: conflicts with members, and indexes above those of the log."""

import random

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.restore import RestoreFinish, header_row
from kvnode.server.core.store.commands.restore_catalog import AclMode
from kvnode.server.core.store.encoding.catalog import Check, Node, Service
from kvnode.server.core.store.encoding.records import META_KEY, Meta, encode_meta
from kvnode.server.core.store.rebuild import Rebuild
from kvnode.server.core.store.snapshot import load
from kvnode.server.core.store.store import Store
from tests.support.store.applying import precomputable
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine
from tests.support.store.random_entries import entries
from tests.support.store.restores import acl_row, apply, catalog_row, key_row, pieces, session_row

HIGH = 10**9
MEMBER = Register(
    "member",
    Node("id", "member", "h"),
    Service("member", "own", "own"),
    (Check("member", "serfHealth", "", "passing", is_local=True),),
)


def with_member() -> Store:
    store = Store(MemoryEngine())
    apply(store, [MEMBER], MemoryEngine)
    return store


@pytest.mark.parametrize("node", [Node("", "MEMBER", "x"), Node("id", "other", "x")], ids=repr)
def test_a_member_that_joined_during_the_restore_is_not_overwritten(node: Node) -> None:
    store = with_member()
    records = (node, Service(node.name, "s", "s"), Check(node.name, "c", "c"))
    apply(store, pieces([header_row(HIGH), *map(catalog_row, records)]), MemoryEngine)
    catalog = store.catalog()
    assert [one.address for one in catalog.nodes()] == ["h"]
    assert [one.service_id for one in catalog.services()] == ["own"]
    assert check(store) == []


def test_staged_rows_only_add_to_a_member() -> None:
    store = with_member()
    records = (
        Service("left", "s", "s"),
        Service("member", "new", "new"),
        Service("member", "own", "own", port=1),
        Check("member", "of-new", "", service_id="new"),
        Check("member", "of-own", "", service_id="own"),
    )
    apply(store, pieces([header_row(HIGH), *map(catalog_row, records)]), MemoryEngine)
    catalog = store.catalog()
    assert [(one.service_id, one.port) for one in catalog.services()] == [("new", 0), ("own", 0)]
    assert [one.check_id for one in catalog.checks()] == ["of-new", "serfHealth"]
    assert check(store) == []


def test_catalog_rows_without_a_header_are_rejected() -> None:
    store = with_member()
    *staged, last = pieces([catalog_row(Node("", "n", "h"))])
    assert isinstance(last, RestoreFinish)
    apply(store, staged, MemoryEngine)
    assert "header" in Rebuild(MemoryEngine(), 0).finish(store.engine.snapshot(), 9, last)


@pytest.mark.parametrize("prepared", range(5))
def test_result_does_not_depend_on_how_many_pieces_were_written_early(prepared: int) -> None:
    store = with_member()
    rows = [
        header_row(HIGH),
        acl_row("policy", "p"),
        catalog_row(Node("", "n", "h")),
        session_row(),
    ]
    rows += [key_row(b"%d" % number, index=HIGH - number) for number in range(4)]
    *staged, last = pieces(rows, acls=int(AclMode.REPLACE))
    assert isinstance(last, RestoreFinish)
    early, late = Rebuild(MemoryEngine(), 1), Rebuild(MemoryEngine(), 0)
    apply(store, staged[:prepared], MemoryEngine)
    early.prepare(store.engine.snapshot())
    apply(store, staged[prepared:], MemoryEngine)
    for rebuild in (early, late):
        assert rebuild.finish(store.engine.snapshot(), store.applied_index + 1, last) == ""
    assert list(early.engine.scan(b"", None)) == list(late.engine.scan(b"", None))
    copy = MemoryEngine()
    load(copy, Store(early.engine).dump())
    assert Store(copy).data_index == HIGH + 1, "a snapshot for a follower carries the offset"


@pytest.mark.parametrize("seed", range(4))
def test_an_index_offset_acts_like_a_longer_log(seed: int) -> None:
    """Every command, also a precomputed one, stores and returns data indexes."""
    log = entries(seed, 250)
    start = 20
    expected, engine = Store(MemoryEngine()), MemoryEngine()
    results = expected.apply_batch(log[start:])
    engine.write([(META_KEY, encode_meta(Meta(applied_index=1, index_offset=start - 1)))])
    store, rng = Store(engine), random.Random(seed)
    for (_, command), result in zip(log[start:], results, strict=True):
        index = store.applied_index + 1
        if (part := precomputable(command)) is not None and rng.random() < 0.7:
            finish(store.precompute(part, index).steps)
        assert store.apply_batch([(index, command)]) == [result]
    assert (store.data_index, store.digest) == (expected.applied_index, expected.digest)
    assert store.history_floor() == expected.history_floor()
    assert check(store) == []
