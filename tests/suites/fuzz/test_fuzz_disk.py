"""Fuzzing of the files on disk: log, log base, hard state, identity and snapshots.

Reading must return the written data, or raise ``CorruptLog`` (``ForeignDirectory`` for another format
or node name). It must never raise another exception, invent an entry or allow a second vote.
"""

import json
import random
from functools import cache
from itertools import pairwise
from struct import pack_into
from zlib import crc32

import pytest

from kvnode.errors import CorruptLog, ForeignDirectory
from kvnode.server.core.raft.types import (
    ZERO,
    Entry,
    EntryKind,
    HardState,
    Index,
    LogId,
    Member,
    Membership,
    NodeId,
    SnapshotMeta,
    Term,
)
from kvnode.server.replication.disk.base_file import BaseRecord, decode_base, encode_base
from kvnode.server.replication.disk.files import SECTOR
from kvnode.server.replication.disk.hard_state import HARD_STATE_NAME, HardStateFile
from kvnode.server.replication.disk.identity import IDENTITY_NAME, open_identity
from kvnode.server.replication.disk.log_format import LogEnd, encode_frame, encode_seal
from kvnode.server.replication.disk.raft_log import SegmentedLog
from kvnode.server.replication.disk.snapshots import FileSnapshotStore
from kvnode.server.replication.ports import LogBase
from tests.suites.fuzz.harness import INTERESTING, fuzz, in_every_tier, mutate, value
from tests.support.disk import SimDisk

MEMBERSHIP = Membership(
    voters=frozenset({NodeId("a"), NodeId("b")}),
    learners=frozenset({NodeId("c")}),
    members=tuple(Member(NodeId(n), f"n-{n}", f"{n}:8300") for n in "abc"),
    removed=(NodeId("old"),),
)


def disk_with(contents: dict[str, bytes]) -> SimDisk:
    disk = SimDisk()
    for path, data in contents.items():
        disk.overwrite(path, data)
    return disk


def names(error: Exception, path: str) -> None:
    """Assert that the error names the affected file."""
    assert path in str(error), error


def entry(index: int, term: int, size: int) -> Entry:
    data = random.Random(f"{index}/{term}").randbytes(size) if index % 5 else bytes(size)
    return Entry(Index(index), Term(term), EntryKind.COMMAND, data)


# -- the log --------------------------------------------------------------------------------------


@cache
def log_image() -> tuple[dict[str, bytes], tuple[tuple[Entry, ...], ...]]:
    """Return a multi-segment log with a compacted head and a replaced tail, and its entries per frame."""
    files = SimDisk()
    SegmentedLog.create(files, "/d", LogBase(ZERO, Membership()))
    log, _ = SegmentedLog.open(files, "/d")
    written = [entry(i, 1 + i // 20, 200 + 900 * (i % 3)) for i in range(1, 61)]
    history = []
    for start in range(0, 60, 4):
        log.append(written[start : start + 4])
        history.append(tuple(written[30 : start + 4]))
    replaced = [entry(i, 7, 50) for i in range(55, 63)]
    log.append(replaced)
    log.compact(LogBase(written[29].id, MEMBERSHIP))
    log.close()
    history.append((*written[30:54], *replaced))
    return files.contents(), tuple(history)


def log_case(rng: random.Random) -> None:
    image, history = log_image()
    files = disk_with(image)
    path = rng.choice(sorted(image))
    others = [data[:4096] for data in image.values()]
    files.overwrite(path, mutate(rng, image[path], others))
    if rng.random() < 0.1:
        files.unlink(rng.choice(sorted(image)))
    try:
        log, entries = SegmentedLog.open(files, "/d")
    except CorruptLog as error:
        names(error, "/d")
        return
    # Zeroed frames at the end of the log look like torn writes, so an earlier state is acceptable.
    # Other corruption is not; ``disk/test_log_format.py`` covers bit flips and truncation.
    assert tuple(entries) in history, "the log never had these entries"
    log.append([entry(log.last_index + 1, 9, 30)])
    log.close()
    assert SegmentedLog.open(files, "/d")[1][:-1] == entries


def forged_log_case(rng: random.Random) -> None:
    """Forge frames with valid checksums and invalid content, as a bug or newer version might write."""
    image, _ = log_image()
    files = disk_with(image)
    path = rng.choice([p for p in sorted(image) if p.endswith(".seg")])
    data = files.inode(path).data
    seed = int.from_bytes(data[SECTOR - 4 : SECTOR], "little")
    first = rng.choice((31, 55, 63, rng.choice(INTERESTING)))
    if rng.random() < 0.3:
        frame = bytearray(encode_seal(seed, SECTOR, first % 2**64))
    else:
        frame = bytearray(encode_frame(seed, SECTOR, [entry(31, 2, 40), entry(32, 2, 9)]))
    body = bytearray(mutate(rng, bytes(frame[32:]))) if rng.random() < 0.6 else frame[32:]
    pack_into("<HBBIIQII", frame, 4, 0x4B76, rng.choice((1, 1, 2, 3)), rng.choice((0, 0, 1, 2)),
              rng.choice((len(body), max(0, len(body) - 24), rng.choice(INTERESTING) % 2**32)),
              rng.choice((0, 1, 2, rng.choice(INTERESTING) % 2**32)),
              first % 2**64, crc32(body), 0)  # fmt: skip
    pack_into("<I", frame, 0, crc32(frame[4:32], seed ^ SECTOR))
    data[SECTOR : SECTOR + 32 + len(body)] = frame[:32] + body
    try:
        _, entries = SegmentedLog.open(files, "/d")
    except CorruptLog:
        return
    base = 30
    assert [e.index for e in entries] == list(range(base + 1, base + 1 + len(entries)))
    assert all(a.term <= b.term for a, b in pairwise(entries))


# -- the small files --------------------------------------------------------------------------------


def base_case(rng: random.Random) -> None:
    record = BaseRecord(LogBase(LogId(Index(5), Term(2)), MEMBERSHIP), 3)
    data = bytearray(mutate(rng, encode_base(record)))
    forged = rng.random() < 0.4 and len(data) >= 44
    if forged:
        if rng.random() < 0.5:
            data[44:] = json.dumps(value(rng, 4)).encode()
        elif rng.random() < 0.05:
            data[44:] = b"[" * 100_000
        pack_into("<I", data, 40, len(data) - 44)
        data[12:16] = bytes(4)
        pack_into("<I", data, 12, crc32(data))
    try:
        found = decode_base(bytes(data), "/d/base")
    except CorruptLog as error:
        names(error, "/d/base")
        return
    assert forged or found == record


def hard_state_case(rng: random.Random) -> None:
    files = SimDisk()
    HardStateFile.create(files, "/d")
    hard_state = HardStateFile.open(files, "/d")
    states = [HardState(Term(0), None)]
    for term in range(1, rng.randrange(2, 5)):
        states.append(HardState(Term(term), NodeId("a" * rng.choice((1, 36, 255)))))
        hard_state.save(states[-1], LogEnd(term, rng.choice((0, 512, 2**64 - 1))))
    path = f"/d/{HARD_STATE_NAME}"
    files.overwrite(path, mutate(rng, bytes(files.inode(path).data)))
    try:
        found = HardStateFile.open(files, "/d")
    except CorruptLog as error:
        names(error, path)
        return
    assert found.state == states[-1], "neither copy holds an older state"
    assert found.log_end == hard_state.log_end


def identity_case(rng: random.Random) -> None:
    files = SimDisk()
    first = open_identity(files, "/d", "n-0", lambda: "id-1").identity
    path = f"/d/{IDENTITY_NAME}"
    data = bytes(files.inode(path).data)
    dice = rng.random()
    forged = dice < 0.4
    if forged:
        document = json.loads(data)
        content = document["identity"]
        for _ in range(rng.choice((1, 1, 3))):
            if rng.random() < 0.3:
                content.pop(rng.choice(sorted(content)), None)
            else:
                content[rng.choice([*sorted(content), "new"])] = value(rng)
            if not content:
                break
        if rng.random() < 0.1:
            content = value(rng)
        canonical = json.dumps(content, sort_keys=True, separators=(",", ":"))
        data = json.dumps({"identity": content, "crc32": crc32(canonical.encode())}).encode()
    elif dice < 0.42:
        data = rng.choice((b"[", b'{"a":', b'[{"identity":')) * rng.choice((50, 5_000, 100_000))
    else:
        data = mutate(rng, data)
    files.overwrite(path, data)
    try:
        found = open_identity(files, "/d", "n-0", lambda: "id-2").identity
    except (CorruptLog, ForeignDirectory) as error:
        names(error, "/d")
        return
    if not forged:  # Each open prepends a new run.
        assert found.record.runs[1:] == first.record.runs
        began = first.record._replace(boot=first.record.boot + 1, runs=found.record.runs)
        assert found.record == began
    assert isinstance(found.record.boot, int)
    assert isinstance(found.record.node_id, str)


# -- received snapshots -------------------------------------------------------------------------------

META = SnapshotMeta(LogId(Index(9), Term(3)), MEMBERSHIP)
CHUNKS = [b"first" * 40, b"\0" * 300, b"last"]


@cache
def snapshot_image() -> bytes:
    files = SimDisk()
    writer = FileSnapshotStore(files, "/d").begin(META)
    for chunk in CHUNKS:
        writer.write(chunk)
    writer.commit()
    return bytes(files.inode("/d/received.snapshot").data)


def snapshot_case(rng: random.Random) -> None:
    data = bytearray(mutate(rng, snapshot_image(), [snapshot_image()]))
    forged = rng.random() < 0.3
    if forged:
        if rng.random() < 0.05:
            meta = b"[" * 100_000
        else:
            content = {
                "format": 1,
                "index": 9,
                "term": 3,
                "membership": MEMBERSHIP.encode().decode(),
            }
            content[rng.choice(sorted(content))] = value(rng)
            meta = json.dumps(content if rng.random() < 0.9 else value(rng)).encode()
        rest = snapshot_image()[16 + int.from_bytes(snapshot_image()[8:12], "little") :]
        head = len(meta).to_bytes(4, "little") + crc32(meta).to_bytes(4, "little")
        data = bytearray(b"kvnodsnp" + head + meta + rest)
    files = disk_with({"/d/received.snapshot": bytes(data)})
    store = FileSnapshotStore(files, "/d")
    try:
        found = store.complete()
        chunks = list(store.read("/d/received.snapshot"))
    except CorruptLog as error:
        names(error, "/d/received.snapshot")
        return
    assert found is not None
    meta_found = found[0]
    assert forged or meta_found == META
    assert type(meta_found.last.index) is int
    assert type(meta_found.last.term) is int
    assert chunks == CHUNKS


TARGETS = [log_case, forged_log_case, base_case, hard_state_case, identity_case, snapshot_case]


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("case", TARGETS)
@in_every_tier
def test_fuzzed_file_is_rejected_or_intact(case, cases: int) -> None:
    fuzz(case, cases)
