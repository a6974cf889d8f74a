"""Script checks follow Consul's exit codes, timeout and output limit, and come only from files."""

import asyncio
import os
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import pytest

from kvnode.server.agent.checks.results import ProbeResult
from kvnode.server.agent.checks.scripts import Scripts
from kvnode.server.agent.tasks.configured_services import registration_of
from kvnode.server.config import Definition, load
from kvnode.server.core.store.encoding.catalog import Check, CheckDefinition
from tests.support.waiting import HANG_S, until


def parse(scripts: Scripts | None, **fields: Any) -> Check:
    body = {"name": "c", "interval": "10s", **fields}
    (check,) = registration_of(Definition("check", body, "a.hcl"), "n", scripts).checks
    return check


async def run(*arguments: str, **fields: Any) -> ProbeResult:
    scripts = Scripts()
    return await scripts.run(parse(scripts, args=list(arguments), **fields))


def has_ended(pid: str) -> bool:
    try:
        return ") Z " in Path(f"/proc/{pid}/stat").read_text()
    except FileNotFoundError, ProcessLookupError:
        return True


@pytest.mark.parametrize(
    ("end", "status"),
    [("exit 0", "passing"), ("exit 1", "warning"), ("exit 2", "critical"), ("kill $$", "critical")],
)
async def test_exit_code_decides_the_status(end: str, status: str) -> None:
    assert await run("sh", "-c", f"echo out; echo err >&2; {end}") == ProbeResult(
        status, "out\nerr\n"
    )


async def test_arguments_do_not_pass_through_a_shell() -> None:
    assert await run("echo", "$HOME; a") == ProbeResult("passing", "$HOME; a\n")


async def test_output_keeps_its_last_4096_bytes() -> None:
    _, output, _ = await run("sh", "-c", "yes | head -c 100000; printf end")
    assert output == "Captured 4096 of 100003 bytes\n...\n\n" + "y\n" * 2046 + "end"


async def test_missing_program_is_critical() -> None:
    assert await run("/no/such") == ProbeResult(
        "critical", "cannot run /no/such: No such file or directory"
    )


@pytest.mark.parametrize("script", ["sleep 600", "exec >&- 2>&-; sleep 600", "sleep 600 &"])
async def test_slow_script_times_out(script: str) -> None:
    expected = ProbeResult("critical", "Timed out (100ms) running check")
    assert await run("sh", "-c", script, timeout="100ms") == expected


async def test_cancellation_kills_the_script_and_its_children(tmp_path: Path) -> None:
    file = tmp_path / "pids"
    file.touch()
    task = asyncio.create_task(run("sh", "-c", f"sleep 600 & echo $$ $! > {file}; wait"))
    pids = await until(lambda: file.read_text().split())
    task.cancel()
    await asyncio.wait([task])
    await until(lambda: all(map(has_ended, pids)))


async def test_script_that_cannot_be_killed_is_critical_and_runs_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deny(*_arguments: int) -> None:
        raise PermissionError

    runs = tmp_path / "runs"
    scripts = Scripts()
    check = parse(scripts, args=["sh", "-c", f"echo >> {runs}; sleep 600"], timeout="50ms")
    with monkeypatch.context() as patch:
        patch.setattr(os, "killpg", deny)
        assert await scripts.run(check) == ProbeResult("critical", "Timed out (50ms) running check")
        status, output, _ = await scripts.run(check)
        assert (status, "cannot be killed" in output) == ("critical", True)
        assert await until(lambda: runs.exists() and runs.read_text()) == "\n"
    assert (await scripts.run(parse(scripts, args=["true"]))).status == "passing"


async def test_script_whose_start_hangs_is_critical(monkeypatch: pytest.MonkeyPatch) -> None:
    resume = threading.Event()

    def hang(*_arguments: object, **_options: object) -> None:
        resume.wait()
        raise OSError

    monkeypatch.setattr(subprocess, "Popen", hang)
    result = await run("true", timeout="50ms")
    resume.set()
    assert result == ProbeResult("critical", "Timed out (50ms) running check")


AS_INIT = """
import os, subprocess, time
from concurrent.futures import ThreadPoolExecutor
from kvnode.common.process.orphans import reap_if_init

reap_if_init()
command = ["sh", "-c", "sleep 600 & echo $!; exit 2"]
thread = ThreadPoolExecutor(1)
script = thread.submit(subprocess.Popen, command, stdout=subprocess.PIPE).result()
orphan = int(script.stdout.readline())
os.waitid(os.P_PID, script.pid, os.WEXITED | os.WNOWAIT)
os.kill(orphan, 9)
while os.path.exists(f"/proc/{orphan}"):
    time.sleep(0.01)
print(script.wait())
"""


@pytest.mark.integration
def test_process_1_reaps_orphans_but_not_the_exit_code_of_a_script() -> None:
    namespace = ["unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]
    command = [*namespace, sys.executable, "-c", AS_INIT]
    assert subprocess.check_output(command, timeout=HANG_S) == b"2\n"


async def test_command_stays_out_of_the_catalog() -> None:
    check = parse(Scripts(), args=["true"], failures_before_critical=3)
    expected = CheckDefinition(interval_ns=10 * 10**9, failures_before_critical=3)
    assert (check.type, check.definition) == ("script", expected)
    assert (await Scripts().run(check)).status == "critical"


async def test_each_check_of_a_service_runs_its_own_command() -> None:
    checks = [{"args": ["echo", word], "interval": "1s"} for word in "ab"]
    definition = Definition("service", {"name": "s", "checks": [*checks, {"ttl": "1s"}]}, "a.hcl")
    scripts = Scripts()
    *scripted, ttl = registration_of(definition, "n", scripts).checks
    assert [(await scripts.run(check)).output for check in scripted] == ["a\n", "b\n"]
    assert ttl.type == "ttl"


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"args": "true"}, "args must be a list of strings"),
        ({"args": ["true"], "interval": ""}, "needs an interval"),
        ({"args": ["true"], "http": "http://a/"}, "both args and http"),
        ({"args": ["true"], "docker_container_id": "a"}, "Docker checks are not supported"),
        ({"script": "true"}, "arguments in args"),
    ],
)
def test_invalid_script_check_stays_critical(fields: dict[str, Any], reason: str) -> None:
    check = parse(Scripts(), status="passing", **fields)
    assert (check.type, check.status) == ("invalid", "critical")
    assert reason in check.output


@pytest.mark.parametrize(
    ("flags", "is_enabled"),
    [
        ([], False),
        (["-enable-local-script-checks"], True),
        (["-enable-script-checks"], True),
        (["-enable-script-checks", "-enable-local-script-checks=false"], False),
    ],
)
def test_scripts_need_one_of_consuls_settings(flags: list[str], is_enabled: bool) -> None:
    assert load(["--dev", *flags], {}).config.enable_local_script_checks == is_enabled
