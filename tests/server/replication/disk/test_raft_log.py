"""The write-ahead log and its base file."""

import contextlib
import random
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvnode.errors import CorruptLog, DiskFailed, DiskFull, InvariantBroken
from kvnode.server.core.raft.types import (
    ZERO,
    Entry,
    EntryKind,
    Index,
    LogId,
    Membership,
    NodeId,
    Term,
)
from kvnode.server.replication.disk.base_file import BaseRecord, decode_base, encode_base
from kvnode.server.replication.disk.files import SECTOR
from kvnode.server.replication.disk.log_format import ENTRY_BYTES_MAX
from kvnode.server.replication.disk.raft_log import SegmentedLog
from kvnode.server.replication.disk.spare_segment import SEGMENT_BYTES_MIN, STEP_BYTES
from kvnode.server.replication.ports import LogBase
from tests.support.disk import SimDisk

NOTHING = LogBase(ZERO, Membership())


def entry(index: int, term: int = 1, data: bytes | int = b"v") -> Entry:
    if isinstance(data, int):
        data = random.Random(index * 1000 + term).randbytes(data)
    return Entry(Index(index), Term(term), EntryKind.COMMAND, data)


def base(index: int, term: int = 1) -> LogBase:
    return LogBase(LogId(Index(index), Term(term)), Membership(voters=frozenset({NodeId("n")})))


def fresh(capacity: int = 1 << 20, start: LogBase = NOTHING) -> tuple[SimDisk, SegmentedLog]:
    disk = SimDisk(capacity=capacity)
    SegmentedLog.create(disk, "/d", start)
    return disk, SegmentedLog.open(disk, "/d")[0]


def read(disk: SimDisk) -> tuple[LogBase, list[Entry]]:
    log, entries = SegmentedLog.open(disk, "/d")
    log.close()
    return log.base, entries


def segments(disk: SimDisk) -> list[str]:
    return [path for path in disk.files() if path.endswith(".seg")]


def filled(count: int = 30, size: int = 9000) -> tuple[SimDisk, SegmentedLog, list[Entry]]:
    """A log over several segments."""
    disk, log = fresh()
    entries = [entry(i, 1, size) for i in range(1, count + 1)]
    for one in entries:
        log.append([one])
    assert len(segments(disk)) > 2
    return disk, log, entries


# ---------------------------------------------------------------- reading back


@st.composite
def changes(draw: st.DrawFn) -> list[tuple[str, int, int, int]]:
    kinds = st.sampled_from(["append", "append", "append", "cut", "compact", "reset", "open"])
    sizes = st.sampled_from([0, 1, 100, 5000, 30000])
    step = st.tuples(kinds, st.integers(1, 4), sizes, st.integers(0, 10**6))
    return draw(st.lists(step, max_size=25))


@given(changes())
def test_log_behaves_like_a_list(steps: list[tuple[str, int, int, int]]) -> None:
    disk, log = fresh(capacity=4 << 20)
    start, entries = NOTHING, list[Entry]()
    term = 1
    for kind, count, size, pick in steps:
        last = start.last.index + len(entries)
        if kind in ("append", "cut"):
            first = last + 1
            if kind == "cut" and entries:
                first = entries[pick % len(entries)].index
                term += 1
            new = [entry(first + k, term, size) for k in range(count)]
            log.append(new)
            entries = [*entries[: first - start.last.index - 1], *new]
        elif kind == "compact" and entries:
            at = pick % len(entries)
            start, entries = base(entries[at].index, entries[at].term), entries[at + 1 :]
            log.compact(start)
        elif kind == "reset":
            start, entries = base(last + pick % 9, term), []
            log.reset(start)
        elif kind == "open":
            log.close()
            disk.crash()
            log, found = SegmentedLog.open(disk, "/d")
            assert found == entries
        assert log.last_index == start.last.index + len(entries)
    log.close()
    disk.crash()
    assert read(disk) == (start, entries)


def test_an_append_is_one_write_and_one_sync() -> None:
    """Group commit depends on this."""
    disk, log = fresh()
    operations, syncs = disk.operations, sum(disk.syncs.values())
    log.append([entry(i) for i in range(1, 101)])
    assert disk.operations - operations == 2
    assert sum(disk.syncs.values()) - syncs == log.syncs == 1


@pytest.mark.parametrize(("size", "is_primed"), [(3000, True), (100_000, False)])
def test_zeros_are_written_ahead_of_short_frames_only(
    monkeypatch: pytest.MonkeyPatch, size: int, is_primed: bool
) -> None:
    disk, log = fresh(1 << 30)
    for index in range(1, 20):
        log.append([entry(index, 1, size)])
    ranges: list[tuple[int, int]] = []
    monkeypatch.setattr(log._file, "prime", lambda *span: ranges.append(span))
    for index in range(20, 120):
        log.append([entry(index, 1, size)])
    assert len(ranges) == is_primed
    assert all(start < log.end.offset < stop for start, stop in ranges)
    assert len(read(disk)[1]) == 119


def test_a_new_segment_is_synced_and_named_before_the_old_one_is_sealed() -> None:
    disk, log, entries = filled()
    disk.crash()
    assert read(disk) == (NOTHING, entries)
    log.close()


def test_spare_segment_makes_a_roll_cheap() -> None:
    disk, log = fresh()
    log.append([entry(1, 1, SEGMENT_BYTES_MIN // 2)])
    assert not log.prepare()
    assert not log.wants_spare
    before = disk.syncs["spare.tmp"]
    log.append([entry(2, 1, SEGMENT_BYTES_MIN // 2)])
    assert disk.syncs["spare.tmp"] - before == 1, "only the header; the file is already zeroed"
    assert len(segments(disk)) == 2


def test_spare_segment_is_written_in_pieces_and_can_be_used_when_incomplete() -> None:
    """A save that arrives meanwhile waits for only one short piece."""
    disk, log = fresh(capacity=128 << 20)
    assert len(disk.inode(segments(disk)[0]).data) == 8 << 20
    for piece in range(1, 4):
        assert log.prepare()
        assert len(disk.inode("/d/spare.tmp").data) == piece * STEP_BYTES
    log.append([entry(1, 1, 5 << 20)])
    log.append([entry(2, 1, 5 << 20)])
    assert len(segments(disk)) == 2
    assert not disk.exists("/d/spare.tmp")
    pieces = 1
    while log.prepare():
        pieces += 1
    assert 5 < pieces < 9
    assert [e.index for e in read(disk)[1]] == [1, 2]


def test_an_entry_larger_than_a_segment_gets_a_segment_of_its_size() -> None:
    disk, log = fresh(capacity=8 << 20)
    entries = [entry(1), entry(2, 1, 2 << 20), entry(3)]
    log.append(entries)
    assert read(disk) == (NOTHING, entries)


def test_large_append_is_split_into_separately_synced_frames() -> None:
    """Only the last frame may be torn."""
    disk, log = fresh(capacity=64 << 20)
    entries = [entry(i, 1, 3 << 20) for i in range(1, 5)]
    log.append(entries)
    assert read(disk) == (NOTHING, entries)


def test_compaction_removes_whole_segments_and_keeps_the_rest() -> None:
    disk, log, entries = filled()
    count = len(segments(disk))
    log.compact(base(20))
    assert len(segments(disk)) < count
    assert read(disk) == (base(20), entries[20:])
    log.compact(base(30))
    assert len(segments(disk)) == 1
    assert read(disk) == (base(30), [])


def test_segment_with_truncated_entries_above_the_base_is_kept() -> None:
    disk, log, _ = filled()
    new = [entry(5, 2, 9000)]
    log.append(new)
    log.compact(base(5, 2))
    assert read(disk) == (base(5, 2), [])
    log.append([entry(6, 2)])
    assert read(disk) == (base(5, 2), [entry(6, 2)])


def test_reset_invalidates_older_segments_even_if_their_removal_is_lost() -> None:
    """RC-37: replacing the base file is the atomic step."""
    disk, log, _ = filled()
    old = {path: bytes(disk.inode(path).durable) for path in segments(disk)}
    log.reset(base(40, 3))
    log.append([entry(41, 3)])
    for path, data in old.items():
        disk.create(path)
        disk.overwrite(path, data)
    assert read(disk) == (base(40, 3), [entry(41, 3)])
    assert not set(old) & set(disk.files())


# ---------------------------------------------------------------- errors


@pytest.mark.parametrize(
    "bad",
    [
        [entry(12)],
        [entry(5)],
        [entry(11), entry(13)],
        [Entry(Index(11), Term(1), EntryKind.COMMAND, bytes(ENTRY_BYTES_MAX + 1))],
    ],
)
def test_invalid_entries_are_rejected_before_anything_is_written(bad: list[Entry]) -> None:
    disk, log = fresh(start=base(5))
    log.append([entry(i) for i in range(6, 11)])
    operations = disk.operations
    with pytest.raises(InvariantBroken):
        log.append(bad)
    assert disk.operations == operations


def test_the_base_cannot_pass_the_log() -> None:
    _, log = fresh()
    log.append([entry(1)])
    with pytest.raises(InvariantBroken):
        log.compact(base(2))


@pytest.mark.parametrize("victim", [0, 1, -1])
def test_missing_segment_is_detected_at_any_position(victim: int) -> None:
    disk, _, _ = filled()
    disk.unlink(segments(disk)[victim])
    with pytest.raises(CorruptLog, match="missing"):
        read(disk)


def test_segments_with_exchanged_names_are_corrupt() -> None:
    disk, _, _ = filled()
    first, second, *_ = sorted(segments(disk))
    contents = disk.contents()
    disk.overwrite(first, contents[second])
    disk.overwrite(second, contents[first])
    with pytest.raises(CorruptLog, match="holds segment"):
        read(disk)


def test_segment_with_a_mangled_name_is_not_skipped() -> None:
    disk, _, _ = filled()
    disk.rename(max(segments(disk)), "/d/copy.seg")
    with pytest.raises(CorruptLog, match="not a valid segment name"):
        read(disk)


@pytest.mark.parametrize(
    ("foreign", "problem"),
    [(base(9), "ends at 3, before its base"), (base(2, term=2), "follows one of term 2")],
)
def test_base_of_another_log_is_corrupt(foreign: LogBase, problem: str) -> None:
    disk, log = fresh()
    log.append([entry(1), entry(2), entry(3)])
    own = decode_base(disk.contents()["/d/base"], "/d/base")
    disk.overwrite("/d/base", encode_base(own._replace(base=foreign)))
    with pytest.raises(CorruptLog, match=problem):
        read(disk)


def test_all_segments_missing_is_not_an_empty_log() -> None:
    """RC-50."""
    disk, log, _ = filled()
    log.compact(base(30))
    disk.unlink(segments(disk)[0])
    with pytest.raises(CorruptLog, match="missing"):
        read(disk)


def test_missing_or_corrupt_base_is_an_error() -> None:
    disk, log = fresh()
    log.append([entry(1)])
    good = bytes(disk.inode("/d/base").durable)
    for bad in (b"", good[:20], good[:-1], good + b"x", bytes(len(good))):
        disk.overwrite("/d/base", bad)
        with pytest.raises(CorruptLog, match="/d/base: "):
            read(disk)
    disk.unlink("/d/base")
    with pytest.raises(CorruptLog, match="/d/base: missing"):
        read(disk)


def test_every_bit_of_the_base_is_checked() -> None:
    record = BaseRecord(base(7, 3), 12)
    good = encode_base(record)
    assert decode_base(good, "f") == record
    for bit in range(len(good) * 8):
        bad = bytearray(good)
        bad[bit // 8] ^= 1 << bit % 8
        with pytest.raises(CorruptLog):
            decode_base(bytes(bad), "f")


@pytest.mark.parametrize("size", [0, 100, 512, 4096, SEGMENT_BYTES_MIN - 1])
def test_a_segment_shorter_than_its_header_says_is_corrupt(size: int) -> None:
    """RC-73: this includes an empty file."""
    disk, _, _ = filled()
    for path in segments(disk):
        good = bytes(disk.inode(path).durable)
        disk.overwrite(path, good[:size])
        with pytest.raises(CorruptLog, match=path):
            read(disk)
        disk.overwrite(path, good)


@given(st.randoms(use_true_random=False))
def test_random_corruption_never_changes_or_loses_an_entry(rng: random.Random) -> None:
    """RC-71: either exactly the synced entries are read back, or opening fails."""
    disk, log, entries = filled(20)
    log.compact(base(8))
    log.close()
    good = {path: bytes(disk.inode(path).durable) for path in disk.files()}
    for _ in range(8):
        path = rng.choice(sorted(good))
        data = bytearray(good[path])
        kind = rng.choice(["flip", "flip", "noise", "truncate"])
        used = len(data.rstrip(b"\0"))
        if kind == "flip":
            for _ in range(rng.choice([1, 1, 2, 8])):
                data[rng.randrange(used)] ^= 1 << rng.randrange(8)
        elif kind == "noise":
            at = rng.randrange(used)
            data[at : at + 64] = rng.randbytes(len(data[at : at + 64]))
        else:
            del data[rng.randrange(used) :]
        disk.overwrite(path, bytes(data))
        try:
            found = read(disk)
        except CorruptLog:
            pass
        else:
            assert found == (base(8), entries[8:])
        for name in set(disk.files()) - set(good):
            disk.unlink(name)
        for name, content in good.items():
            if not disk.exists(name):
                disk.create(name)
            disk.overwrite(name, content)


def test_a_zeroed_middle_frame_is_missing_data_not_the_end() -> None:
    disk, log = fresh()
    for i in range(1, 5):
        log.append([entry(i, 1, 2000)])
    path = segments(disk)[0]
    data = bytearray(disk.inode(path).durable)
    data[2600:4200] = bytes(1600)
    disk.overwrite(path, bytes(data))
    with pytest.raises(CorruptLog, match=r"\.seg: "):
        read(disk)


@pytest.mark.parametrize("position", [0, -2])
def test_an_unsealed_segment_with_a_used_successor_is_corrupt(position: int) -> None:
    """The seal was synced before the successor was used, so it must have been lost."""
    disk, _, _ = filled()
    path = segments(disk)[position]
    data = bytearray(disk.inode(path).durable)
    end = len(data.rstrip(b"\0"))
    data[end - 64 : end] = bytes(64)
    disk.overwrite(path, bytes(data))
    with pytest.raises(CorruptLog, match="not sealed"):
        read(disk)


# ---------------------------------------------------------------- small and full disks


@pytest.mark.parametrize("kib", [400, 700, 1024, 16 * 1024])
def test_a_log_starts_and_works_on_a_small_volume(kib: int) -> None:
    disk, log = fresh(capacity=kib << 10)
    assert disk.used_bytes() <= max(SEGMENT_BYTES_MIN, (kib << 10) // 16) + 4096
    for i in range(1, 400):
        log.append([entry(i, 1, 1000)])
        if i % 20 == 0:
            log.prepare()
            log.compact(base(i - 5))
    assert read(disk)[1][-1] == entry(399, 1, 1000)
    assert disk.used_bytes() < max(400 << 10, (kib << 10) // 4)


def test_too_small_volume_error_states_the_required_space() -> None:
    disk = SimDisk(capacity=200 << 10)
    with pytest.raises(DiskFull, match="200 KiB free; a new log needs at least 256 KiB"):
        SegmentedLog.create(disk, "/d", NOTHING)


def test_a_full_disk_keeps_what_was_acknowledged() -> None:
    """RC-70: the append that runs out of space fails, and all earlier ones survive."""
    disk, log = fresh(capacity=300 << 10)
    acknowledged = []
    with contextlib.suppress(DiskFailed):
        for i in range(1, 1000):
            log.append([entry(i, 1, 1000)])
            acknowledged.append(entry(i, 1, 1000))
    assert 100 < len(acknowledged) < 900
    disk.crash()
    base_found, found = read(disk)
    assert base_found == NOTHING
    assert found == acknowledged


def test_compaction_works_on_a_full_disk_at_the_cost_of_the_spare() -> None:
    """RC-70: compaction frees space, so it must not need any."""
    disk, log, entries = filled()
    log.prepare()
    disk.capacity = disk.used_bytes()
    log.compact(base(20))
    assert read(disk) == (base(20), entries[20:])


@pytest.mark.parametrize("is_reset", [False, True])
def test_compaction_waits_for_space_if_there_is_no_spare(is_reset: bool) -> None:
    disk, log, entries = filled()
    capacity, disk.capacity = disk.capacity, disk.used_bytes()
    log.compact(base(20))
    with pytest.raises(DiskFull):
        log.prepare()
    assert log.base == NOTHING
    disk.capacity = capacity
    if is_reset:
        log.reset(base(1000))
    log.prepare()
    assert read(disk) == ((base(1000), []) if is_reset else (base(20), entries[20:]))


def test_no_spare_is_made_on_a_nearly_full_disk() -> None:
    disk, log = fresh()
    disk.capacity = disk.used_bytes() + SEGMENT_BYTES_MIN
    with pytest.raises(DiskFull):
        log.prepare()
    log.append([entry(1)])
    assert read(disk)[1] == [entry(1)]


def test_short_read_of_a_segment_is_not_the_end_of_the_log() -> None:
    disk, log = fresh()
    log.append([entry(1)])
    file_type = type(disk.open(segments(disk)[0]))
    pread = file_type.pread
    with (
        mock.patch.object(
            file_type,
            "pread",
            lambda file, size, offset: pread(file, SECTOR if size > 8 * SECTOR else size, offset),
        ),
        pytest.raises(CorruptLog, match="could be read"),
    ):
        read(disk)
