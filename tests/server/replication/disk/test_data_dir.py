"""Opening the data directory."""

import os
from pathlib import Path

import pytest

from kvnode.errors import CorruptLog, DiskFailed, ForeignDirectory, KvnodeError
from kvnode.server.core.raft.types import Entry, EntryKind, HardState, Index, Term
from kvnode.server.replication.disk.data_dir import DataDir, _file_system_type, _warnings
from kvnode.server.replication.disk.journal import Save
from kvnode.server.replication.disk.worker import ThreadWorker
from tests.support.disk import SimDisk
from tests.support.waiting import HANG_S


def test_the_log_survives_the_process_and_its_loss_is_an_error(tmp_path: Path) -> None:
    path = str(tmp_path / "a" / "b")
    data = DataDir.open(path, "n-0")
    core, found = data.open_journal()
    assert found.entries == []
    entry = Entry(Index(1), Term(1), EntryKind.COMMAND, b"v")
    core.run([Save(HardState(Term(1), None), [entry])])
    core.close()
    data.close()
    data = DataDir.open(path, "n-0")
    core, found = data.open_journal()
    assert found.entries == [entry]
    core.close()
    data.close()
    os.rename(data.raft_path, data.raft_path + ".lost")
    data = DataDir.open(path, "n-0")
    with pytest.raises(CorruptLog, match="missing, but this node had a log"):
        data.open_journal()
    data.close()


async def test_identity_store_preserves_the_boot_number(tmp_path: Path) -> None:
    import asyncio

    data = DataDir.open(str(tmp_path), "n-0")
    core, _ = data.open_journal()
    worker = ThreadWorker(asyncio.get_running_loop())
    store = data.identity_store(worker)
    saved: asyncio.Queue[KvnodeError | None] = asyncio.Queue()
    store.save("cluster", "", saved.put_nowait)
    async with asyncio.timeout(HANG_S):
        assert await saved.get() is None
    worker.close()
    core.close()
    data.close()
    data = DataDir.open(str(tmp_path), "n-0")
    assert (data.record.cluster_id, data.record.boot) == ("cluster", 2)
    core, _ = data.open_journal()
    core.close()
    data.close()


def test_a_failed_open_leaves_the_lock_free(tmp_path: Path) -> None:
    DataDir.open(str(tmp_path), "n-0").close()
    with pytest.raises(ForeignDirectory):
        DataDir.open(str(tmp_path), "n-1")
    DataDir.open(str(tmp_path), "n-0").close()


def test_a_full_disk_does_not_keep_a_node_from_starting(tmp_path: Path) -> None:
    """RC-70: startup writes a little data, so it releases the reserve and logs a warning."""
    disk = SimDisk()
    disk.mkdir("/tmp")
    path = str(tmp_path)
    for depth in range(1, len(tmp_path.parts)):
        disk.mkdir("/".join(["", *tmp_path.parts[1 : depth + 1]]))
    data = DataDir.open(path, "n-0", fs=disk)
    core, _ = data.open_journal()
    core.run([Save(HardState(Term(1), None), [])])
    core.close()
    data.close()
    disk.capacity = sum(len(disk.inode(file).data) for file in disk.files()) + 10
    data = DataDir.open(path, "n-0", fs=disk)
    assert any("the reserve of 64 KiB was released" in warning for warning in data.warnings)
    core, found = data.open_journal()
    assert found.hard_state.term == 1
    assert not disk.exists(f"{path}/RESERVE")
    core.close()
    data.close()
    disk.capacity = 1 << 20
    data = DataDir.open(path, "n-0", fs=disk)
    core, _ = data.open_journal()
    assert disk.exists(f"{path}/RESERVE")
    core.close()
    data.close()


def test_file_in_place_of_the_directory_is_reported(tmp_path: Path) -> None:
    (tmp_path / "data").touch()
    with pytest.raises(DiskFailed, match="data is a file, not a directory"):
        DataDir.open(str(tmp_path / "data"), "n-0")
    with pytest.raises(DiskFailed, match="cannot create the data directory"):
        DataDir.open(str(tmp_path / "data" / "below"), "n-0")


def test_unwritable_directory_error_explains_the_fix(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(DiskFailed, match=r"mode 0\d+.*cannot write to it.*fsGroup"):
        DataDir.open(str(tmp_path), "n-0")


@pytest.mark.parametrize(
    ("kind", "text"),
    [("nfs4", "network file system"), ("fuse.glusterfs", "network"), ("tmpfs", "lost when")],
)
def test_network_and_volatile_file_systems_cause_a_warning(
    kind: str, text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RC-10."""
    monkeypatch.setattr("kvnode.server.replication.disk.data_dir._file_system_type", lambda _: kind)
    assert any(text in warning for warning in _warnings(str(tmp_path), locked=True))


def test_the_type_of_a_file_system_is_found(tmp_path: Path) -> None:
    assert _file_system_type("/proc/self") == "proc"
    assert _file_system_type(str(tmp_path)) != ""
