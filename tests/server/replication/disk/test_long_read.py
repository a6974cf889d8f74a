"""A long read returns the same rows before and after it has released its files."""

from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from random import Random

import pytest

from kvnode.errors import DiskNearlyFull
from kvnode.server.config import Config
from kvnode.server.replication.disk.long_read import LongRead
from kvnode.server.replication.disk.rocks import RocksEngine
from tests.support.waiting import block_until

ROWS = [(b"k%04d" % number, Random(number).randbytes(number % 900)) for number in range(5000)]


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[RocksEngine]:
    with closing(RocksEngine(tmp_path / "state", Config(), create=True)) as engine:
        engine.write(ROWS)
        engine.compact(b"k", b"l")
        yield engine


def change_some_rows(engine: RocksEngine) -> None:
    engine.write([(b"k0001", None), (b"k2000", b"new"), (b"k2000a", b"new"), (b"k4999", None)])
    engine.delete_range(b"k3000", b"k3010")
    engine.compact(b"k", b"l")


def test_unpinning_frees_the_replaced_files_in_the_middle_of_a_scan(engine: RocksEngine) -> None:
    size = engine.size_bytes()
    read = LongRead(engine.snapshot())
    scan = read.scan(b"", None)
    first = list(islice(scan, 100))
    change_some_rows(engine)
    assert engine.size_bytes() > 1.9 * size
    read.unpin(1 << 20)
    block_until(lambda: engine.size_bytes() < 1.1 * size)
    assert first + list(scan) == ROWS


@pytest.mark.parametrize("memory_bytes_max", [100, 1 << 20])
def test_any_range_is_exact_whether_or_not_the_keys_fit_into_memory(
    engine: RocksEngine, memory_bytes_max: int
) -> None:
    read = LongRead(engine.snapshot())
    change_some_rows(engine)
    read.unpin(memory_bytes_max)
    assert not read.can_unpin
    assert read.memory_bytes <= memory_bytes_max
    bounds = [b"a", b"k0064", b"k1023", b"k1024", b"k2000a", b"k4999", b"z"]
    for start in bounds:
        for stop in bounds:
            expected = [row for row in ROWS if start <= row[0] < stop]
            assert list(read.scan(start, stop)) == expected
            assert list(read.scan(start, stop, reverse=True)) == expected[::-1]


def test_cancelled_scan_fails_and_its_rows_are_freed(engine: RocksEngine) -> None:
    size = engine.size_bytes()
    read = LongRead(engine.snapshot())
    scan = read.scan(b"", None)
    next(scan)
    read.unpin(1 << 20)
    engine.write([(key, b"") for key, _ in ROWS])
    engine.compact(b"k", b"l")
    engine.write([(b"z", b"")])  # RocksDB would not rewrite the file that has the newest write
    read.cancel("the reason")
    block_until(lambda: engine.size_bytes() < size / 4)
    with pytest.raises(DiskNearlyFull, match="the reason"):
        list(scan)
