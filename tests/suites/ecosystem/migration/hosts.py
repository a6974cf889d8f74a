"""The hosts of the migration pages, as namespaces inside a terminal, which is the workstation.

Each has its own name, address, firewall, ``/etc``, ``/run`` and ``/var/lib``. They share one folder.
"""

import shlex
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.suites.ecosystem.testbed import PROGRAMS
from tests.support.consul import find_consul
from tests.support.examples import Job, Terminal

CONSUL_SERVERS: Final = ("consul1", "consul2", "consul3")
KVNODE_SERVERS: Final = ("n1", "n2", "n3")
WEB_HOSTS: Final = ("web1", "web2")
PROXY: Final = "consul"
ADDRESSES: Final = {
    name: f"192.0.2.{number}"
    for first, names in {
        2: (PROXY, "kv"),
        11: CONSUL_SERVERS,
        21: KVNODE_SERVERS,
        31: WEB_HOSTS,
    }.items()
    for number, name in enumerate(names, first)
}

_WORKSTATION: Final = """
chmod +x bin/systemctl
export PATH=$PWD/bin:$PATH
mount --bind etc/hosts /etc/hosts
cp -r /etc/{passwd,group,ld.so.cache,alternatives} etc/
ip link add name lan type bridge
ip address add 192.0.2.1/24 dev lan
ip link set lan up
"""
_BOOT: Final = """
mkdir -p {name}/run/haproxy {name}/var/lib
cp -r etc {name}/
for folder in etc run var/lib; do mount --no-mtab --bind {name}/$folder /$folder; done
hostname {name}
ip link add name eth0 type veth peer name {name} netns 1
ip address add {address}/24 dev eth0
ip link set eth0 up
ip link set lo up
ip route add default dev eth0
echo booted as $$.
exec sleep infinity
"""


class Hosts:
    """Boots the hosts, and runs commands on them with the workstation's exported variables."""

    def __init__(self, terminal: Terminal) -> None:
        self.terminal = terminal
        self._pids: dict[str, str] = {}
        names = "".join(f"{address} {name}.example {name}\n" for name, address in ADDRESSES.items())
        terminal.write("etc/hosts", f"127.0.0.1 localhost\n{names}")
        systemctl = Path(__file__).with_name("systemctl.py").read_text()
        terminal.write("bin/systemctl", f"#!{sys.executable}\n{systemctl}")
        (terminal.folder / "bin/consul").symlink_to(find_consul())
        (terminal.folder / "bin/vault").symlink_to(f"{PROGRAMS}/vault")
        terminal.add_kvnode_to_path()
        terminal.run(_WORKSTATION)
        for name, address in ADDRESSES.items():
            boot = shlex.quote(_BOOT.format(name=name, address=address))
            job = terminal.start(f"unshare --net --mount --uts bash -ec {boot}")
            self._pids[name] = job.expect(r"booted as (\d+)\.")[1]
            terminal.run(f"ip link set {name} master lan up")

    def command(self, host: str, script: str) -> str:
        """Return the workstation's command that runs a script on a host."""
        enter = f"nsenter --target {self._pids[host]} --net --mount --uts --wd"
        return f"{enter} bash -e -o pipefail -c {shlex.quote(script)}"

    def run(self, host: str, script: str) -> str:
        return self.terminal.run(self.command(host, script))

    def start(self, host: str, script: str) -> Job:
        return self.terminal.start(self.command(host, script))

    def run_on_each(self, hosts: Iterable[str], script: str) -> None:
        """Run a script on several hosts in parallel."""
        for job in [self.start(host, script) for host in hosts]:
            assert job.wait() == 0, f"{script}\n{job.output.read_text()}"

    @contextmanager
    def tunnel(self, host: str, local_port: str, target: str) -> Iterator[None]:
        """Forward a port of the workstation to an address on a host, as ``ssh -L`` does."""
        self.terminal.write("tunnel.sh", "exec " + self.command(host, f"exec socat - TCP:{target}"))
        listen = f"TCP-LISTEN:{local_port},fork,reuseaddr,bind=127.0.0.1"
        job = self.terminal.start(f"socat -d -d {listen} 'EXEC:bash tunnel.sh'")
        job.expect("listening on")
        yield
        job.stop("TERM")

    def write(self, host: str, path: str, text: str) -> None:
        self.terminal.write(host + path, text)

    def add_service(self, host: str, command: str) -> None:
        """Install and start a unit that is named after its program."""
        unit = command.split(maxsplit=1)[0]
        self.write(host, f"/etc/systemd/system/{unit}.service", f"[Service]\nExecStart={command}\n")
        self.run(host, f"systemctl start {unit}")
