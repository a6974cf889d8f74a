"""``kvnode operator recover`` on the data directories of released versions, also across crashes."""

import json
import os
import re
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any, Final

import pytest
from typer.testing import CliRunner, Result

from kvnode.cli.app import app
from kvnode.common.net.cluster_ids import is_successor, new_successor_id
from kvnode.errors import Compacted, RecoveryUnfinished
from kvnode.server.agent.failure.disaster_recovery import open_survivor
from kvnode.server.core.raft.types import Entry, EntryKind, Index
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.history import Position
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.commands.restore import RestoreFinish, RestorePiece, header_row
from kvnode.server.core.store.encoding.records import KV, encode_key
from kvnode.server.core.store.snapshot import encode_rows
from kvnode.server.core.store.store import Store
from kvnode.server.replication.disk.data_dir import DataDir
from kvnode.server.replication.disk.files import OsFileSystem
from kvnode.server.replication.disk.identity import read_identity
from kvnode.server.replication.disk.journal import Save, open_journal
from kvnode.server.replication.disk.rocks import RocksEngineFactory
from kvnode.server.replication.replica.codec import encode
from tests.support import released
from tests.support.engine_files import copy_open
from tests.support.processes import running
from tests.support.released_volumes import Record, nodes_on, unpack
from tests.support.store.restores import key_row, pieces

BUMP: Final = 10**12


class SmallVolume(OsFileSystem):
    """Keeps new log segments small, and calls ``step`` before each change of a name and each sync of one."""

    def __init__(self, step: Callable[[], None] = lambda: None) -> None:
        self.step = step

    def free_bytes(self, path: str) -> int:
        return 1 << 20

    def rename(self, source: str, target: str) -> None:
        self.step()
        super().rename(source, target)

    def sync_dir(self, path: str) -> None:
        self.step()
        super().sync_dir(path)


def volume(name: str, place: Path) -> Path:
    unpack(name, place)
    return place / "kvnode-0" / "data"


def recover(data: Path, fs: SmallVolume | None = None) -> None:
    with open_survivor(str(data), fs or SmallVolume()) as survivor:
        survivor.recover(BUMP)


def open_store(data: Path) -> closing[Store]:
    return closing(Store(RocksEngineFactory(data / "state").open_current()))


def outcome(data: Path) -> tuple[Any, ...]:
    """Return the store's counters and digest, and the log."""
    journal, log = open_journal(SmallVolume(), str(data / "raft"), fresh=False)
    journal.close()
    with open_store(data) as store:
        assert log.base.last.index == store.applied_index
        return store.meta, log.base.membership, log.entries


def append(data: Path, *commands: Command) -> None:
    """Add entries that the node has received but not applied."""
    journal, log = open_journal(SmallVolume(), str(data / "raft"), fresh=False)
    last = log.entries[-1]
    entries = [
        Entry(Index(index), last.term, EntryKind.COMMAND, encode(command))
        for index, command in enumerate(commands, last.index + 1)
    ]
    journal.run([Save(None, entries)])
    journal.close()


def command(data: Path, *flags: str, typed: str = "") -> Result:
    words = ["operator", "recover", "--data-dir", str(data), *flags]
    return CliRunner().invoke(app, words, input=typed)


def cluster_id(data: Path) -> str:
    identity = read_identity(OsFileSystem(), str(data))
    assert identity is not None
    return identity.record.cluster_id


def test_successor_is_recognized_across_recoveries_but_siblings_are_not() -> None:
    first, sibling = new_successor_id("old"), new_successor_id("old")
    assert is_successor(first, "old")
    assert is_successor(new_successor_id(first), "old")
    pairs = [("old", first), (first, sibling), ("old", "old"), ("older", "old"), (first, "")]
    assert not any(is_successor(*pair) for pair in pairs)


def test_every_index_that_clients_watch_jumps(tmp_path: Path) -> None:
    data = volume("0.2.0-three", tmp_path)
    recover(data)
    with open_store(data) as store:
        pair = store.get(b"app/greeting")
        assert pair is not None
        assert pair.modify_index < BUMP < store.key_index(pair)
        assert min(store.kv_index(), store.session_index()) > BUMP
        assert store.catalog().service_index("consul", checks=True) > BUMP
        assert store.sessions() == []
        with pytest.raises(Compacted):
            store.changes(Position(pair.modify_index, None))


def test_unapplied_entries_take_effect_including_a_restore(tmp_path: Path) -> None:
    data = volume("0.1.0-three", tmp_path)
    restore_id, raw = "11111111-1111-4111-8111-111111111111", KV + b"restored"
    piece = encode_rows([(raw, encode_key(raw, b"1", 0, 1, 1, 0, b"", None))])
    append(
        data, RestorePiece(restore_id, 0, piece), RestoreFinish(restore_id, 1), KvSet(b"last", b"2")
    )
    recover(data)
    with open_store(data) as store:
        assert store.count() == 2
        assert store.get(b"restored") is not None
        assert store.get(b"last") is not None


def test_survivors_are_compared_by_log_index_after_a_restore(tmp_path: Path) -> None:
    """A node that has not applied the restore has no index offset, although its log may be longer."""
    data = volume("0.2.0-three", tmp_path)
    append(data, RaiseLevel(2), *pieces([header_row(5 * BUMP), key_row(b"a", b"1")], 5))
    recover(data)
    with open_store(data) as store:
        log_index, data_index = store.applied_index, store.data_index
    assert data_index > log_index
    report = command(data, "--dry-run").output
    assert re.search(rf"Last entry: +term \d+, index {log_index}\n", report)
    assert f"Writes after index {data_index} are lost" in report


def test_unapplied_restore_needs_no_space_for_a_second_copy_of_the_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data, highest = volume("0.2.0-three", tmp_path), 5 * BUMP
    values = {b"%02d" % at: Random(at).randbytes(100_000) for at in range(16)}
    rows = [header_row(highest), *[key_row(key, value) for key, value in values.items()]]
    append(data, RaiseLevel(2), *pieces(rows, 5))
    images: list[Path] = []

    def switch(engines: RocksEngineFactory, real: Any = RocksEngineFactory.switch_to_next) -> None:
        real(engines)
        images.append(copy_open(data, tmp_path / "killed"))

    with monkeypatch.context() as patch:
        patch.setattr(RocksEngineFactory, "switch_to_next", switch)
        recover(data)
    (killed,) = images
    assert sum(path.stat().st_size for path in (killed / "state/2").iterdir()) < 400_000
    recover(killed)
    for directory in (data, killed):
        assert sorted(path.name for path in (directory / "state").iterdir()) == ["2", "CURRENT"]
        with open_store(directory) as store:
            assert {key: pair.value for key in values if (pair := store.get(key))} == values
            assert store.kv_index() > highest
    assert outcome(killed) == outcome(data)


@pytest.mark.gate
@pytest.mark.integration
def test_recovery_that_is_killed_at_any_step_ends_the_same(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    data = volume("0.2.0-three", tmp_path)
    append(data, KvSet(b"a", b"1"), KvSet(b"b", b"2"))
    old_id = cluster_id(data)
    images: list[Path] = []

    def take_image() -> None:
        images.append(copy_open(data, tmp_path / f"image-{len(images)}"))

    def apply_batch(store: Store, entries: Any, *stamps: Any, real: Any = Store.apply_batch) -> Any:
        take_image()
        return real(store, entries, *stamps)

    with monkeypatch.context() as patch:
        patch.setattr(Store, "apply_batch", apply_batch)
        recover(data, SmallVolume(take_image))
    expected = outcome(data)
    interrupted = 0
    for image in images:
        try:
            DataDir.open(str(image), "kvnode-0").close()
            is_finished = cluster_id(image) != old_id
        except RecoveryUnfinished:
            interrupted += 1
            is_finished = False
            if interrupted == 1:
                assert "was interrupted" in start_old_version(image)
        if not is_finished:
            recover(image)
        assert outcome(image) == expected, image.name
        assert cluster_id(image).count("+") == 1
    assert 5 < interrupted < len(images)


def start_old_version(data: Path) -> str:
    """Return the log of the previous release, which is expected to reject the directory."""
    flags = ["--node-name=kvnode-0", "--bind=127.0.0.1", "--http-port=0", "--peer-port=0"]
    ended = subprocess.run(
        [sys.executable, "-m", "kvnode", "agent", f"--data-dir={data}", *flags],
        env=os.environ | released.environment(),
        cwd=data, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip
    assert ended.returncode == 1
    return ended.stderr


@pytest.mark.ci_cases(1)
@pytest.mark.integration
@pytest.mark.parametrize(
    ("name", "version"),
    [
        ("0.1.0-power-cut", ""),
        ("0.2.0-power-cut", ""),
        (f"{released.PREVIOUS}-power-cut", released.PREVIOUS),
    ],
)
async def test_recovered_directory_of_a_release_is_served(
    name: str, version: str, tmp_path: Path
) -> None:
    """The directory keeps its feature level, so the previous release can still serve its own."""
    environment = released.environment(version) if version else {}
    record = Record.load(name)
    recover(volume(name, tmp_path))
    before = next(each.body for each in record.exchanges if each.target == "/v1/kv/?recurse")
    async with running(nodes_on(tmp_path, record, environment)) as cluster:
        node = await cluster.leader()
        async with cluster.session.get(f"{node.url}/v1/kv/?recurse") as response:
            after = await response.json()
            assert int(response.headers["X-Consul-Index"]) > BUMP
    locked = {pair["Key"] for pair in before if pair.get("Session")}
    assert [pair for pair in after if pair["Key"] not in locked] == [
        pair for pair in before if pair["Key"] not in locked
    ]


def test_nothing_changes_without_confirmation(tmp_path: Path) -> None:
    data = volume("0.1.0-three", tmp_path)
    identity = (data / "identity.json").read_text()
    for typed in ("", "yes\n"):
        result = command(data, typed=typed)
        assert result.exit_code == 1
        assert "are lost, even acknowledged ones" in result.stderr
    found = json.loads(command(data, "--dry-run", "--yes", "--output=json").stdout)["survivor"]
    assert found["other_servers"] == ["kvnode-1", "kvnode-2"]
    assert (data / "identity.json").read_text() == identity


def test_unusable_directories_are_rejected(tmp_path: Path) -> None:
    def error() -> str:
        result = command(tmp_path / "data", "--yes")
        assert result.exit_code
        return result.stderr

    assert "is not a data directory" in error()
    assert not (tmp_path / "data").exists()
    with closing(DataDir.open(str(tmp_path / "data"), "n1")):
        assert "is in use by process" in error()
    assert "never joined a cluster" in error()
    (tmp_path / "data" / "DAMAGED").write_text("a bad block")
    assert "a bad block" in error()
    if os.geteuid() == 0:
        os.chown(tmp_path / "data" / "identity.json", 12345, -1)
        assert "run this command as that user" in error()


def test_recovery_clears_the_marker_of_a_rejected_copy(tmp_path: Path) -> None:
    data = volume("0.2.0-three", tmp_path)
    (data / "COPY").write_text("{}")
    recover(data)
    assert not (data / "COPY").exists()
