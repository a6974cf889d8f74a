"""A received snapshot file is atomic, durable and verified."""

import contextlib
import random
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.errors import CorruptLog, DiskFull, InvariantBroken
from kvnode.server.core.raft.types import (
    Index,
    LogId,
    Member,
    Membership,
    NodeId,
    SnapshotMeta,
    Term,
)
from kvnode.server.replication.disk.files import OsFileSystem
from kvnode.server.replication.disk.snapshots import FileSnapshotStore
from kvnode.server.replication.ports import SnapshotStore
from tests.support.disk import SimCrash, SimDisk

PATH = "/d/snapshots/received.snapshot"


def meta(index: int = 9) -> SnapshotMeta:
    node = NodeId("a")
    membership = Membership(frozenset({node}), frozenset(), (Member(node, "n-0", "h:1"),))
    return SnapshotMeta(LogId(Index(index), Term(2)), membership)


def fresh() -> tuple[SimDisk, FileSnapshotStore]:
    disk = SimDisk()
    return disk, FileSnapshotStore(disk, "/d/snapshots")


def receive(store: FileSnapshotStore, chunks: list[bytes], index: int = 9) -> None:
    writer = store.begin(meta(index))
    for chunk in chunks:
        writer.write(chunk)
    writer.commit()


@given(st.lists(st.binary(min_size=1, max_size=200), max_size=8))
def test_a_committed_snapshot_is_read_back_after_a_crash(chunks: list[bytes]) -> None:
    disk, store = fresh()
    _: SnapshotStore = store
    receive(store, chunks)
    disk.crash()
    store = FileSnapshotStore(disk, "/d/snapshots")
    found = store.complete()
    assert found is not None
    assert found[0] == meta()
    assert list(store.read(found[1])) == chunks


def test_no_snapshot_exists_initially_or_after_discard() -> None:
    disk, store = fresh()
    assert store.complete() is None
    receive(store, [b"x"])
    store.discard()
    store.discard()
    disk.crash()
    assert FileSnapshotStore(disk, "/d/snapshots").complete() is None


def test_only_the_newest_committed_snapshot_is_returned() -> None:
    disk, store = fresh()
    receive(store, [b"old"], 1)
    first = store.begin(meta(2))
    first.write(b"half")
    second = store.begin(meta(3))  # replaces the unfinished one
    with pytest.raises(InvariantBroken):
        first.write(b"more")
    second.write(b"half")
    found = store.complete()
    assert found is not None
    assert found[0] == meta(1)
    second.abort()
    second.abort()
    assert disk.files() == [PATH]
    receive(store, [b"new"], 4)
    second.abort()
    found = store.complete()
    assert found is not None
    assert (found[0], list(store.read(found[1]))) == (meta(4), [b"new"])


def test_crash_at_any_step_leaves_a_complete_snapshot() -> None:
    """It is the old snapshot or the new one, never a partial file (RC-9, RC-37)."""
    for at in range(1, 20):
        for seed in range(4):
            disk, store = fresh()
            disk.rng = random.Random(seed)
            receive(store, [b"old" * 500], 1)
            disk.operations = 0
            disk.crash_at = at
            done = False
            with contextlib.suppress(SimCrash):
                receive(store, [b"new" * 400, b"end" * 300], 2)
                done = True
            disk.crash()
            store = FileSnapshotStore(disk, "/d/snapshots")
            found = store.complete()
            assert found is not None
            content = b"".join(store.read(found[1]))
            new = (meta(2), b"new" * 400 + b"end" * 300)
            assert (found[0], content) in ([new] if done else [(meta(1), b"old" * 500), new])


def test_snapshot_returned_by_complete_is_durable() -> None:
    """This also holds if the previous process died between the rename and the directory sync."""
    for seed in range(20):
        disk, store = fresh()
        disk.rng = random.Random(seed)
        disk.operations = 0
        disk.crash_at = 9  # the sync of the directory
        with contextlib.suppress(SimCrash):
            receive(store, [b"x"])
        disk.kill()
        found = FileSnapshotStore(disk, "/d/snapshots").complete()
        assert found is not None
        disk.crash()
        assert FileSnapshotStore(disk, "/d/snapshots").complete() == found


@given(st.randoms(use_true_random=False))
def test_any_corruption_is_detected(rng: random.Random) -> None:
    """RC-36, RC-71, RC-73: this includes missing, duplicated and reordered chunks."""
    disk, store = fresh()
    receive(store, [rng.randbytes(100), rng.randbytes(100), b"x" * 100])
    good = bytes(disk.inode(PATH).durable)
    start = len(good) - 56 - 3 * 108
    parts = [good[start + i * 108 : start + i * 108 + 108] for i in range(3)]
    kind = rng.choice(["flip", "cut", "more", "swap", "drop", "double"])
    if kind == "flip":
        bad = bytearray(good)
        bit = rng.randrange(len(bad) * 8)
        bad[bit // 8] ^= 1 << bit % 8
    elif kind == "cut":
        bad = bytearray(good[: rng.randrange(len(good))])
    elif kind == "more":
        bad = bytearray(good + b"\0")
    else:
        order = {"swap": [1, 0, 2], "drop": [0, 2], "double": [0, 0, 1, 2]}[kind]
        bad = bytearray(good[:start] + b"".join(parts[i] for i in order) + good[start + 324 :])
    disk.overwrite(PATH, bytes(bad))
    with pytest.raises(CorruptLog, match=PATH):
        store.complete()
    with pytest.raises(CorruptLog, match=PATH):
        list(store.read(PATH))


def test_full_disk_leaves_the_previous_snapshot_intact() -> None:
    disk, store = fresh()
    receive(store, [b"old"], 1)
    writer = store.begin(meta(2))
    disk.capacity = disk.used_bytes() + 50
    with pytest.raises(DiskFull):
        writer.write(bytes(100))
    writer.abort()
    found = store.complete()
    assert found is not None
    assert found[0] == meta(1)


def test_round_trip_on_the_real_file_system(tmp_path: Path) -> None:
    store = FileSnapshotStore(OsFileSystem(), f"{tmp_path}/snapshots")
    chunks = [bytes([i]) * 70_000 for i in range(20)]
    receive(store, chunks)
    found = FileSnapshotStore(OsFileSystem(), f"{tmp_path}/snapshots").complete()
    assert found is not None
    assert list(store.read(found[1])) == chunks


def test_empty_chunk_does_not_end_the_snapshot() -> None:
    """On disk, a length of 0 announces the trailer."""
    _, store = fresh()
    receive(store, [b"a", b"", b"b"])
    assert list(store.read(store.complete()[1])) == [b"a", b"b"]


def test_corrupt_chunk_length_is_rejected_before_it_is_read() -> None:
    disk, store = fresh()
    receive(store, [b"first chunk"])
    length_at = disk.contents()[PATH].index(b"first chunk") - 8
    disk.flip_in_place(PATH, 8 * (length_at + 3) + 6)
    with pytest.raises(CorruptLog, match="impossible length"):
        list(store.read(store.complete()[1]))
