"""``Child``: which descendants of a command are terminated, and when."""

import os
import resource
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from kvnode.cli.children.child import Child
from kvnode.cli.children.child_guard import ChildOutcome
from kvnode.cli.children.user_command import run_handler
from tests.support.waiting import until

pytestmark = pytest.mark.integration
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="requires a subreaper and setsid")


async def start_worker(
    directory: Path, *, launcher: str = "", then: str, **options: Any
) -> tuple[Child, int]:
    """Run a shell that orphans a worker which ignores SIGTERM. Return the shell and the worker's ID."""
    os.mkfifo(directory / "pid")
    worker = "sh -c 'trap \"\" TERM; echo $$ > pid; exec sleep 60'"
    script = f"cd {directory}; ({launcher} {worker} &); read pid < pid; echo $pid > seen; {then}"
    child = await Child.start(
        ["sh", "-c", script], os.environ, stdin=subprocess.DEVNULL, grace_s=0.05, **options
    )
    seen = directory / "seen"
    await until(lambda: seen.exists() and seen.read_text())
    return child, int(seen.read_text())


async def test_command_runs_when_the_low_file_descriptors_are_taken() -> None:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with ExitStack() as stack:
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(limits[0], 2048), limits[1]))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        for _ in range(1024):
            stack.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        child = await Child.start(["sleep", "60"], os.environ, stdin=subprocess.DEVNULL)
        child.send_signal(signal.SIGUSR1)
        assert await child.wait() == ChildOutcome(-signal.SIGUSR1)


def assert_gone(pid: int) -> None:
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


@pytest.mark.parametrize("launcher", ["", "nohup", pytest.param("setsid", marks=linux_only)])
async def test_stop_terminates_orphaned_descendants(tmp_path: Path, launcher: str) -> None:
    child, pid = await start_worker(tmp_path, launcher=launcher, then="sleep 60")
    assert await child.stop() == ChildOutcome(-signal.SIGTERM)
    assert_gone(pid)


async def test_background_jobs_are_terminated_when_the_command_exits(tmp_path: Path) -> None:
    child, pid = await start_worker(tmp_path, then="exit 3", linger_s=0.05)
    assert await child.wait() == ChildOutcome(3, left_behind=True)
    assert_gone(pid)


@pytest.mark.parametrize(
    ("launcher", "keep"),
    [
        ("", True),
        pytest.param("nohup", False, marks=linux_only),
        pytest.param("setsid", False, marks=linux_only),
    ],
)
async def test_daemons_and_kept_jobs_survive_a_normal_exit(
    tmp_path: Path, launcher: str, keep: bool
) -> None:
    child, pid = await start_worker(tmp_path, launcher=launcher, then="true", keep_background=keep)
    assert await child.wait() == ChildOutcome(0)
    os.kill(pid, signal.SIGKILL)  # raises if it is gone


AFTER_THE_SHELL = "while kill -0 $$ 2>/dev/null; do sleep 0.01; done; touch orphaned"


async def test_background_job_can_finish_after_a_normal_exit(tmp_path: Path) -> None:
    child, pid = await start_worker(
        tmp_path, launcher="nohup", then=f"({AFTER_THE_SHELL}) &", linger_s=60
    )
    assert await child.wait() == ChildOutcome(0)
    assert (tmp_path / "orphaned").exists()
    os.kill(pid, signal.SIGKILL)


async def test_deadline_ends_all_jobs_while_some_are_finishing(tmp_path: Path) -> None:
    then = f"({AFTER_THE_SHELL}; sleep 60) &"
    child, pid = await start_worker(tmp_path, launcher="nohup", then=then, linger_s=60)
    await until((tmp_path / "orphaned").exists)
    child.extend_deadline(time.monotonic())
    assert await child.wait() == ChildOutcome(0, expired=True)
    assert_gone(pid)


@linux_only
@pytest.mark.parametrize("then", ["nohup {} & read x < pid", "bash start.sh"])
async def test_server_under_nohup_may_handle_sighup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, then: str
) -> None:
    monkeypatch.delenv("_", raising=False)  # it names nohup if the tests themselves run under it
    server = f"{sys.executable} server.py"
    (tmp_path / "server.py").write_text(
        "import os, signal, time; signal.signal(signal.SIGHUP, print)\n"
        "for name in 'server', 'pid': open(name, 'w').write(f'{os.getpid()}\\n')\n"
        "time.sleep(60)"
    )
    (tmp_path / "start.sh").write_text(f"nohup {server} & read x < pid")
    child, pid = await start_worker(tmp_path, then=then.format(server), linger_s=0.05)
    await child.wait()
    assert_gone(pid)
    os.kill(int((tmp_path / "server").read_text()), signal.SIGKILL)  # raises if it is gone


async def test_command_is_terminated_at_its_deadline(tmp_path: Path) -> None:
    child, pid = await start_worker(tmp_path, then="sleep 60", deadline=time.monotonic() + 3600)
    child.extend_deadline(time.monotonic())
    assert await child.wait() == ChildOutcome(-signal.SIGTERM, expired=True)
    assert_gone(pid)


async def test_environment_arrives_byte_for_byte(capfdbinary: pytest.CaptureFixture[bytes]) -> None:
    assert await run_handler(["env"], {b"ONLY": b"\xff\n\xc3\xa9"}) == 0
    assert capfdbinary.readouterr().out == b"ONLY=\xff\n\xc3\xa9\n"


async def test_handler_need_not_read_its_input() -> None:
    assert await run_handler(["sh", "-c", "exit 4"], os.environ, b"x" * 1_000_000) == 4


async def test_missing_command_is_an_os_error() -> None:
    with pytest.raises(FileNotFoundError):
        await run_handler(["no-such-command"], os.environ)
