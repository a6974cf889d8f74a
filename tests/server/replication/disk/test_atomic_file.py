"""Small files are replaced atomically, also across a crash or on a full disk."""

import pytest

from kvnode.errors import CorruptLog, DiskFull
from kvnode.server.replication.disk.atomic_file import read_bounded, write_atomically
from tests.support.disk import SimDisk


def test_a_whole_file_is_the_old_or_the_new_one_after_a_crash_anywhere() -> None:
    """RC-9."""
    for at in range(1, 8):
        for seed in range(20):
            disk = SimDisk(seed=seed)
            write_atomically(disk, "/d", "f", b"old" * 1000)
            disk.operations = 0
            disk.crash_at = at
            acknowledged = False
            try:
                write_atomically(disk, "/d", "f", b"new!" * 700)
                acknowledged = True
            except BaseException as error:  # noqa: BLE001
                assert type(error).__name__ == "SimCrash"  # noqa: PT017
            disk.crash()
            found = read_bounded(disk, "/d/f", 10_000)
            assert found == b"new!" * 700 or (found == b"old" * 1000 and not acknowledged)


def test_full_disk_leaves_the_old_file_and_no_temporary_file() -> None:
    disk = SimDisk()
    write_atomically(disk, "/d", "f", b"old")
    disk.capacity = disk.used_bytes()
    with pytest.raises(DiskFull):
        write_atomically(disk, "/d", "f", b"new and longer")
    assert disk.files() == ["/d/f"]
    assert read_bounded(disk, "/d/f", 100) == b"old"


def test_file_above_its_size_limit_is_corrupt() -> None:
    disk = SimDisk()
    write_atomically(disk, "/d", "f", bytes(101))
    with pytest.raises(CorruptLog, match="/d/f: longer than the limit of 100 bytes"):
        read_bounded(disk, "/d/f", 100)
