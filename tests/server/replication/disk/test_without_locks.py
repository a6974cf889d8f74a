"""On a file system without locks, the newest process gets the directory and the previous one stops."""

import fcntl
import subprocess
import sys
import time
from pathlib import Path

import pytest

from kvnode.errors import DirectoryInUse
from kvnode.server.replication.disk import lock
from kvnode.server.replication.disk.data_dir import DataDir
from tests.support.chaos.machines import lacks_strace, tool

_ENGINE = """
import sys
from pathlib import Path
from kvnode.server.replication.disk.rocks import RocksEngineFactory
for expected in (None, b"v"):
    engine = RocksEngineFactory(Path(sys.argv[1])).open_current()
    assert engine.get(b"k") == expected
    engine.write([(b"k", b"v")])
    engine.close()
"""


def unsupported(*_: object) -> None:
    raise OSError(37, "No locks available")


@pytest.mark.integration
@pytest.mark.skipif(bool(lacks_strace()), reason=lacks_strace() or "strace")
@pytest.mark.parametrize(
    "prelude",
    ["", "import os; vars(os).pop('memfd_create', None)"],
    ids=["default", "without memfd_create"],
)
def test_the_engine_opens_without_its_own_lock(tmp_path: Path, prelude: str) -> None:
    """RocksDB takes an ``fcntl`` lock, and has no option to disable it."""
    state, strace = tmp_path / "state", str(tool("strace"))
    own_lock = ("-e", "trace=fcntl", "-P", f"{state}/1/LOCK", "-e", "inject=fcntl:error=ENOLCK")
    program = f"{prelude}\n{_ENGINE}"
    subprocess.run(
        [strace, "-f", "-o", tmp_path / "calls", *own_lock, sys.executable, "-c", program, state],
        check=True,
    )
    assert "INJECTED" in (tmp_path / "calls").read_text()
    assert not (state / "1" / "LOCK").is_symlink(), "the link is invalid in another process"


def test_new_process_waits_for_the_previous_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    waited: list[float] = []
    monkeypatch.setattr(fcntl, "flock", unsupported)
    monkeypatch.setattr(time, "sleep", waited.append)
    first = DataDir.open(str(tmp_path), "n-0")
    assert any("has no locks" in warning for warning in first.warnings)
    assert not waited, "there was no previous process"
    first.watch_epoch()
    second = DataDir.open(str(tmp_path), "n-0")
    assert waited == [lock.TAKEOVER_WAIT_S]
    assert lock.TAKEOVER_WAIT_S > 2 * lock.WATCH_S
    with pytest.raises(DirectoryInUse, match="took this data directory over"):
        first.watch_epoch()
    first.close()
    second.watch_epoch()
    second.close()


def test_later_of_two_new_processes_wins(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fcntl, "flock", unsupported)
    DataDir.open(str(tmp_path), "n-0").close()

    def meanwhile(_seconds: float) -> None:
        monkeypatch.setattr(time, "sleep", lambda _: None)
        DataDir.open(str(tmp_path), "n-0").close()

    monkeypatch.setattr(time, "sleep", meanwhile)
    with pytest.raises(DirectoryInUse):
        DataDir.open(str(tmp_path), "n-0")
