"""The unit under a real systemd, which runs as process 1 of its own namespaces."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import metadata
from pathlib import Path

import pytest

from tests.support.distributions import needed
from tests.support.waiting import HANG_S, block_until

ROOT = Path(__file__).parents[3]
SETTINGS = 'data_dir = "/var/lib/kvnode"\nbootstrap_expect = 1\nbind = "127.0.0.1"\n'
CGROUPS = [
    path
    for path in (Path("/sys/fs/cgroup"), Path("/sys/fs/cgroup/unified"))
    if os.access(path / "cgroup.controllers", os.R_OK) and os.access(path, os.W_OK)
]
UNITS = {
    "basic.target": "[Unit]\nDescription=basic\n",
    "sysinit.target": "[Unit]\nDescription=sysinit\n",
    "kvnode.service": (ROOT / "systemd/kvnode.service").read_text(),
    # The unit hides home directories, which may contain the interpreter.
    "kvnode.service.d/test.conf": (
        f"[Service]\nProtectHome=tmpfs\nBindReadOnlyPaths={sys.base_prefix}\n"
        "StandardOutput=append:/run/kvnode.log\n"
    ),
}

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(240),
    pytest.mark.skipif(
        os.geteuid() != 0 or not CGROUPS or not shutil.which("systemctl"),
        reason="needs root, systemd and a writable cgroup2 hierarchy",
    ),
]


class Host:
    """A booted systemd with the unit installed."""

    def __init__(self, init: int) -> None:
        self._init = init

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = ["nsenter", f"--target={self._init}", "--all", *words]
        return subprocess.run(command, capture_output=True, text=True, check=False, timeout=HANG_S)

    def succeeds(self, verb: str) -> bool:
        return self.run("systemctl", verb, "kvnode").returncode == 0

    def show(self, name: str) -> str:
        return self.run("systemctl", "show", "--value", "-p", name, "kvnode").stdout.strip()

    def configure(self, text: str) -> None:
        path = Path("/proc", str(self._init), "root", "etc/kvnode/kvnode.toml")
        path.write_text(text)
        path.chmod(0o644)

    def log(self) -> str:
        return self.run(
            "sh", "-c", "systemctl status kvnode; cat /dev/console /run/kvnode.log"
        ).stdout


@contextmanager
def cgroup() -> Iterator[Path]:
    path = CGROUPS[0] / f"kvnode-test-{os.getpid()}"
    path.mkdir()
    try:
        yield path
    finally:
        block_until(lambda: "populated 0" in (path / "cgroup.events").read_text())
        for folder, _, _ in os.walk(path, topdown=False):
            Path(folder).rmdir()


def _init_of(cgroup: Path) -> str:
    """Return the process ID of systemd once it has moved itself to ``init.scope``."""
    processes = cgroup / "init.scope/cgroup.procs"
    for pid in processes.read_text().split() if processes.exists() else ():
        if re.search(r"^NSpid:.*\t1$", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE):
            return pid
    return ""


def _install(prefix: Path) -> None:
    """Copy kvnode to ``prefix``, because the user of the unit may have no access to the checkout."""
    venv.create(prefix, symlinks=True)
    (packages,) = prefix.glob("lib/*/site-packages")
    shutil.copytree(ROOT / "kvnode", packages / "kvnode")
    for name in needed("kvnode"):
        for file in metadata.files(name):
            if file.parts[0] != ".." and file.suffix not in (".pyc", ".pth"):
                (packages / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(file.locate(), packages / file)
    command = prefix / "bin/kvnode"
    command.write_text("#!/opt/kvnode/bin/python\nfrom kvnode.cli.main import main\nmain()\n")
    command.chmod(0o755)


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    folder = tmp_path_factory.mktemp("systemd")
    for name in ("etc/test-units/kvnode.service.d", "etc/kvnode"):
        (folder / name).mkdir(parents=True)
    for name, text in UNITS.items():
        (folder / "etc/test-units" / name).write_text(text)
    (folder / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\nkvnode:x:901:901::/:/bin/false\n")
    (folder / "etc/group").write_text("root:x:0:\nkvnode:x:901:\n")
    _install(folder / "opt/kvnode")
    script = Path(__file__).with_name("systemd_host.sh")
    unshare = "unshare --kill-child --pid --mount --net --uts --ipc --cgroup"
    with cgroup() as path:
        enter = f'echo $$ > {path}/cgroup.procs && exec {unshare} sh "$@"'
        with subprocess.Popen(
            ["sh", "-c", enter, "sh", script, folder, sys.base_prefix]
        ) as process:
            try:
                booted = Host(int(block_until(lambda: _init_of(path), "systemd has started")))
                block_until(lambda: booted.show("LoadState") == "loaded", "systemd has booted")
                yield booted
            finally:
                process.kill()


def test_reload_during_a_restart_keeps_the_node(host: Host) -> None:
    host.configure(SETTINGS)
    assert host.succeeds("restart"), host.log()
    assert host.run("/opt/kvnode/bin/kvnode", "kv", "put", "a", "kept").returncode == 0
    assert host.succeeds("restart")
    assert host.succeeds("reload")
    block_until(lambda: "settings_reloaded" in host.log(), host.log)
    assert host.run("/opt/kvnode/bin/kvnode", "kv", "get", "a").stdout == "kept"

    assert host.run("systemctl", "kill", f"--signal={signal.SIGKILL:d}", "kvnode").returncode == 0
    block_until(lambda: (host.show("NRestarts"), host.show("SubState")) == ("1", "running"))
    assert host.succeeds("stop")
    assert (host.show("Result"), host.show("ExecMainStatus")) == ("success", "0")


def test_invalid_setting_fails_reload_and_restart(host: Host) -> None:
    host.configure(SETTINGS)
    assert host.succeeds("restart"), host.log()
    node = host.show("MainPID")
    host.configure(SETTINGS + 'log_level = "loud"\n')
    assert not host.succeeds("reload")
    block_until(lambda: "reload failed" in host.show("StatusText"), host.log)
    assert "log_level" in host.show("StatusText")
    host.configure(SETTINGS + 'peer_secret_file = "/etc/kvnode/missing"\n')
    assert not host.succeeds("reload")
    assert (host.show("ActiveState"), host.show("MainPID")) == ("active", node)
    assert not host.succeeds("restart")
    assert (host.show("ActiveState"), host.show("ExecMainStatus")) == ("failed", "2")
