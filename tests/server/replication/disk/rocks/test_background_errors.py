"""A failed compaction stops the node, unless it only lacked space (RC-8, RC-70)."""

import shutil
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from kvnode.errors import CorruptLog, DiskFailed
from kvnode.server.config import Config
from kvnode.server.core.store.engine import Obstacle
from kvnode.server.replication.disk.rocks import RocksEngine
from tests.support.engine_files import newest_file
from tests.support.small_volumes import volume
from tests.support.waiting import block_until

CONFIG = Config(write_buffer_bytes=1 << 20)
RANDOM = Random(0)
ROWS = {RANDOM.randbytes(8).hex().encode(): RANDOM.randbytes(100_000) for _ in range(60)}


def write_overlapping_tables(engine: RocksEngine) -> None:
    engine._db.set_options({"disable_auto_compactions": "true"})
    for row in ROWS.items():
        engine.write([row])
    engine._db.flush()


def fail_compaction(engine: RocksEngine) -> None:
    engine._db.set_options({"disable_auto_compactions": "false"})
    block_until(lambda: engine._db.property_int_value("rocksdb.background-errors"))


@pytest.mark.integration
def test_compaction_without_space_fails_only_an_explicit_compaction(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with volume(data), closing(RocksEngine(data / "state", CONFIG, create=True)) as engine:
        write_overlapping_tables(engine)
        (data / "ballast").write_bytes(bytes(shutil.disk_usage(data).free - (3 << 20)))
        fail_compaction(engine)
        block_until(lambda: shutil.disk_usage(data).free > 2 << 20, "the output is deleted")
        engine.write([(b"later", b"1")])
        engine.flush()
        with pytest.raises(DiskFailed):
            engine.compact(b"", b"z")
        assert dict(engine.scan(b"", None)) == ROWS | {b"later": b"1"}


@pytest.mark.integration
def test_erasure_that_runs_out_of_space_continues_once_there_is_some(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with volume(data), closing(RocksEngine(data / "state", CONFIG, create=True)) as engine:
        write_overlapping_tables(engine)
        tables = list(engine.path.glob("*.sst"))
        (data / "ballast").write_bytes(bytes(shutil.disk_usage(data).free - (3 << 20)))
        steps = engine.erasing([(b"0", b"z")], lambda: 1 << 30)
        assert Obstacle.SPACE in steps
        assert next(steps) is Obstacle.SPACE
        (data / "ballast").unlink()
        block_until(lambda: next(steps, "end") == "end")
        assert not any(table.exists() for table in tables)


def test_compaction_that_finds_corruption_fails_the_next_flush(tmp_path: Path) -> None:
    with closing(RocksEngine(tmp_path / "state", CONFIG, create=True)) as engine:
        write_overlapping_tables(engine)
        with newest_file(engine.path, "*.sst").open("r+b") as file:
            file.write(b"damaged")
        fail_compaction(engine)
        with pytest.raises(CorruptLog):
            engine.flush()
