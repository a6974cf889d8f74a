"""Recovery after random bit flips and truncations in every file of a real data directory.

A node with small limits is filled over HTTP and killed. Its directory then has a compacted log, a store
that lags behind the log, several tables and a write-ahead log. Recovery must either restore every
acknowledged write or fail with an error that locates the corruption.
"""

import asyncio
import random
import shutil
from collections import Counter, deque
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path

import pytest

from kvnode.errors import CorruptLog, ForeignDirectory, KvnodeError
from kvnode.server.config import Config
from kvnode.server.core.raft.types import (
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
from kvnode.server.replication.disk.data_dir import DataDir
from kvnode.server.replication.disk.files import OsFileSystem
from kvnode.server.replication.disk.hard_state import _newest
from kvnode.server.replication.disk.journal import JournalCore, Operation, Reset, Save
from kvnode.server.replication.disk.rocks import RocksEngineFactory
from kvnode.server.replication.disk.snapshots import FileSnapshotStore
from kvnode.server.replication.ports import LogBase
from kvnode.server.replication.replica.codec import decode
from kvnode.server.replication.replica.state.recovery import recover
from tests.support.ports import free_ports
from tests.support.processes import LONG_TIMEOUTS, Node, running
from tests.support.seeds import BASE_SEED
from tests.support.store.checks import check
from tests.support.store.reads import list_pairs

pytestmark = pytest.mark.integration

CASES = 200
KEYS = 900
SETTINGS = Config(write_buffer_bytes=64 * 1024)
FLAGS = ["--bootstrap-expect=1", "--log-entries-max=400", "--write-buffer-bytes=65536"]


def value_of(number: int) -> bytes:
    return random.Random(number).randbytes(250)


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory of a node that was killed after ``KEYS`` acknowledged writes."""
    root = tmp_path_factory.mktemp("node")

    async def fill() -> Path:
        module = ("tests.suites.corruption.small_volume_node",)
        node = Node(
            "kvnode-0", root / "kvnode-0", *free_ports(2), [*FLAGS, *LONG_TIMEOUTS], module=module
        )
        async with running([node]) as cluster:
            await cluster.leader()
            for iteration in range(0, KEYS, 30):
                await asyncio.gather(
                    *(put(cluster, node, n) for n in range(iteration, iteration + 30))
                )
            await cluster.until(lambda: node.events("log_compacted"), "the log is compacted")
            for number in range(KEYS, KEYS + 60):
                await put(cluster, node, number)
            await cluster.until(lambda: is_at_rest(node.data / "raft"), "the log is idle")
            node.kill()
            return node.data

    async def put(cluster, node, number: int) -> None:
        url = f"{node.url}/v1/kv/k{number}"
        async with cluster.session.put(url, data=value_of(number)) as response:
            assert await response.text() == "true"

    path = asyncio.run(fill())
    assert len(list((path / "raft").glob("*.seg"))) >= 1
    assert list((path / "state" / "1").glob("*.sst")), "the store was not flushed"
    return path


def is_at_rest(raft: Path) -> bool:
    """Return whether the hard state records the log as synced up to its last frame."""
    last = max(raft.glob("*.seg"))
    noted = _newest((raft / "hard_state").read_bytes())
    end = int(last.name.partition("-")[0]), len(last.read_bytes().rstrip(b"\0"))
    return noted is not None and noted.log_end == end


class DirectJournal:
    """A synchronous implementation of ``kvnode.server.replication.ports.Journal``."""

    def __init__(self, core: JournalCore) -> None:
        self.core = core

    def save(
        self, hard_state: HardState | None, entries: Sequence[Entry], done: Callable[..., None]
    ) -> None:
        self._run(Save(hard_state, entries), done)

    def reset(self, base: LogBase, done: Callable[..., None]) -> None:
        self._run(Reset(base), done)

    def compact(self, base: LogBase, done: Callable[..., None]) -> None:
        raise AssertionError("recovery must not compact the log")

    def pending(self) -> int:
        return 0

    def _run(self, operation: Operation, done: Callable[..., None]) -> None:
        self.core.run([operation])
        done(None)


def recovered_pairs(directory: Path) -> dict[bytes, bytes]:
    """Return the keys that a node would serve from this directory, or raise its startup error."""
    data_dir = DataDir.open(str(directory), "kvnode-0")
    core = engines = None
    try:
        core, found = data_dir.open_journal()
        engines = RocksEngineFactory(Path(data_dir.state_path), SETTINGS)
        snapshots = FileSnapshotStore(OsFileSystem(), data_dir.snapshots_path)
        recovery = recover(found, DirectJournal(core), engines, snapshots)
        store = recovery.store
        try:
            later = [e for e in recovery.entries if e.index > store.applied_index]
            # In a single-node cluster, every durable entry is committed.
            store.apply_batch(
                [(e.index, decode(e.data) if e.kind == EntryKind.COMMAND else None) for e in later]
            )
            pairs = {pair.key: pair.value for pair in list_pairs(store)}
            with closing(store.engine.scan(b"", None)) as rows:
                deque(rows, maxlen=0)  # Detect corruption in rows that no list reads.
            assert check(store) == []
            return pairs
        finally:
            store.engine.close()
    finally:
        if core is not None:
            core.close()
        data_dir.close()


EXPECTED = {b"k%d" % number: value_of(number) for number in range(KEYS + 60)}


def assert_error_names_file(error: KvnodeError, directory: Path) -> None:
    """Assert that the error names a file, or reports a mismatch between store and log."""
    text = str(error)
    assert str(directory) in text or "the store has applied" in text, text


def attack(source: Path, scratch: Path, damage: Callable[[Path], str]) -> tuple[str, str]:
    shutil.rmtree(scratch, ignore_errors=True)
    shutil.copytree(source, scratch)
    what = damage(scratch)
    try:
        pairs = recovered_pairs(scratch)
    except (CorruptLog, ForeignDirectory) as error:
        assert_error_names_file(error, scratch)
        return what, "refused"
    except KvnodeError as error:
        raise AssertionError(f"{what}: error does not allow healing: {error!r}") from error
    wrong = [key for key, value in EXPECTED.items() if pairs.get(key) != value]
    assert not wrong, f"{what}: {len(wrong)} acknowledged writes are lost or wrong, {wrong[:3]}"
    assert len(pairs) == len(EXPECTED), f"{what}: unexpected keys"
    return what, "whole"


def flip_or_cut(rng: random.Random, path: Path) -> str:
    data = bytearray(path.read_bytes())
    # A segment is mostly preallocated zeros, so aim half of the corruption at written data.
    used = len(data.rstrip(b"\0")) if rng.random() < 0.5 else len(data)
    at = rng.randrange(max(1, used))
    dice = rng.random()
    if dice < 0.3:
        del data[at:]
        what = f"cut to {at}"
    elif dice < 0.5:
        size = rng.choice((512, 4096, len(data)))
        at -= at % min(size, 4096)
        data[at : at + size] = bytes(len(data[at : at + size]))
        what = f"{size} bytes at {at} read as zeros"
    else:
        bit = rng.randrange(8)
        data[at] ^= 1 << bit
        what = f"bit {bit} of byte {at}"
    path.write_bytes(data)
    return f"{path.parent.name}/{path.name} of {len(data)}: {what}"


def test_intact_directory_recovers_every_write(original: Path, tmp_path: Path) -> None:
    """This is the control for the corruption tests."""
    assert attack(original, tmp_path / "scratch", lambda _: "nothing")[1] == "whole"


def test_corrupting_any_file_never_silently_loses_a_write(original: Path, tmp_path: Path) -> None:
    rng = random.Random(BASE_SEED)
    names = sorted(p.relative_to(original) for p in original.rglob("*") if p.is_file())
    names = [name for name in names if (original / name).stat().st_size]
    # Pick each kind of file equally often, regardless of the number of tables.
    kinds: dict[str, list[Path]] = {}
    for name in names:
        kinds.setdefault(name.suffix if name.suffix in (".sst", ".log") else name.name, []).append(
            name
        )
    outcomes: Counter[tuple[str, str]] = Counter()
    for _ in range(CASES):
        kind = rng.choice(sorted(kinds))
        name = rng.choice(kinds[kind])
        _, verdict = attack(
            original, tmp_path / "scratch", lambda d, name=name: flip_or_cut(rng, d / name)
        )
        outcomes[kind, verdict] += 1
    for (kind, verdict), count in sorted(outcomes.items()):
        print(f"{kind:40} {verdict:8} {count}")
    assert sum(n for (_, verdict), n in outcomes.items() if verdict == "refused") > CASES // 5


@pytest.mark.parametrize(
    "name", ["identity.json", "raft/base", "raft/hard_state", "raft", "state", "state/CURRENT",
             "state/1", "state/1/CURRENT", "state/1/MANIFEST-*", "raft/*.seg"],
)  # fmt: skip
def test_missing_file_is_detected(original: Path, tmp_path: Path, name: str) -> None:
    """A missing file must never be treated as a fresh start (RC-50, RC-73)."""

    def remove(directory: Path) -> str:
        for path in directory.glob(name):
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()
        return f"{name} is gone"

    assert attack(original, tmp_path / "scratch", remove)[1] == "refused"


def test_corrupt_snapshot_file_is_rejected(original: Path, tmp_path: Path) -> None:
    """A received snapshot that is not loaded yet is the node's only copy of that state (RC-37)."""
    rng = random.Random(5)

    def damage(directory: Path) -> str:
        store = FileSnapshotStore(OsFileSystem(), str(directory / "snapshots"))
        member = Member(NodeId("a"), "n", "h:1")
        meta = SnapshotMeta(
            LogId(Index(10**6), Term(9)), Membership(frozenset({NodeId("a")}), members=(member,))
        )
        writer = store.begin(meta)
        writer.write(rng.randbytes(5000))
        writer.commit()
        return flip_or_cut(rng, directory / "snapshots" / "received.snapshot")

    for _ in range(20):
        assert attack(original, tmp_path / "scratch", damage)[1] == "refused"
