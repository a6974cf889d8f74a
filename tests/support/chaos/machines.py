"""Simulated machines with their own network, mounts and disk, and probes for kernel support.

A *machine* is an idle process (``sleep``) in new network and mount namespaces, in which nodes are
started. The namespaces are anonymous, so they disappear with their last process, together with the TUN
device and the mounted volume. The idle process and the nodes exit when the test does
(``PR_SET_PDEATHSIG``), so nothing is left behind even if the test is killed.

Packets pass through ``netswitch``. A *volume* is an ext4 image mounted through a loop device. A test
can fill it or cut its power. A power cut uses the ext4 shutdown ioctl without flushing the journal, so
unsynced data is lost as on a real machine.
"""

import fcntl
import json
import os
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

from tests.support.chaos.netswitch import TUN_DEVICE, Link, enter_network

SUBNET = "10.77.0"
"""The subnet exists only inside the namespaces, so it cannot collide with a real one."""
DEVICE = "net0"
_TOOLS = ("unshare", "nsenter", "setpriv", "ip")
_PATH = f"{os.environ.get('PATH', '')}:/usr/local/sbin:/usr/sbin:/sbin"
_EXT4_IOC_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = 2
_FAKETIME = ("/usr/lib/*/faketime/libfaketimeMT.so.1", "/usr/lib*/faketime/libfaketimeMT.so.1")
ROOT = Path(__file__).parents[3]

# -- capability probes ------------------------------------------------------------------------------


def tool(name: str) -> str | None:
    """Return the path of a program, also searching the sbin directories."""
    return shutil.which(name, path=_PATH)


@cache
def lacks_machines() -> str:
    """Return why machines cannot be created on this host, or an empty string if they can."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "network namespaces need root on Linux"
    missing = [name for name in _TOOLS if tool(name) is None]
    if missing:
        return f"not installed: {', '.join(missing)}"
    if not os.path.exists(TUN_DEVICE):
        return f"the kernel has no {TUN_DEVICE}"
    tried = subprocess.run(
        [str(tool("unshare")), "--net", "--mount", str(tool("ip")), "tuntap", "add", "mode", "tun",
         "name", DEVICE],
        capture_output=True, check=False, text=True,
    )  # fmt: skip
    return f"cannot create a TUN device: {tried.stderr.strip()}" if tried.returncode else ""


@cache
def lacks_strace() -> str:
    """Return why strace cannot inject errors on this host, or an empty string if it can."""
    if tool("strace") is None:
        return "strace is not installed"
    with tempfile.NamedTemporaryFile() as file:
        tried = subprocess.run(
            [str(tool("strace")), "-f", "-o", "/dev/null", "-e", "trace=fdatasync",
             "-e", "inject=fdatasync:error=EIO:when=1", sys.executable, "-c",
             f"import os; os.fdatasync(os.open({file.name!r}, os.O_RDWR))"],
            capture_output=True, check=False, text=True,
        )  # fmt: skip
    if tried.returncode == 0 or "Input/output error" not in tried.stderr:
        return f"strace cannot inject errors here: {tried.stderr.strip()[-200:]}"
    return ""


@cache
def lacks_volumes() -> str:
    """Return why an ext4 image cannot be mounted on this host, or an empty string if it can."""
    missing = [name for name in ("mkfs.ext4", "mount", "umount") if tool(name) is None]
    if missing:
        return f"not installed: {', '.join(missing)}"
    if lacks_machines():
        return lacks_machines()
    with tempfile.TemporaryDirectory() as folder:
        image = Path(folder) / "image"
        with image.open("wb") as file:
            file.truncate(8 << 20)
        tried = subprocess.run(
            [str(tool("unshare")), "--mount", "--propagation", "private", "sh", "-c",
             f"{tool('mkfs.ext4')} -q -F '{image}' && mkdir '{folder}/at' && "
             f"{tool('mount')} -o loop '{image}' '{folder}/at'"],
            capture_output=True, check=False, text=True,
        )  # fmt: skip
    return f"cannot mount an ext4 image: {tried.stderr.strip()}" if tried.returncode else ""


@cache
def faketime_library() -> str:
    """Return the path of libfaketime, or an empty string if it is missing or does not work."""
    for pattern in _FAKETIME:
        for found in sorted(Path("/").glob(pattern.lstrip("/"))):
            tried = subprocess.run(
                [sys.executable, "-c", "import time; print(time.time() - time.monotonic())"],
                env={**os.environ, "LD_PRELOAD": str(found), "FAKETIME": "+1000d",
                     "FAKETIME_DONT_FAKE_MONOTONIC": "1"},
                capture_output=True, check=False, text=True,
            )  # fmt: skip
            plain = subprocess.run(
                [sys.executable, "-c", "import time; print(time.time() - time.monotonic())"],
                capture_output=True,
                check=True,
                text=True,
            )
            if tried.returncode == 0 and float(tried.stdout) - float(plain.stdout) > 999 * 86400:
                return str(found)
    return ""


def lacks_faketime() -> str:
    """Return why clocks cannot be faked on this host, or an empty string if they can."""
    return "" if faketime_library() else "libfaketime is not installed, or does not work here"


# -- machines ---------------------------------------------------------------------------------------


class NamespaceMachine:
    """A network namespace and a mount namespace, kept alive by an idle process."""

    def __init__(self, number: int, directory: Path) -> None:
        """Create the namespaces and a TUN device with the address ``10.77.0.<number>``."""
        self.number = number
        self.directory = directory
        self.address = f"{SUBNET}.{number}"
        self.volume: Volume | None = None
        directory.mkdir(parents=True, exist_ok=True)
        self._holder = subprocess.Popen(
            [str(tool("setpriv")), "--pdeathsig", "KILL", str(tool("unshare")), "--net",
             "--mount", "--propagation", "private", "sh", "-c",
             "echo ready; exec sleep infinity >/dev/null"],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, start_new_session=True,
        )  # fmt: skip
        assert self._holder.stdout is not None
        with self._holder.stdout as output:
            if output.readline() != b"ready\n":
                raise OSError(f"cannot create machine {number}")
        self.run("ip", "link", "set", "lo", "up")
        self.run("ip", "tuntap", "add", "mode", "tun", "name", DEVICE)
        self.run("ip", "addr", "add", f"{self.address}/24", "dev", DEVICE)
        self.run("ip", "link", "set", DEVICE, "up", "mtu", "1500")

    @property
    def pid(self) -> int:
        return self._holder.pid

    def wrapper(self, *inside: str) -> list[str]:
        """Return a command prefix that executes a program on this machine and kills it with the test.

        Args:
            inside: Arguments to insert before the program, such as a strace command.
        """
        return [str(tool("setpriv")), "--pdeathsig", "KILL", *self._enter, *inside]

    @property
    def _enter(self) -> list[str]:
        return [str(tool("nsenter")), "--target", str(self.pid), "--net", "--mount", "--"]

    def run(self, *command: str, check: bool = True) -> str:
        """Run a short command on this machine and return its standard output.

        Raises:
            OSError: The command failed. The message contains its standard error.
        """
        found = tool(command[0]) or command[0]
        done = subprocess.run(
            [*self._enter, found, *command[1:]], capture_output=True, check=False, text=True
        )
        if check and done.returncode != 0:
            raise OSError(f"{' '.join(command)}: {done.stderr.strip() or done.returncode}")
        return done.stdout

    def readdress(self, number: int) -> None:
        """Replace the machine's address. Call ``SwitchedNetwork.announce`` to route the new one."""
        self.run("ip", "addr", "flush", "dev", DEVICE)
        self.address = f"{SUBNET}.{number}"
        self.run("ip", "addr", "add", f"{self.address}/24", "dev", DEVICE)

    def inside(self, path: Path) -> Path:
        """Translate a path in the machine's mount namespace to one that the test process can open."""
        return Path(f"/proc/{self.pid}/root") / str(path).lstrip("/")

    def socket(self, *_: Any) -> socket.socket:
        """Create a TCP socket in the machine's network namespace for use by the test process."""
        home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        try:
            enter_network(f"/proc/{self.pid}/ns/net")
            try:
                sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
            finally:
                enter_network(f"/proc/thread-self/fd/{home}")
        finally:
            os.close(home)
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return sock

    def close(self) -> None:
        """Destroy the machine. Its processes must have exited. Idempotent."""
        if self.volume is not None:
            self.volume.unmount()
        self._holder.kill()
        self._holder.wait()


class Volume:
    """An ext4 image that is mounted on one machine at ``path``."""

    def __init__(self, machine: NamespaceMachine, size_mib: int, name: str = "volume") -> None:
        """Create, format and mount the image. The volumes of one machine need different names."""
        self.machine = machine
        self.size = size_mib << 20
        self.path = machine.directory / name
        self.path.mkdir()
        self._image = machine.directory / f"{name}.ext4"
        self._mounted = False
        self._format()
        self.mount()
        machine.volume = self

    def _format(self) -> None:
        with self._image.open("wb") as image:
            image.truncate(self.size)
        subprocess.run(
            [str(tool("mkfs.ext4")), "-q", "-F", "-m", "0", "-E", "nodiscard", str(self._image)],
            check=True, capture_output=True,
        )  # fmt: skip

    @property
    def seen(self) -> Path:
        """The mount point as the test process sees it."""
        return self.machine.inside(self.path)

    def mount(self) -> None:
        """Mount the volume. ext4 replays its journal after an unclean shutdown."""
        assert not self._mounted
        self.machine.run("mount", "-o", "loop", str(self._image), str(self.path))
        self._mounted = True

    def unmount(self) -> None:
        """Unmount the volume, which must have no open files. Idempotent."""
        if self._mounted:
            self.machine.run("umount", str(self.path))
            self._mounted = False

    def cut_power(self) -> None:
        """Discard unsynced data. Every access fails until the volume is mounted again."""
        fd = os.open(self.seen, os.O_RDONLY)
        try:
            fcntl.ioctl(fd, _EXT4_IOC_SHUTDOWN, struct.pack("I", _NO_LOG_FLUSH))
        finally:
            os.close(fd)

    def wipe(self) -> None:
        """Replace the volume with an empty one."""
        self.unmount()
        self._format()
        self.mount()

    def delete(self) -> None:
        """Unmount the volume, and free the space of its image."""
        self.unmount()
        self._image.unlink()

    def free_bytes(self) -> int:
        """Return the free space in bytes."""
        found = os.statvfs(self.seen)
        return found.f_bavail * found.f_frsize

    def fill(self, leave: int) -> None:
        """Grow a ballast file until only ``leave`` bytes are free."""
        ballast = self.seen / "ballast"
        with ballast.open("ab") as file:
            while (step := min(self.free_bytes() - leave, 1 << 20)) > 4096:
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)

    def relieve(self) -> None:
        """Delete the ballast file that ``fill`` created. Idempotent."""
        (self.seen / "ballast").unlink(missing_ok=True)


# -- the network ------------------------------------------------------------------------------------


class SwitchedNetwork:
    """Controls the switch process that connects the machines, and the faults of each link."""

    def __init__(self, machines: Sequence[NamespaceMachine], *, seed: int = 0) -> None:
        """Start the switch and attach the machines to it."""
        self._machines = list(machines)
        self._links: dict[tuple[int, int], Link] = {}
        script = Path(__file__).with_name("netswitch.py")
        self._process = subprocess.Popen(
            [str(tool("setpriv")), "--pdeathsig", "KILL", sys.executable, str(script), str(seed)],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True,
        )  # fmt: skip
        for machine in machines:
            attach = {"port": machine.number, "pid": machine.pid, "device": DEVICE}
            self._command({"attach": attach})
        self.announce()

    def announce(self) -> None:
        """Send the current address of each machine to the switch."""
        self._command({"addresses": {m.address: m.number for m in self._machines}})

    def set(self, links: dict[tuple[NamespaceMachine, NamespaceMachine], Link]) -> None:
        """Configure directed links, keyed by (source, target). ``Link()`` has no faults."""
        for (source, target), link in links.items():
            self._links[source.number, target.number] = link
        self._send()

    def cut(
        self,
        side: Sequence[NamespaceMachine],
        other: Sequence[NamespaceMachine],
        *,
        both: bool = True,
    ) -> None:
        """Drop all packets from ``side`` to ``other``, and in reverse unless ``both`` is false."""
        links = {(a, b): Link(cut=True) for a in side for b in other if a is not b}
        if both:
            links |= {(b, a): link for (a, b), link in links.items()}
        self.set(links)

    def everywhere(self, among: Sequence[NamespaceMachine], link: Link) -> None:
        """Apply the same fault to every link between the given machines."""
        self.set({(a, b): link for a in among for b in among if a is not b})

    def heal(self) -> None:
        """Remove all network faults."""
        self._links.clear()
        self._send()

    def counts(self) -> dict[str, int]:
        """Return the switch's packet counters: carried, cut, lost, duplicated, delayed and refused."""
        response = self._command({"count": True})
        return {name: int(value) for name, value in response.items() if name != "ok"}

    def _send(self) -> None:
        rules = [
            {"source": source, "target": target, **vars(link)}
            for (source, target), link in self._links.items()
        ]
        self._command({"links": rules})

    def _command(self, command: dict[str, Any]) -> dict[str, Any]:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(json.dumps(command).encode() + b"\n")
        self._process.stdin.flush()
        response = json.loads(self._process.stdout.readline() or b"{}")
        if not response.get("ok"):
            raise OSError(f"the switch rejected {command}: {response.get('error', 'it exited')}")
        return dict(response)

    def close(self) -> None:
        """Stop the switch. Idempotent."""
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()
        self._process.kill()
        self._process.wait()


@contextmanager
def open_sandbox(directory: Path, count: int, *, seed: int = 0) -> Iterator[Sandbox]:
    """Create and connect ``count`` node machines and one client machine. Destroy them on exit.

    The caller must first stop all processes that it started on the machines.
    """
    created: list[NamespaceMachine] = []
    network: SwitchedNetwork | None = None
    try:
        for number in range(1, count + 2):
            machine = NamespaceMachine(number, directory / f"machine-{number}")
            created.append(machine)  # one at a time, so that a failure closes the earlier ones
        network = SwitchedNetwork(created, seed=seed)
        yield Sandbox(created[:count], created[count], network)
    finally:
        if network is not None:
            network.close()
        for machine in created:
            machine.close()


class Sandbox:
    """The node machines, the client machine and the network between them."""

    def __init__(
        self, machines: list[NamespaceMachine], clients: NamespaceMachine, network: SwitchedNetwork
    ) -> None:
        self.machines = machines
        self.clients = clients
        self.network = network
