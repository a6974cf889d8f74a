"""The lock on the data directory, with real processes where they matter."""

import fcntl
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvnode.errors import DirectoryInUse
from kvnode.server.core.raft.types import HardState, NodeId, Term
from kvnode.server.replication.disk.data_dir import DataDir
from kvnode.server.replication.disk.journal import Save
from kvnode.server.replication.disk.lock import DirectoryLock

HOLDER = """
import sys
from kvnode.server.replication.disk.data_dir import DataDir
data = DataDir.open(sys.argv[1], "n-0")
print("holding", flush=True)
sys.stdin.read()
"""


@pytest.fixture
def holder(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    """Another process that holds the directory's lock."""
    process = subprocess.Popen(
        [sys.executable, "-c", HOLDER, str(tmp_path / "data")],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    assert process.stdout.readline() == "holding\n"
    yield process
    process.kill()
    process.communicate()


@pytest.mark.slow
def test_second_process_is_rejected_and_the_error_names_the_owner(
    tmp_path: Path, holder: subprocess.Popen[str]
) -> None:
    """RC-52."""
    identity = (tmp_path / "data" / "identity.json").read_bytes()
    who = f"process {holder.pid} on host {socket.gethostname()}"
    with pytest.raises(DirectoryInUse, match=f"data is in use by {who}"):
        DataDir.open(str(tmp_path / "data"), "n-0")
    assert (tmp_path / "data" / "identity.json").read_bytes() == identity


def test_a_killed_process_leaves_no_lock_behind(
    tmp_path: Path, holder: subprocess.Popen[str]
) -> None:
    holder.kill()
    holder.wait()
    data = DataDir.open(str(tmp_path / "data"), "n-0")
    assert data.record.boot == 2
    data.check_epoch()
    data.close()


def test_with_unreliable_locks_the_new_process_wins_and_the_old_one_stops_writing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RC-52: the epoch is the second guard."""
    monkeypatch.setattr(fcntl, "flock", lambda *_: None)
    old = DataDir.open(str(tmp_path), "n-0")
    core, _ = old.open_journal()
    core.run([Save(HardState(Term(1), None), [])])
    new = DataDir.open(str(tmp_path), "n-0")
    assert new.record == old.record._replace(boot=2, runs=new.record.runs)
    assert new.record.runs[1:] == old.record.runs
    before = {path: path.read_bytes() for path in (tmp_path / "raft").iterdir()}
    with pytest.raises(DirectoryInUse, match=f"process {os.getpid()} on host .* took this data"):
        core.run([Save(HardState(Term(2), NodeId("x")), [])])
    assert before == {path: path.read_bytes() for path in (tmp_path / "raft").iterdir()}
    new.check_epoch()
    core.close()
    old.close()
    new.close()


def test_two_simultaneous_processes_do_not_both_win(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Both may increment the epoch to the same number, but the rest of the line differs."""
    monkeypatch.setattr(fcntl, "flock", lambda *_: None)
    monkeypatch.setattr("kvnode.server.replication.disk.lock._epoch", lambda _: 4)
    first, second = DirectoryLock.take(str(tmp_path)), DirectoryLock.take(str(tmp_path))
    with pytest.raises(DirectoryInUse):
        first.check()
    second.check()
    first.release()
    second.release()


def test_a_file_system_without_locks_is_used_with_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unsupported(*_: object) -> None:
        raise OSError(37, "No locks available")

    monkeypatch.setattr(fcntl, "flock", unsupported)
    data = DataDir.open(str(tmp_path), "n-0")
    assert any("has no locks" in warning for warning in data.warnings)
    data.close()


def test_garbage_in_the_lock_file_does_not_prevent_startup(tmp_path: Path) -> None:
    (tmp_path / "LOCK").write_bytes(b"\xff\x00 rubbish")
    data = DataDir.open(str(tmp_path), "n-0")
    data.check_epoch()
    data.close()
    data.close()
