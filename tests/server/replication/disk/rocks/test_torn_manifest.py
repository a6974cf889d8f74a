"""A power failure during a write to the manifest is not corruption. Other damage still is (RC-71)."""

import shutil
from contextlib import closing

import pytest

from kvnode.errors import CorruptLog
from kvnode.server.replication.disk.files import SECTOR
from kvnode.server.replication.disk.rocks import RocksEngineFactory
from kvnode.server.replication.disk.rocks.file_check import truncate_torn_manifests
from tests.support.engine_files import appending_manifests, copy_open, newest_file, record

BLOCK = 32 * 1024


def without(data, start, stop=None):
    """Return the data with zeros in place of a range."""
    stop = len(data) if stop is None else stop
    return data[:start] + bytes(stop - start) + data[stop:]


def repaired(directory, data):
    manifest = directory / "MANIFEST-000001"
    manifest.write_bytes(data)
    truncate_torn_manifests(directory)
    return manifest.read_bytes()


@pytest.mark.parametrize("written", [*range(9), 100])
def test_record_is_removed_wherever_the_sector_ends(tmp_path, written):
    synced = record(b"a" * (SECTOR - 7 - written))
    assert repaired(tmp_path, without(synced + record(b"b" * 300), SECTOR)) == synced


def test_record_that_lacks_a_middle_sector_is_removed(tmp_path):
    data = record(b"a") + record(b"b" * 3 * SECTOR)
    assert repaired(tmp_path, without(data, SECTOR, 2 * SECTOR)) == record(b"a")


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(record(b"a") + record(b"b" + bytes(2 * SECTOR)), id="valid zeros"),
        pytest.param(record(b"a") + record(b"b" * 2 * SECTOR, checksum=7), id="flipped bit"),
        pytest.param(without(record(b"a") + record(b"b" * 50), 40), id="part of a sector"),
        pytest.param(
            without(record(b"a" * 3 * SECTOR) + record(b"b"), SECTOR, 2 * SECTOR), id="later record"
        ),
        pytest.param(
            without(record(b"a", checksum=7) + record(b"b" * SECTOR), SECTOR), id="earlier damage"
        ),
        pytest.param(bytes(SECTOR), id="only zeros"),
        pytest.param(b"", id="empty"),
    ],
)
def test_anything_else_is_unchanged(tmp_path, data):
    assert repaired(tmp_path, data) == data


@pytest.mark.slow
@pytest.mark.parametrize("lost_from", [2 * SECTOR, BLOCK, BLOCK + SECTOR])
def test_engine_opens_after_a_power_failure_during_a_flush(tmp_path, lost_from):
    rows = [
        (b"k" * 40_000, b"value")
    ]  # the flush's record contains the key, so it spans two blocks
    with (
        appending_manifests(),
        closing(RocksEngineFactory(tmp_path / "state").open_current()) as engine,
    ):
        engine.write(rows)
        engine.flush()
        copy_open(tmp_path / "state", tmp_path / "crashed")
        engine._db.flush()
        manifest = newest_file(engine.path, "MANIFEST-*")
        data = manifest.read_bytes()
        shutil.copy(newest_file(engine.path, "*.sst"), tmp_path / "crashed" / "1")
    torn = tmp_path / "crashed" / "1" / manifest.name
    assert torn.stat().st_size < lost_from < len(data)
    torn.write_bytes(without(data, lost_from))
    with closing(RocksEngineFactory(tmp_path / "crashed").open_current()) as engine:
        assert list(engine.scan(b"", None)) == rows


@pytest.mark.slow
def test_loss_of_a_synced_record_is_still_detected(tmp_path):
    with (
        appending_manifests(),
        closing(RocksEngineFactory(tmp_path / "state").open_current()) as engine,
    ):
        engine.write([(b"k" * 4 * SECTOR, b"flushed")])
        engine._db.flush()
        engine.write([(b"later", b"in the next write-ahead log")])
        copy_open(tmp_path / "state", tmp_path / "copy")
    for obsolete in sorted((tmp_path / "copy" / "1").glob("*.log"))[:-1]:
        obsolete.unlink()  # RocksDB deletes it in the background
    manifest = newest_file(tmp_path / "copy" / "1", "MANIFEST-*")
    manifest.write_bytes(without(manifest.read_bytes(), 2 * SECTOR))
    with pytest.raises(CorruptLog, match="has a hole"):
        RocksEngineFactory(tmp_path / "copy").open_current()
