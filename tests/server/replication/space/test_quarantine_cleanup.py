"""An old copy of the data is deleted only if the running cluster provably has all of it (RC-51)."""

import math
import os
import subprocess
from pathlib import Path

import pytest

from kvnode.server.replication.disk.files import OsFileSystem
from kvnode.server.replication.space.quarantine_cleanup import (
    INTERVAL_S,
    RECEIPT_NAME,
    CommittedEntry,
    QuarantineCleaner,
    write_receipt,
)
from kvnode.server.replication.space.thresholds import Thresholds
from kvnode.server.replication.space.volume import Volume
from tests.server.replication.space.manual_loop import Loop

REMOVED_AT = CommittedEntry("ours", 3, 50)


class Directory:
    """A data directory on the real file system, and its cleaner."""

    def __init__(self, path: Path) -> None:
        self.path, self.loop, self.old_upto = path, Loop(), -math.inf
        self.volume = Volume(OsFileSystem(), str(path), Thresholds(1), int, self.loop, self.loop)
        self.index = 70
        self.events: list[str] = []
        self.cleaner = QuarantineCleaner(
            self.volume,
            self.loop,
            lambda event, _fields: self.events.append(event),
            lambda: self.old_upto,
        )

    def quarantine(self, name: str, at: float = 0, *, has_receipt: bool = True) -> Path:
        copy = self.path / f"set-aside-{name}"
        if has_receipt:
            write_receipt(self.volume, name, REMOVED_AT)
        (copy / "state").mkdir(parents=True)
        (copy / "state" / "file").write_bytes(b"x")
        (copy / "identity.json").write_text("{}")
        os.utime(copy, (at, at))
        return copy

    def clean(
        self, committed: CommittedEntry | None = REMOVED_AT, *, is_short: bool = False
    ) -> None:
        self.loop.now += INTERVAL_S
        self.cleaner.poll(committed, self.index, is_short=is_short)


@pytest.fixture
def data(tmp_path: Path) -> Directory:
    (tmp_path / "with space").mkdir()
    return Directory(tmp_path / "with space")


def test_only_the_newest_copy_is_kept_until_it_expires(data: Directory) -> None:
    *_, newest = (data.quarantine(name, at) for name, at in (("c", 1), ("a", 2), ("b", 3)))
    data.old_upto = 69
    data.clean()
    assert list(data.path.iterdir()) == [newest]
    assert (newest / "state" / "file").exists()
    data.index, data.old_upto = 90, 70
    data.clean()
    assert list(data.path.rglob("*")) == [newest], "the directory prevents a bootstrap"
    assert data.events == ["old_data_removed"] * 2
    assert not data.cleaner.advice


@pytest.mark.parametrize(
    "committed",
    [
        None,
        CommittedEntry("ours+1", 9, 99),
        CommittedEntry("ours", 2, 99),
        CommittedEntry("ours", 9, 49),
    ],
    ids=["unknown", "recovered", "earlier term", "earlier index"],
)
def test_copy_is_kept_unless_its_cluster_has_reached_its_last_entry(
    data: Directory, committed: CommittedEntry | None
) -> None:
    copy = data.quarantine("a")
    data.clean(committed, is_short=True)
    assert (copy / "state" / "file").exists()
    data.clean(is_short=True)
    assert not os.listdir(copy)


@pytest.mark.parametrize("receipt", [None, "", "7", '["ours", "3", 50]', '["ours"]'])
def test_copy_without_a_valid_receipt_is_left_to_the_advised_command(
    data: Directory, receipt: str | None
) -> None:
    copies = [data.quarantine(name, has_receipt=False) for name in ("a", "damaged")]
    if receipt is not None:
        (copies[0] / RECEIPT_NAME).write_text(receipt)
    (data.path / "set-aside-notes.txt").touch()
    data.clean(is_short=True)
    assert all((copy / "state" / "file").exists() for copy in copies)
    subprocess.run(data.cleaner.advice.partition("run: ")[2], shell=True, check=True)
    assert [os.listdir(copy) for copy in copies] == [[], []]
    data.clean(is_short=True)
    assert not data.cleaner.advice
    assert (data.path / "set-aside-notes.txt").exists()
