"""The identity file, and the quarantine of a removed node."""

import json

import pytest

from kvnode.errors import (
    CorruptLog,
    DirectoryInUse,
    DirectoryTooNew,
    ForeignDirectory,
)
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.disk.atomic_file import write_atomically
from kvnode.server.replication.disk.identity import (
    _checksum,
    write_identity,
)
from kvnode.server.replication.disk.journal import open_journal
from kvnode.server.replication.disk.quarantine import check_corruption_marker
from kvnode.server.replication.ports import NEVER_CAUGHT_UP, IdentityRecord
from tests.server.replication.disk.identities import opened, store
from tests.support.disk import SimCrash, SimDisk

PATH = "/d/identity.json"


def test_an_empty_directory_gets_an_incarnation_once() -> None:
    """RC-49."""
    disk = SimDisk()
    first = opened(disk, runs=lambda: 7)
    assert first == opened(SimDisk(), runs=lambda: 7)
    assert first.identity.record._replace(runs=()) == IdentityRecord(
        NodeId("id-1"), "n-0", "", "", 1, first_catch_up_index=NEVER_CAUGHT_UP
    )
    assert (first.fresh, first.set_aside) == (True, "")
    disk.crash()
    again = opened(disk, ids=lambda: pytest.fail("the id is made once"))
    record = again.identity.record
    assert record == first.identity.record._replace(boot=2, runs=(record.runs[0], 7))


def test_boot_number_is_incremented_durably_at_each_start() -> None:
    """RC-52."""
    disk = SimDisk()
    for boot in range(1, 6):
        assert opened(disk).identity.record.boot == boot
        disk.crash()


def test_different_node_name_is_rejected() -> None:
    disk = SimDisk()
    opened(disk, "n-0")
    with pytest.raises(ForeignDirectory, match=r"/d belongs to the node named 'n-0'.*'n-1'"):
        opened(disk, "n-1")


def test_name_stored_with_a_line_ending_is_kept() -> None:
    """Version 0.1.0 stored the name from an env file unchanged, and the cluster knows the node by it."""
    disk = SimDisk()
    opened(disk, "n-0\r")
    assert opened(disk, "n-0").identity.record.name == "n-0\r"


def test_corrupt_identity_is_an_error_and_is_not_modified() -> None:
    """RC-50: an unreadable directory is not an empty one."""
    disk = SimDisk()
    opened(disk)
    good = bytes(disk.inode(PATH).durable)
    bad = [b"", b"{}", b"[]", b"null", good[:-20], good.replace(b"id-1", b"id-2"), bytes(50)]
    bad += [good.replace(b'"boot": 1', b'"boot": 0'), b"\xff" + good, good.replace(b"crc", b"xxx")]
    for content in bad:
        disk.overwrite(PATH, content)
        with pytest.raises(CorruptLog, match=f"{PATH}: corrupt"):
            opened(disk)
        assert bytes(disk.inode(PATH).data) == content


@pytest.mark.parametrize("name", ["raft", "state", "snapshots"])
def test_data_without_an_identity_is_not_an_empty_directory(name: str) -> None:
    """RC-50."""
    disk = SimDisk()
    disk.mkdir(f"/d/{name}")
    with pytest.raises(
        CorruptLog, match=f"identity.json: missing, but the directory contains {name}"
    ):
        opened(disk)


def test_unrelated_files_are_ignored() -> None:
    disk = SimDisk()
    disk.mkdir("/d/lost+found")
    disk.create("/d/LOCK").close()
    assert opened(disk).fresh


def test_an_unknown_format_is_not_read() -> None:
    disk = SimDisk()
    found = opened(disk).identity
    value = json.loads(bytes(disk.inode(PATH).data))
    value["identity"]["format"] = 9
    from kvnode.server.replication.disk import identity as module

    value["crc32"] = module._checksum(value["identity"])
    disk.overwrite(PATH, json.dumps(value).encode())
    with pytest.raises(ForeignDirectory, match="data format 9; this version of kvnode reads 1"):
        opened(disk)
    write_identity(disk, "/d", found)
    assert opened(disk).identity.record.boot == 2


def test_higher_feature_level_is_rejected_by_older_versions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk = SimDisk()
    identity, worker = store(disk)
    assert json.loads(bytes(disk.inode(PATH).data))["identity"]["format"] == 1
    identity.raise_level(1, lambda _: None)
    worker.run()
    assert identity.record.level == 1
    content = bytes(disk.inode(PATH).data)
    assert json.loads(content)["identity"]["format"] == 2, "version 0.1.0 reads only format 1"
    monkeypatch.setattr("kvnode.server.replication.disk.identity.LEVEL", 0)
    with pytest.raises(DirectoryTooNew, match=r"level 1, which only kvnode 0\.2\.0 or newer"):
        opened(disk)
    assert bytes(disk.inode(PATH).data) == content
    monkeypatch.undo()
    assert opened(disk).identity.record.level == 1


def test_promise_field_is_omitted_when_zero() -> None:
    disk = SimDisk()
    identity, worker = store(disk)
    assert "promise_ms" not in json.loads(bytes(disk.inode(PATH).data))["identity"]
    identity.promise(500, lambda _: None)
    worker.run()
    assert identity.record.promise_ms == opened(disk).identity.record.promise_ms == 500


def test_missing_log_is_an_error_once_it_was_created() -> None:
    disk = SimDisk()
    found = opened(disk)
    open_journal(disk, "/d/raft", fresh=found.fresh)
    write_identity(disk, "/d", found.identity._replace(log_made=True))
    disk.rename("/d/raft", "/d/elsewhere")
    again = opened(disk)
    assert not again.fresh
    with pytest.raises(CorruptLog, match="missing, but this node had a log there"):
        open_journal(disk, "/d/raft", fresh=again.fresh)


# ---------------------------------------------------------------- quarantine


def removed() -> SimDisk:
    """Return the disk of a node that was removed from its cluster, with data in every directory."""
    disk = SimDisk()
    found = opened(disk)
    open_journal(disk, "/d/raft", fresh=True)
    write_identity(disk, "/d", found.identity._replace(log_made=True))
    for name in ("state", "snapshots"):
        disk.mkdir(f"/d/{name}")
        disk.create(f"/d/{name}/precious").close()
        disk.sync_dir(f"/d/{name}")
    disk.sync_dir("/d")
    identity, worker = store(disk)
    identity.set_aside(lambda error: None)
    worker.run()
    disk.operations = 0
    return disk


def test_removed_incarnation_is_quarantined_and_a_new_one_starts() -> None:
    """RC-51: nothing is deleted."""
    disk = removed()
    before = disk.files()
    found = opened(disk, ids=lambda: "new")
    assert found.set_aside == "/d/set-aside-id-1"
    assert found.fresh
    assert found.identity.record._replace(runs=()) == IdentityRecord(
        NodeId("new"), "n-0", "", "", 1, first_catch_up_index=NEVER_CAUGHT_UP
    )
    assert not found.identity.set_aside
    moved = {path.replace("/d/", "/d/set-aside-id-1/") for path in before}
    assert set(disk.files()) == moved | {PATH}
    assert opened(disk).set_aside == ""
    _, recovered = open_journal(disk, "/d/raft", fresh=True)
    assert recovered.entries == []


def test_quarantine_survives_a_crash_at_any_point() -> None:
    """The next start always completes the move, and never mixes old data with the new incarnation."""
    for at in range(1, 40):
        disk = removed()
        disk.rng.seed(at)
        before = set(disk.files())
        disk.crash_at = at
        try:
            opened(disk, ids=lambda: "new")
        except SimCrash:
            disk.crash()
            found = opened(disk, ids=lambda: "new")
            assert found.identity.record.node_id == "new"
            assert found.fresh
            moved = {path.replace("/d/", "/d/set-aside-id-1/") for path in before}
            assert set(disk.files()) == moved | {PATH}
        else:
            return
    pytest.fail("opening never ends")


def test_a_fenced_directory_is_not_opened_again() -> None:
    disk = SimDisk()
    identity, worker = store(disk)
    done: list[object] = []
    identity.fence("an old copy", done.append)
    worker.run()
    assert done == [None]
    with pytest.raises(CorruptLog, match="an old copy"):
        check_corruption_marker(disk, "/d")


def test_process_that_lost_the_directory_does_not_fence_it() -> None:
    disk = SimDisk()
    identity, worker = store(disk)
    opened(disk)  # another process
    done: list[object] = []
    identity.fence("an old copy", done.append)
    worker.run()
    assert isinstance(done[0], DirectoryInUse)
    check_corruption_marker(disk, "/d")


@pytest.mark.parametrize(("name", "value"), [("peers", 7), ("peers", [[1, 2, 3]]), ("runs", ["x"])])
def test_malformed_peers_or_runs_are_corruption(name: str, value: object) -> None:
    disk = SimDisk()
    store(disk)
    content = json.loads(disk.open("/d/identity.json").pread(1 << 20, 0))["identity"]
    content[name] = value
    body = {"identity": content, "crc32": _checksum(content)}
    write_atomically(disk, "/d", "identity.json", json.dumps(body).encode())
    with pytest.raises(CorruptLog):
        opened(disk)
