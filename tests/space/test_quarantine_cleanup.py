"""Quarantined data is deleted before it fills the volume."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from kvnode.agent.background import background
from kvnode.disk.files import OsFileSystem
from kvnode.disk.identity import StoredIdentity, write_identity
from kvnode.ports import IdentityRecord
from kvnode.space import quarantine_cleanup
from kvnode.space.quarantine_cleanup import QuarantineCleaner
from tests.support.waiting import until

NOW = 1_000_000.0


def make_quarantine(path: Path, name: str, age_s: float) -> Path:
    """Create a quarantine directory as a node does, with two subdirectories and an identity."""
    directory = path / name
    for part in ("raft", "state"):
        (directory / part).mkdir(parents=True)
        (directory / part / "file").write_bytes(b"x" * 100)
    (directory / "identity.json").write_text("{}")
    os.utime(directory, (NOW - age_s, NOW - age_s))
    return directory


def test_newest_copy_is_kept_for_the_retention_time(tmp_path: Path) -> None:
    first, second, newest = (
        make_quarantine(tmp_path, f"set-aside-{n}", age_s)
        for n, age_s in (("c", 300), ("a", 200), ("b", 100))
    )
    data = QuarantineCleaner(str(tmp_path), 101, lambda: True, lambda *_: True)
    assert data.remove(NOW) == [str(first), str(second)]
    assert (newest / "state" / "file").exists()
    assert data.remove(NOW) == []
    assert data.remove(NOW + 1) == [str(newest)]
    assert list(tmp_path.iterdir()) == [newest], (
        "otherwise this node might bootstrap a second cluster"
    )
    assert list(newest.iterdir()) == []
    assert data.remove(NOW + 1e9) == []


def test_corrupt_and_current_data_are_never_deleted(tmp_path: Path) -> None:
    kept = [make_quarantine(tmp_path, name, 1e6) for name in ("set-aside-damaged", "raft", "state")]
    assert QuarantineCleaner(str(tmp_path), 0, lambda: True, lambda *_: True).remove(NOW) == []
    assert all((directory / "identity.json").exists() for directory in kept)


async def test_data_is_deleted_as_soon_as_the_node_has_caught_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quarantine_cleanup, "CATCH_UP_POLL_S", 0.001)
    old = make_quarantine(tmp_path, "set-aside-a", 1e6)
    request_count = 0

    def is_complete() -> bool:
        nonlocal request_count
        request_count += 1
        assert request_count > 20 or (old / "identity.json").exists()
        return request_count > 20

    async with background(
        QuarantineCleaner(str(tmp_path), 0, is_complete, lambda *_: True).run(), "old data"
    ):
        await until(lambda: not (old / "identity.json").exists())
    assert request_count > 20


async def test_only_an_intact_copy_of_the_same_cluster_gives_way_to_a_snapshot(
    tmp_path: Path,
) -> None:
    for name, cluster_id in (("same", "ours"), ("other", "theirs"), ("damaged", "ours")):
        identity = StoredIdentity(IdentityRecord(name, "n", cluster_id, "", 1), True, True)
        write_identity(
            OsFileSystem(), str(make_quarantine(tmp_path, f"set-aside-{name}", 0)), identity
        )
    cleaner = QuarantineCleaner(str(tmp_path), 1e9, lambda: False, lambda *_: True, lambda: "ours")
    async with background(cleaner.run(), "old data"):
        await until(lambda: not os.listdir(tmp_path / "set-aside-same"), "the copy is deleted")
    assert cleaner.remove_copies_of("ours") == []
    assert all(
        (tmp_path / f"set-aside-{name}/state/file").exists() for name in ("other", "damaged")
    )


async def test_newest_copy_is_kept_while_the_time_is_unconfirmed(tmp_path: Path) -> None:
    older, newest = (make_quarantine(tmp_path, f"set-aside-{n}", NOW - n) for n in (1, 2))
    cleaner = QuarantineCleaner(str(tmp_path), 60, lambda: True, lambda *_: False)
    with capture_logs() as logs:
        async with background(cleaner.run(), "old data"):
            await until(lambda: logs, "the cleanup has run")
    assert not older.exists()
    assert (newest / "identity.json").exists()
