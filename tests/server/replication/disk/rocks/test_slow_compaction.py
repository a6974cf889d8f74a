"""Batches wait for a sweep while level 0 can still be compacted, however late RocksDB's own threads are."""

import os
import shutil
from contextlib import closing
from types import SimpleNamespace

import pytest

from kvnode.server.config import Config
from kvnode.server.replication.disk.rocks import headroom
from kvnode.server.replication.disk.rocks.generations import RocksEngineFactory
from kvnode.server.replication.disk.rocks.reclaim import live_files

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]
BUFFER = 256 << 10
KEYS = 48


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Let time pass only while the engine waits."""
    clock = SimpleNamespace(now=1000.0)
    monkeypatch.setattr(headroom, "monotonic", lambda: clock.now)
    monkeypatch.setattr(headroom, "sleep", lambda s: setattr(clock, "now", clock.now + s))
    return clock


@pytest.fixture
def engine(tmp_path):
    factory = RocksEngineFactory(tmp_path, Config(write_buffer_bytes=BUFFER))
    with closing(factory.open_current()) as engine:
        engine._db.set_options({"disable_auto_compactions": "true"})
        yield engine


def rewrite(engine, key):
    engine.write([(b"%02d" % key, os.urandom(BUFFER))])
    engine._db.flush()


def level_0_bytes(engine):
    return sum(file.size for file in live_files(engine._db) if not file.level)


def limit_volume(monkeypatch, free):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free()))


@pytest.mark.gate
@pytest.mark.parametrize(("spare_buffers", "must_wait"), [(22, True), (40, True), (120, False)])
def test_level_0_never_outgrows_the_free_space(engine, monkeypatch, spare_buffers, must_wait):
    def free():
        return (KEYS + spare_buffers) * BUFFER - sum(file.size for file in live_files(engine._db))

    for key in range(KEYS):
        rewrite(engine, key)
    engine._db.compact_range(None, None)
    limit_volume(monkeypatch, free)
    has_waited = False
    for key in range(KEYS):
        rewrite(engine, key)
        assert level_0_bytes(engine) < free()
        while not engine.is_settled:
            has_waited = True
            engine.settle()
    assert has_waited == must_wait


@pytest.mark.parametrize("ending", ["is_compacting", "background_failures"])
def test_sweep_waits_for_a_running_compaction_until_it_ends_or_fails(engine, monkeypatch, ending):
    limit_volume(monkeypatch, lambda: BUFFER)
    monkeypatch.setattr(headroom, "is_compacting", lambda _: True)
    rewrite(engine, 0)
    for _ in range(20):
        engine.settle()
    assert not engine.is_settled
    monkeypatch.setattr(headroom, ending, lambda _: int(ending == "background_failures"))
    for _ in range(10):
        if not engine.is_settled:
            engine.settle()
    assert engine.is_settled


def test_sweep_waits_for_the_space_of_a_compaction_that_has_just_ended(engine, monkeypatch):
    limit_volume(monkeypatch, lambda: BUFFER)
    rewrite(engine, 0)
    with monkeypatch.context() as running:
        running.setattr(headroom, "is_compacting", lambda _: True)
        engine.settle()
    engine.settle()
    limit_volume(monkeypatch, lambda: 10 * BUFFER)
    while not engine.is_settled:
        engine.settle()
    assert not level_0_bytes(engine)


def test_sweep_without_space_does_not_delay_batches(engine, monkeypatch, clock):
    limit_volume(monkeypatch, lambda: BUFFER)
    rewrite(engine, 0)
    began = clock.now
    engine.settle()
    assert (engine.is_settled, clock.now) == (True, began)


def test_batches_wait_only_until_level_0_fits_again(engine, monkeypatch):
    limit_volume(monkeypatch, lambda: 12 * BUFFER)
    for key in range(8):
        rewrite(engine, key)
    assert not engine.is_settled
    limit_volume(monkeypatch, lambda: 20 * BUFFER)
    engine.settle()
    assert engine.is_settled


@pytest.mark.gate
@pytest.mark.parametrize(("spare_buffers", "must_wait"), [(40, True), (120, False)])
def test_batches_wait_for_a_reader_only_before_level_0_outgrows_the_space(
    engine, monkeypatch, spare_buffers, must_wait
):
    def used():
        return engine._db.property_int_value("rocksdb.total-sst-files-size")

    for key in range(KEYS):
        rewrite(engine, key)
    engine._db.compact_range(None, None)
    for _ in range(2):
        rewrite(engine, 99)
    reader = engine.snapshot()
    engine._db.compact_range(b"99", b"99")
    capacity = used() + spare_buffers * BUFFER
    limit_volume(monkeypatch, lambda: capacity - used())
    has_waited = False
    for key in range(30):
        rewrite(engine, key)
        assert level_0_bytes(engine) < capacity - used()
        while not engine.is_settled:
            engine.settle()
            if engine.waits_for_space:
                has_waited = True
                reader.release_files()
    assert (has_waited, engine.waits_for_space) == (must_wait, False)


@pytest.mark.parametrize(("free_buffers", "is_settled"), [(9, False), (100, True)])
def test_reopened_engine_sweeps_first_if_space_is_short(
    tmp_path, monkeypatch, free_buffers, is_settled
):
    factory = RocksEngineFactory(tmp_path, Config(write_buffer_bytes=BUFFER))
    with closing(factory.open_current()) as engine:
        rewrite(engine, 0)
    limit_volume(monkeypatch, lambda: free_buffers * BUFFER)
    with closing(factory.open_current()) as engine:
        assert engine.is_settled == is_settled
