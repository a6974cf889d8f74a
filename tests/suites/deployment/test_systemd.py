"""The unit and the pages on hosts under a real systemd, which runs as process 1 of its own namespaces."""

import os
import re
import shutil
import signal
import subprocess
import sys
import tomllib
import venv
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib import metadata
from pathlib import Path
from tempfile import mkdtemp

import pytest

from kvnode import __version__
from kvnode.server.core.features import RELEASES
from tests.support import released
from tests.support.distributions import needed
from tests.support.examples import Terminal, terminal
from tests.support.procedures import Block, Page
from tests.support.waiting import HANG_S, block_until

__all__ = ["terminal"]

ROOT = Path(__file__).parents[3]
SETTINGS = 'data_dir = "/var/lib/kvnode"\nbootstrap_expect = 1\nbind = "127.0.0.1"\n'
CGROUPS = [
    path
    for path in (Path("/sys/fs/cgroup"), Path("/sys/fs/cgroup/unified"))
    if os.access(path / "cgroup.controllers", os.R_OK) and os.access(path, os.W_OK)
]
ADDRESSES = {f"n{number}": f"127.0.0.{number + 1}" for number in (1, 2, 3, 4)}
HOSTS_FILE = "".join(f"{address} {name}.example\n" for name, address in ADDRESSES.items())
FILES = {
    "passwd": "root:x:0:0::/:/bin/sh\n",
    "group": "root:x:0:\n",
    "test-units/basic.target": "[Unit]\nDescription=basic\n",
    "test-units/sysinit.target": "[Unit]\nDescription=sysinit\n",
    # The unit hides home directories, which may contain the interpreter.
    "test-units/kvnode.service.d/test.conf": (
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
    """A booted systemd."""

    def __init__(self, init: int) -> None:
        self._init = init

    def run(self, *words: str, timeout_s: float = 3 * HANG_S) -> subprocess.CompletedProcess[str]:
        command = ["nsenter", f"--target={self._init}", "--all", *words]
        return subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=timeout_s
        )

    def shell(self, script: str, timeout_s: float = 3 * HANG_S) -> None:
        """Run a script as root. Every command must succeed."""
        path = f"PATH={sys.base_prefix}/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        done = self.run(
            "env", "-i", path, "bash", "-ec", f"umask 022\n{script}", timeout_s=timeout_s
        )
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}\n{self.log()}"

    def install(self, checkout: str, commands: Block, *, compiled: bool = False) -> None:
        """Run a page's commands in a checkout. Compiling takes minutes, so it is omitted by default."""
        if not compiled:
            commands = commands.edited("HATCH_BUILD_HOOKS_ENABLE=true ", "")
        self.shell(f"cd /opt/{checkout}\n{commands.text}", timeout_s=900)
        self.shell("/opt/kvnode/bin/python -c 'import obstore'")
        assert (", compiled" in self.run("/opt/kvnode/bin/kvnode", "version").stdout) == compiled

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
def cgroup(name: str) -> Iterator[Path]:
    path = CGROUPS[0] / f"kvnode-test-{os.getpid()}-{name}"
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


@contextmanager
def boot(folder: Path, files: dict[str, str], network: str = "unshare --net") -> Iterator[Host]:
    """Boot a host with these files in ``/etc``. ``network`` is the command that enters its network."""
    for name, text in (FILES | files).items():
        (folder / "etc" / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / "etc" / name).write_text(text)
    script = Path(__file__).with_name("systemd_host.sh")
    unshare = f"{network} unshare --kill-child --pid --mount --uts --ipc --cgroup"
    with cgroup(folder.name) as path:
        enter = f'echo $$ > {path}/cgroup.procs && exec {unshare} sh "$@"'
        with subprocess.Popen(
            ["sh", "-c", enter, "sh", script, folder, os.path.realpath(sys.base_prefix)]
        ) as process:
            try:
                booted = Host(int(block_until(lambda: _init_of(path), "systemd has started")))
                block_until(lambda: booted.show("LoadState"), "systemd has booted")
                yield booted
            finally:
                process.kill()


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    """A host on which kvnode and its unit are installed."""
    folder = tmp_path_factory.mktemp("systemd")
    _install(folder / "opt/kvnode")
    files = {
        "test-units/kvnode.service": (ROOT / "systemd/kvnode.service").read_text(),
        "kvnode/kvnode.toml": "",
        "passwd": FILES["passwd"] + "kvnode:x:901:901::/:/bin/false\n",
        "group": FILES["group"] + "kvnode:x:901:\n",
    }
    with boot(folder, files) as booted:
        yield booted


@pytest.mark.gate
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


def prepare_checkouts(folder: Path, release: str) -> None:
    """Create the checkouts ``old`` and ``new``, and download the wheels that pip needs for them."""
    project = (ROOT / "pyproject.toml").read_text().replace('opt_level = "1"', 'opt_level = "0"')
    for name, source in (("old", released.tree(release)), ("new", ROOT)):
        ignore = shutil.ignore_patterns("__pycache__")
        shutil.copytree(source / "kvnode", folder / name / "kvnode", ignore=ignore)
        # The archive of a release has neither its unit nor its packaging.
        shutil.copytree(ROOT / "systemd", folder / name / "systemd")
        for file in ("README.md", "hatch_build.py"):
            shutil.copy(ROOT / file, folder / name)
        (folder / name / "pyproject.toml").write_text(project)
    declared = tomllib.loads(project)
    packages = declared["project"]["dependencies"] + declared["build-system"]["requires"]
    packages += declared["project"]["optional-dependencies"]["s3"]
    wheel = declared["tool"]["hatch"]["build"]["targets"]["wheel"]
    packages += wheel["hooks"]["custom"]["dependencies"]
    pip = [sys.executable, "-m", "pip", "wheel", "-qq", "--prefer-binary", "-w", folder / "wheels"]
    subprocess.run([*pip, *packages], check=True)


@contextmanager
def empty_host(name: str, terminal: Terminal) -> Iterator[Host]:
    """Boot a host on a loopback address of the terminal's network, with a copy of the terminal's ``opt``."""
    folder = Path(mkdtemp(prefix=name, dir=terminal.folder))
    shutil.copytree(terminal.folder / "opt", folder / "opt")
    addresses = f"KVNODE_BIND={ADDRESSES[name]} KVNODE_CLIENT={ADDRESSES[name]}"
    files = {
        "hosts": HOSTS_FILE,
        "hostname": name,
        "pip.conf": "[global]\nno-index = true\nfind-links = /opt/wheels\n",
        "test-units/kvnode.service.d/address.conf": f"[Service]\nEnvironment={addresses}\n",
    }
    with boot(folder, files, f"nsenter --net --target={terminal.process.pid}") as booted:
        booted.shell("""
            mount --bind /etc/test-units /etc/systemd/system
            mkdir /run/bin /run/overlay
            layers=lowerdir=/usr/local/bin,upperdir=/run/bin,workdir=/run/overlay
            mount -t overlay -o $layers none /usr/local/bin
        """)
        yield booted


def change_hosts(terminal: Terminal, n1: Host, install: Block) -> None:
    """Add n4 and retire n1. Then lose n4, and replace it under the same name."""
    page = Page("docs/operations/changing-hosts.md")
    configure, check, leave, check_gone = page.rest()
    is_complete = r"^Healthy.*1 voter can fail(?s:.*)\nname.*\nn2 .*\nn3 .*\nn4 .* true .*\n(?!n\d)"
    terminal.follow(configure)
    terminal.run("cp -rp config-n4 opt/new/config")
    terminal.run("export KVNODE_HTTP_ADDR=https://n2.example:8500,https://n3.example:8500")
    with terminal.application():
        with empty_host("n4", terminal) as n4:
            n4.install("new", install, compiled=True)
            terminal.repeat(check.text, r"(?m)^n4 .* true ")
            terminal.follow(leave)
            block_until(lambda: n1.show("ActiveState") == "inactive", n1.log)
            n1.shell(page.inline("systemctl disable"))
            terminal.repeat(check_gone.text, is_complete)
        terminal.repeat(check.text, "no voter can fail")
        with empty_host("n4", terminal) as n4:
            n4.install("new", install)
            terminal.repeat(check.text, is_complete)


@pytest.mark.soak
@pytest.mark.timeout(2400)
def test_pages_install_upgrade_roll_back_and_replace_hosts(terminal: Terminal) -> None:
    release = released.PREVIOUS
    prepare_checkouts(terminal.folder / "opt", release)
    terminal.add_kvnode_to_path()
    terminal.write("hosts", HOSTS_FILE)
    terminal.run("mount --bind hosts /etc/hosts")
    configure, install, create_tokens, back_up = Page("docs/operations/hosts.md").rest()
    page = Page("docs/operations/upgrades.md")
    prepare, build, switch, watch, check = page.rest()
    replace = build.edited("kvnode.toml\n", f"kvnode.toml &&\n{switch.text}")
    ((upgrade_status, _),) = watch.commands()
    ((upgrade_check, _),) = check.commands()
    go_back = page.inline("sh systemd/switch-version.sh")

    def await_ready(name: str) -> None:
        url = f"https://{name}.example:8500/health/ready"
        terminal.repeat(f"curl --cacert ca/ca.crt -w ' %{{http_code}}' {url}", " 200$")

    def roll_out(version: str, compiled_on: str = "") -> None:
        leader = terminal.repeat("kvnode status", r"Healthy: (\w+) is the leader")[1]
        for name in sorted(hosts, key=lambda name: name == leader):
            if version == release:
                hosts[name].shell(f"cd /opt/new; {go_back}")
            else:
                hosts[name].install("new", replace, compiled=name == compiled_on)
            await_ready(name)
            terminal.repeat(upgrade_status, rf"(?m)^{name} +{re.escape(version)}")

    terminal.follow(configure)
    terminal.run("cp -rp config opt/old/")
    with ExitStack() as stack:
        hosts = {
            name: stack.enter_context(empty_host(name, terminal)) for name in ("n1", "n2", "n3")
        }
        for each in hosts.values():
            each.install("old", install)
        terminal.follow(create_tokens, back_up)
        terminal.repeat("kvnode status", "Healthy")
        with terminal.application():
            terminal.follow(prepare)
            node = hosts["n1"].show("MainPID")
            failed_download = f"export PIP_FIND_LINKS=/var/tmp; cd /opt/new\n{replace.text}"
            hosts["n1"].shell(f"! ({failed_download})")
            interpreted = replace.edited("HATCH_BUILD_HOOKS_ENABLE=true ", "").text
            hosts["n1"].shell(f"""
                chmod 600 /etc/kvnode/peer-secret; cd /opt/new
                if ({interpreted}) > /tmp/log; then exit 1; fi
                grep 'Blocker: .*peer-secret' /tmp/log; chmod 640 /etc/kvnode/peer-secret
            """, timeout_s=900)  # fmt: skip
            assert hosts["n1"].show("MainPID") == node

            roll_out(__version__)
            roll_out(release)
            roll_out(__version__, compiled_on="n2")
            terminal.run(page.inline("kvnode operator upgrade finalize") + " --yes")
            terminal.repeat(upgrade_status, f"feature level is {max(RELEASES)}")
            hosts["n1"].shell(f"cd /opt/new; if {go_back}; then exit 1; fi")
            hosts["n1"].shell(f"/opt/kvnode/bin/{upgrade_check}")
            await_ready("n1")
            terminal.repeat(upgrade_status, rf"(?m)^n1 +{re.escape(__version__)} .* alive")
        change_hosts(terminal, hosts["n1"], install)
