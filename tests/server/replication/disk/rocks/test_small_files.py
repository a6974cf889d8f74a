"""The number of an engine's files depends on the size of its data, and not on its age."""

from contextlib import closing
from random import Random

import pytest

from kvnode.server.config import Config
from kvnode.server.replication.disk.rocks import RocksEngineFactory

pytestmark = pytest.mark.slow

AMPLE = 1 << 30
ROUNDS = 12


def sweep(engine):
    position = b""
    while position is not None:
        position = engine.reclaim(position, AMPLE)


def files(engine):
    return {file["name"] for file in engine._db.live_files()}


@pytest.fixture
def engine(tmp_path):
    """An engine with a few full files of rows that never change."""
    factory = RocksEngineFactory(tmp_path, Config(write_buffer_bytes=256 * 1024))
    with closing(factory.open_current()) as engine:
        rows = [
            (b"kstatic/%04d" % number, Random(number).randbytes(1000)) for number in range(2000)
        ]
        engine.write([(b"kgrowing", b""), *rows])
        sweep(engine)
        yield engine


@pytest.fixture
def aged(engine):
    for number in range(ROUNDS):
        engine.write([(b"kgrowing/%04d" % number, Random(-number).randbytes(8000))])
        sweep(engine)
    return engine


@pytest.mark.gate
def test_merge_removes_the_files_that_growth_has_left(aged):
    before, rows = files(aged), list(aged.scan(b"", None))
    aged.plan_file_merge(AMPLE)()
    assert len(before - files(aged)) >= ROUNDS - 2
    assert len(files(aged) - before) == 1
    assert list(aged.scan(b"", None)) == rows
    assert aged.plan_file_merge(AMPLE) is None


def test_full_files_are_not_merged(engine):
    assert engine.plan_file_merge(AMPLE) is None


@pytest.mark.gate
def test_merge_without_space_does_nothing(aged):
    before = files(aged)
    aged.plan_file_merge(1000)()
    assert files(aged) == before


@pytest.mark.gate
def test_merge_waits_while_a_long_read_retains_replaced_files(aged):
    with closing(aged.snapshot()) as snapshot, closing(snapshot.scan(b"", None)) as rows:
        next(rows)
        aged.write([(b"kstatic/%04d" % number, b"new") for number in range(1000, 2000)])
        aged.compact(b"kstatic/1000", b"kstatic/2000")
        before = files(aged)
        aged.plan_file_merge(AMPLE)()
        assert files(aged) == before
    aged.plan_file_merge(AMPLE)()
    assert len(files(aged)) < len(before)


@pytest.mark.gate
def test_restore_may_close_the_engine_before_the_merge(aged):
    job = aged.plan_file_merge(AMPLE)
    aged.close()
    job()
    assert aged.plan_file_merge(AMPLE) is None


@pytest.mark.gate
def test_manifest_does_not_grow_with_the_number_of_flushes(tmp_path):
    buffer = 256 * 1024
    key = b"k" * 8000  # the manifest records the first and the last key of each file
    factory = RocksEngineFactory(tmp_path, Config(write_buffer_bytes=buffer))
    with closing(factory.open_current()) as engine:
        for number in range(150):
            engine.write([(key, b"%d" % number)])
            sweep(engine)
        assert max(path.stat().st_size for path in engine.path.glob("MANIFEST-*")) < 2 * buffer
    with closing(factory.open_current()) as engine:
        assert engine.get(key) == b"149"
