"""When an erasure ends, no file of the engine has a replaced value (RC-84)."""

import time
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from random import Random

import pytest

from kvnode.server.config import Config
from kvnode.server.core.store.engine import Erasure, Obstacle
from kvnode.server.replication.disk.rocks import RocksEngine
from tests.support.engine_files import files_containing

BUFFER_BYTES = 256 << 10
SECRET = Random(-1.5).randbytes(10_000)
RANGES = [(b"k", b"l")]


@pytest.fixture(params=["tables", "blobs"])
def engine(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[RocksEngine]:
    config = Config(write_buffer_bytes=BUFFER_BYTES)
    with closing(RocksEngine(tmp_path / "state", config, create=True)) as engine:
        engine.review_bursts(is_allowed=request.param == "blobs")
        for number in range(700):
            value = SECRET if number == 300 else Random(number).randbytes(10_000)
            engine.write([(b"k%03d" % number, value)])
        engine.flush()
        yield engine


def has_secret(engine: RocksEngine) -> bool:
    return bool(files_containing(engine.path, [SECRET[100:140]]))


def erasing(engine: RocksEngine) -> Erasure:
    return engine.erasing(RANGES, lambda: 1 << 30)


@pytest.mark.ci_cases(1)
def test_erasure_waits_for_space_but_needs_far_less_than_a_copy(engine: RocksEngine) -> None:
    engine.compact(b"k", b"l")
    engine.write([(b"k300", b"new")])
    usable = 0
    steps = engine.erasing(RANGES, lambda: usable)
    assert next(steps) is Obstacle.SPACE
    assert has_secret(engine)
    usable = 10 * BUFFER_BYTES
    assert Obstacle.SPACE not in steps
    assert not has_secret(engine)
    assert len(list(engine.scan(b"k", b"l"))) == 700


@pytest.mark.gate
def test_large_writes_between_the_steps_do_not_preserve_the_value(engine: RocksEngine) -> None:
    engine.write([(b"k300", None)])
    for number, obstacle in enumerate(erasing(engine)):
        if obstacle is None:
            engine.write([(b"k%03d" % (number * 37 % 700), bytes(BUFFER_BYTES // 2))])
    assert not has_secret(engine)


def test_erasure_waits_for_a_snapshot_that_sees_the_value(engine: RocksEngine) -> None:
    with closing(engine.snapshot()) as snapshot:
        snapshot.release_files()
        engine.write([(b"k300", b"new")])
        engine.compact(b"k", b"l")
        steps = erasing(engine)
        assert next(steps) is Obstacle.READER
    list(steps)
    assert not has_secret(engine)


def test_erasure_waits_for_a_later_reader_that_retains_the_old_file(engine: RocksEngine) -> None:
    engine.compact(b"k", b"l")
    engine.write([(b"k300", b"new")])
    usable = 0
    steps = engine.erasing(RANGES, lambda: usable)
    next(steps)
    usable = 1 << 30
    with closing(engine.snapshot()):
        assert Obstacle.READER in steps
        assert has_secret(engine)
    list(steps)
    assert not has_secret(engine)


@pytest.mark.gate
def test_erasure_does_not_skip_a_slice_that_lacks_space(engine: RocksEngine) -> None:
    engine.compact(b"k", b"l")
    engine.write([(b"k300", b"new")])
    usable = 10 * BUFFER_BYTES
    steps = engine.erasing(RANGES, lambda: usable)
    assert None in steps, "the first slice is compacted"
    usable = 0
    assert Obstacle.SPACE in steps
    assert has_secret(engine)
    usable = 10 * BUFFER_BYTES
    assert Obstacle.SPACE not in steps
    assert not has_secret(engine)


@pytest.mark.ci_cases(1)
def test_erasure_waits_for_a_scan_that_retains_a_replaced_file(engine: RocksEngine) -> None:
    engine.compact(b"k", b"l")
    engine.write([(b"k300", b"new")])
    with closing(engine.scan(b"k", b"l")) as rows:
        next(rows)
        steps = erasing(engine)
        assert len(list(islice(steps, 200))) == 200
        assert has_secret(engine)
    list(steps)
    assert not has_secret(engine)


@pytest.mark.gate
def test_sweep_merges_only_the_files_that_an_old_change_has_not_reached(
    engine: RocksEngine,
) -> None:
    def sweep(age_s: int) -> None:
        engine.write([(b"c", b"the history has changed")])
        for _ in engine.erasing([(b"c", b"d")], lambda: 1 << 30, age_s):
            time.sleep(0.001)

    for _ in erasing(engine):
        time.sleep(0.001)
    engine.write([(b"k300", b"new")])
    sweep(3600)
    assert has_secret(engine), "otherwise the engine is too small for this test"
    before, deadline = set(engine.path.glob("*.sst")), time.monotonic() + 60
    while has_secret(engine):
        assert time.monotonic() < deadline
        sweep(1)
        time.sleep(0.5)
    assert len(before & set(engine.path.glob("*.sst"))) > len(before) * 0.7
