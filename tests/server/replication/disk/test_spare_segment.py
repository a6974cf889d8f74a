"""The preallocated spare segment."""

import pytest

from kvnode.errors import DiskFull
from kvnode.server.replication.disk.spare_segment import (
    SEGMENT_BYTES_MAX,
    SEGMENT_BYTES_MIN,
    STEP_BYTES,
    SpareSegment,
)
from tests.support.disk import SimDisk


def test_size_follows_the_free_space_within_limits() -> None:
    for capacity, size in (
        (300 << 10, SEGMENT_BYTES_MIN),
        (16 << 20, 1 << 20),
        (1 << 30, SEGMENT_BYTES_MAX),
    ):
        disk = SimDisk(capacity=capacity)
        spare = SpareSegment(disk, "/d")
        while spare.step():
            pass
        assert spare.ready
        assert len(disk.inode(spare.path).data) == size
        assert not spare.step()


def test_each_piece_is_short_and_synced() -> None:
    disk = SimDisk(capacity=1 << 30)
    spare = SpareSegment(disk, "/d")
    for piece in range(1, 4):
        assert spare.step()
        assert len(disk.inode(spare.path).durable) == piece * STEP_BYTES


@pytest.mark.parametrize("pieces", [0, 3, 16])
def test_take_completes_an_unfinished_spare(pieces: int) -> None:
    disk = SimDisk(capacity=1 << 30)
    spare = SpareSegment(disk, "/d")
    for _ in range(pieces):
        spare.step()
    assert spare.take(100) == SEGMENT_BYTES_MAX
    inode = disk.inode(spare.path)
    assert inode.durable == inode.data == bytes(SEGMENT_BYTES_MAX)
    assert not spare.ready
    assert not spare.drop(), "it belongs to the caller now"


def test_too_small_spare_is_replaced() -> None:
    disk = SimDisk(capacity=1 << 30)
    spare = SpareSegment(disk, "/d")
    spare.step()
    assert spare.take(SEGMENT_BYTES_MAX + 1) == SEGMENT_BYTES_MAX + 4096


def test_spare_has_the_minimum_size_on_a_nearly_full_disk() -> None:
    """RC-70: the log keeps working for as long as possible."""
    disk = SimDisk(capacity=20_000)
    assert SpareSegment(disk, "/d").take(9000) == 12_288


def test_full_disk_fails_and_removes_the_partial_file() -> None:
    disk = SimDisk(capacity=20_000)
    with pytest.raises(DiskFull):
        SpareSegment(disk, "/d").take(30_000)
    with pytest.raises(DiskFull, match="too little for a spare"):
        SpareSegment(disk, "/d").step()
    assert disk.files() == []
    disk.capacity = 1 << 30
    spare = SpareSegment(disk, "/d")
    spare.step()
    disk.capacity = 2 << 20
    spare.step()
    with pytest.raises(DiskFull):
        spare.step()
    assert disk.files() == []
    assert not spare.ready


def test_leftovers_are_removed() -> None:
    disk = SimDisk(capacity=1 << 30)
    SpareSegment(disk, "/d").step()
    assert disk.files()
    SpareSegment(disk, "/d")
    assert not disk.files()
