"""Runs example commands from the documentation, one by one or as a whole procedure in a terminal."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from tests.support.procedures import ROOT, Block, Page
from tests.support.waiting import HANG_S, block_until

_FOR_A_SHELL: Final = frozenset("|&;<>()$`\\*~\n")
_ISOLATE: Final = (
    "unshare", "--net", "--pid", "--kill-child", "--mount-proc",
    *(["--map-root-user"] if os.geteuid() else []),
)  # fmt: skip
_APPLICATION: Final = """
import os, time
from kvnode.client import SyncKvnodeClient

with SyncKvnodeClient() as kv, kv.lock("application") as lock:
    last = kv.add("application/count")
    print("counting")
    while not os.path.exists("application.stop"):
        time.sleep(0.1)
        last += 1
        assert kv.add("application/count") == last
        lock.check()
os.remove("application.stop")
"""


class Ended(NamedTuple):
    """The exit code and output of a command."""

    code: int
    stdout: str
    stderr: str


def run_example(
    command: str, environment: Mapping[str, str], folder: Path, typed: str = ""
) -> Ended:
    """Run a command in a folder. A plain kvnode command runs in this process, which is faster."""
    starts_child = command.startswith(("kvnode exec ", "kvnode lock "))
    if command.startswith("kvnode ") and _FOR_A_SHELL.isdisjoint(command) and not starts_child:
        words = shlex.split(command, comments=True)[1:]
        with pytest.MonkeyPatch.context() as patch:
            patch.chdir(folder)
            done = CliRunner().invoke(app, words, env=environment, input=typed)
        return Ended(done.exit_code, done.stdout, done.stderr)
    path = f"{folder}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    ran = subprocess.run(
        ["bash", "-e", "-c", command.replace("curl ", "curl -sS ")],
        env=os.environ | environment | {"PATH": path},
        cwd=folder, input=typed, capture_output=True, text=True, timeout=100, check=False,
    )  # fmt: skip
    return Ended(ran.returncode, ran.stdout, ran.stderr)


def missing_lines(shown: str, output: str, varying: str = "…") -> list[str]:
    """Return the shown lines that the output lacks. Spacing and the matches of ``varying`` may differ."""
    printed = [" ".join(line.split()) for line in output.splitlines()]

    def is_printed(line: str) -> bool:
        pattern = ".+".join(map(re.escape, re.split(f"…|{varying}", " ".join(line.split()))))
        return any(re.fullmatch(pattern, each) for each in printed)

    return [line for line in shown.splitlines() if not is_printed(line)]


class Terminal:
    """A reader's shell in a checkout, which keeps its variables and jobs between commands.

    Its network namespace has only loopback, so commands use the manual's ports and reach no other host.
    Its PID namespace terminates all their processes when the terminal closes.
    """

    def __init__(self, home: Path) -> None:
        self.folder = home / "checkout"
        self.folder.mkdir()
        for name in ("Makefile", "examples"):
            (self.folder / name).symlink_to(ROOT / name)
        (self.folder / ".venv").symlink_to(sys.prefix)
        (home / ".curlrc").write_text("silent\nshow-error\n")  # no progress meter, as on a screen
        self._files = (home / f"command-{number}" for number in count())
        # The page itself must put kvnode on PATH.
        path = [each for each in os.get_exec_path() if not os.path.exists(f"{each}/kvnode")]
        environment = {
            "HOME": str(home),
            "PATH": ":".join([*path, "/usr/sbin", "/sbin"]),
            "LANG": "C.UTF-8",
            "PYTHONUNBUFFERED": "1",
            "MAKEFLAGS": "INSTALL=true",  # .venv is the test's own, and must not change
        }
        self.process = subprocess.Popen(
            [*_ISOLATE, "bash", "-e", "-o", "pipefail"], cwd=self.folder, env=environment,
            stdin=subprocess.PIPE, bufsize=0, start_new_session=True,
        )  # fmt: skip

    def close(self) -> None:
        with self.process:
            self.process.kill()

    def run(self, script: str) -> str:
        """Run commands, and return their output and messages. Any failed command fails the test."""
        file = next(self._files)
        output, done = file.with_suffix(".out"), file.with_suffix(".done")
        file.write_text(script)
        self.process.stdin.write(f". '{file}' </dev/null &>'{output}'; : >'{done}'\n".encode())

        def transcript() -> str:
            return f"$ {script}\n{output.read_text()}"

        block_until(
            lambda: done.exists() or self.process.poll() is not None, transcript, 2 * HANG_S
        )
        assert done.exists(), f"exit code {self.process.returncode}\n{transcript()}"
        return output.read_text()

    def fail(self, command: str) -> str:
        """Run a command that must fail, and return its output."""
        return self.run(f"if {command.strip()}; then exit 1; fi")

    def follow(self, *blocks: Block, varying: str = "…") -> str:
        """Run blocks, compare their output with the page's, and return it."""
        outputs = []
        for block in blocks:
            for command, shown in block.commands():
                outputs.append(output := self.run(command))
                missing = missing_lines(shown, output, varying)
                assert not missing, f"$ {command}\n{output}\nlacks: {missing}"
        return "".join(outputs)

    def repeat(self, command: str, pattern: str) -> re.Match[str]:
        """Repeat a command, which may fail, until its output matches."""
        return _await_match(lambda: self.run(f"{command.strip()} || true"), pattern)

    def start(self, command: str) -> Job:
        """Start a command as if in another terminal with the same variables."""
        output = next(self._files)
        output.touch()
        return Job(self, int(self.run(f"({command.strip()}) &>'{output}' & echo $!")), output)

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def add_kvnode_to_path(self) -> None:
        self.run(Page("docs/tutorials/configuration-store.md").inline("export PATH"))

    def start_cluster(self) -> None:
        """Start the empty cluster of the tutorials."""
        self.run("make up")
        self.add_kvnode_to_path()

    def start_secure_cluster(self) -> Job:
        """Start the empty cluster of the pages on ACLs, and export the variables that it prints."""
        self.add_kvnode_to_path()
        cluster = self.start(Page("docs/operations/acls.md").find("dev --secure").text)
        self.run(cluster.expect(r"(export .*\n){3}")[0])
        return cluster

    @contextmanager
    def application(self) -> Iterator[None]:
        """Run a client that holds a lock and counts. It must see no error, and no lost or repeated write."""
        self.write("application.py", _APPLICATION)
        job = self.start(".venv/bin/python application.py")
        job.expect("counting")
        yield
        self.write("application.stop", "")
        assert job.wait() == 0, job.output.read_text()


class Job(NamedTuple):
    """A command that runs in the background of a terminal."""

    terminal: Terminal
    pid: int
    """The ID of its process group, in the terminal's namespace."""
    output: Path

    def expect(self, pattern: str) -> re.Match[str]:
        """Wait until the output matches."""
        return _await_match(self.output.read_text, pattern)

    def wait(self) -> int:
        """Wait for the exit code."""
        return int(self.terminal.run(f"wait {self.pid} && echo 0 || echo $?").split()[-1])

    def stop(self, signal: str = "INT") -> None:
        """Press Ctrl-C or send another signal, and wait until the command exits."""
        self.terminal.run(f"kill -{signal} -- -{self.pid}")
        self.wait()


def _await_match(read: Callable[[], str], pattern: str) -> re.Match[str]:
    return block_until(lambda: re.search(pattern, read()), lambda: f"{pattern}\n{read()}")


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    if not shutil.which("unshare") or subprocess.call([*_ISOLATE, "true"]):
        pytest.skip("needs Linux, and root or user namespaces")
    with closing(Terminal(tmp_path)) as opened:
        opened.run("set -m")  # each job gets a process group, and does not ignore Ctrl-C
        opened.run("ip link set lo up")
        assert opened.run("ip -brief link show up | cut -d ' ' -f 1") == "lo\n"
        yield opened
