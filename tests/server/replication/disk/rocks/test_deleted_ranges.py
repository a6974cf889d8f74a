"""Scans step over deleted rows only once, and never miss a row that is written there later."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from kvnode.common.scheduling.steps import finish
from kvnode.server.config import Config
from kvnode.server.replication.disk.rocks import RocksEngine, deleted_ranges
from kvnode.server.replication.disk.rocks.deleted_ranges import RANGES_MAX, DeletedRanges

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def every_scan_is_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deleted_ranges, "SLOW_S", 0.0)


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[RocksEngine]:
    with closing(RocksEngine(tmp_path / "engine", Config(), create=True)) as opened:
        yield opened


def test_queue_scan_starts_where_the_last_one_found_a_row(engine: RocksEngine) -> None:
    keys = [b"kq/%03d" % number for number in range(100)]
    engine.write([(key, b"") for key in keys])
    for at in range(10, 100, 10):
        engine.write([(key, None) for key in keys[at - 10 : at]] + [(b"kq/z%d" % at, b"")])
        with closing(engine.scan(b"kq/", b"kq0")) as rows:
            assert next(rows) == (keys[at], b"")
        assert engine._deleted_ranges.skip(b"kq/") == keys[at]


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("seed", range(10))
def test_scans_find_rows_from_every_write_path(engine: RocksEngine, seed: int) -> None:
    rng, held = Random(seed), {}

    def key() -> bytes:
        return rng.choice((b"c", b"d", b"k")) + rng.choice((b"", b"%02d" % rng.randrange(30)))

    for _ in range(150):
        batch = {key(): rng.choice((None, None, None, b"v")) for _ in range(4)}
        way = rng.randrange(20)
        if way == 0:
            with closing(finish(engine.stage_in_steps(batch.items()))) as table:
                finish(engine.writing([], table))
        elif way < 5:
            finish(engine.writing(batch.items()))
        else:
            engine.write(list(batch.items()))
        held |= batch
        for _ in range(5):
            start, stop = key(), rng.choice((key(), None))
            expected = [
                (raw, value)
                for raw, value in sorted(held.items())
                if value is not None and start <= raw < (stop or b"z")
            ]
            assert list(engine.scan(start, stop)) == expected
            assert list(engine.scan(start, stop, reverse=True)) == expected[::-1]


def test_gap_found_before_a_concurrent_write_is_discarded() -> None:
    known = DeletedRanges()
    batches = known.batches
    known.update([(b"k5", b"")])
    known.record(b"k1", b"k9", 1.0, batches)
    assert known.skip(b"k1") == b"k1"


def test_only_the_newest_gaps_are_kept() -> None:
    known = DeletedRanges()
    for number in range(RANGES_MAX + 1):
        known.record(b"k%da" % number, b"k%dz" % number, 1.0, known.batches)
    assert (known.skip(b"k0b"), known.skip(b"k1b")) == (b"k0b", b"k1z")
