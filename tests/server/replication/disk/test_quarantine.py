"""``disk.quarantine`` records corruption, and moves corrupt data aside once without loss."""

from pathlib import Path

import pytest

from kvnode.errors import CorruptLog, DirectoryInUse, DiskFailed
from kvnode.server.replication.disk.data_dir import DataDir
from kvnode.server.replication.disk.identity import DATA_NAMES, open_identity
from kvnode.server.replication.disk.quarantine import (
    MARK_NAME,
    TARGET_NAME,
    check_corruption_marker,
    delete_corruption_marker,
    quarantine_corrupt_data,
    write_corruption_marker,
)
from tests.support.disk import SimCrash, SimDisk


def filled() -> SimDisk:
    """Return a data directory with a file in every location."""
    disk = SimDisk(seed=7)
    open_identity(disk, "/d", "n-0", lambda: "id-1")
    for name in DATA_NAMES:
        disk.mkdir(f"/d/{name}")
        file = disk.create(f"/d/{name}/data")
        file.pwrite(name.encode(), 0)
        file.sync()
        disk.sync_dir(f"/d/{name}")
    disk.sync_dir("/d")
    disk.operations = 0
    return disk


def test_first_corruption_is_recorded_and_prevents_startup() -> None:
    """RocksDB can open a corrupt table, so the next start relies on the marker file (RC-71)."""
    disk = filled()
    check_corruption_marker(disk, "/d")
    write_corruption_marker(disk, "/d", "the table 12.sst")
    write_corruption_marker(disk, "/d", "and what followed from it")
    disk.crash()
    with pytest.raises(CorruptLog, match=r"/d/DAMAGED.*12\.sst"):
        check_corruption_marker(disk, "/d")


def test_marker_is_deleted_only_for_the_error_that_it_records() -> None:
    disk = filled()
    write_corruption_marker(disk, "/d", "the table 12.sst")
    delete_corruption_marker(disk, "/d", "an old copy")
    assert disk.exists(f"/d/{MARK_NAME}")
    delete_corruption_marker(disk, "/d", "the table 12.sst")
    disk.crash()
    assert not disk.exists(f"/d/{MARK_NAME}")


def test_interrupted_quarantine_loses_nothing() -> None:
    """The next attempt completes it. Until then, the directory does not count as empty (RC-50)."""
    for step in range(1, 60):
        disk = filled()
        disk.crash_at = step
        try:
            quarantine_corrupt_data(disk, "/d", "why")
            finished = True
        except SimCrash:
            finished = False
        disk.crash()
        if not disk.exists(f"/d/{TARGET_NAME}/{MARK_NAME}"):
            with_mark = disk.exists(f"/d/{MARK_NAME}")
            moved = not all(disk.exists(f"/d/{name}") for name in (*DATA_NAMES, "identity.json"))
            assert with_mark or not moved, f"step {step}: partially moved without a marker"
            quarantine_corrupt_data(disk, "/d", "why")
        for name in DATA_NAMES:
            assert disk.inode(f"/d/{TARGET_NAME}/{name}/data").data == name.encode()
        assert disk.exists(f"/d/{TARGET_NAME}/identity.json")
        assert disk.exists(f"/d/{TARGET_NAME}/{MARK_NAME}")
        fresh = open_identity(disk, "/d", "n-0", lambda: "id-2")
        assert fresh.identity.record.node_id == "id-2"
        if finished:
            break
    assert step > 10, "too few crash points"


def test_second_corruption_is_not_quarantined() -> None:
    """Otherwise a failing disk would go unnoticed and fill its volume with copies."""
    disk = filled()
    quarantine_corrupt_data(disk, "/d", "once")
    open_identity(disk, "/d", "n-0", lambda: "id-2")
    with pytest.raises(DiskFailed, match="corrupted twice"):
        quarantine_corrupt_data(disk, "/d", "twice")
    assert disk.exists("/d/identity.json")


def test_node_with_quarantined_data_may_not_bootstrap(tmp_path: Path) -> None:
    """If all nodes are corrupt, they must wait instead of bootstrapping an empty cluster."""
    first = DataDir.open(str(tmp_path), "n-0")
    assert first.may_bootstrap
    first.open_journal()[0].close()
    first.close()
    DataDir.quarantine_corrupt_data(str(tmp_path), CorruptLog("why"))
    second = DataDir.open(str(tmp_path), "n-0")
    assert second.record.node_id != first.record.node_id
    assert not second.may_bootstrap
    second.close()


def test_marked_directory_is_rejected_and_its_lock_is_released(tmp_path: Path) -> None:
    first = DataDir.open(str(tmp_path), "n-0")
    first.mark_corrupt(CorruptLog("a table"))
    with pytest.raises(DirectoryInUse):
        DataDir.quarantine_corrupt_data(str(tmp_path), CorruptLog("while it is in use"))
    first.close()
    for _ in range(2):
        with pytest.raises(CorruptLog, match="a table"):
            DataDir.open(str(tmp_path), "n-0")
    DataDir.quarantine_corrupt_data(str(tmp_path), CorruptLog("a table"))
    DataDir.open(str(tmp_path), "n-0").close()
