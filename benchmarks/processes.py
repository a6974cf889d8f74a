"""Starts child processes that cannot outlive the benchmark, measures them through /proc, and stops
them.

This module works only on Linux.
"""

import ctypes
import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

_PR_SET_PDEATHSIG = 1
_LIBC = ctypes.CDLL(None, use_errno=True)
_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
_GRACE_S = 8.0
"""Delay between SIGTERM and SIGKILL."""

_PORTS = range(20_000, 32_000)
"""Below Linux's ephemeral port range, from which outgoing connections can take a port at any time."""


class HarnessError(Exception):
    """The benchmark cannot continue, because a process failed or a result did not pass verification."""


def free_ports(count: int) -> list[int]:
    """Return distinct loopback ports that are currently free for both TCP and UDP."""
    ports: list[int] = []
    for port in random.sample(_PORTS, len(_PORTS)):
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
        ports.append(port)
        if len(ports) == count:
            return ports
    raise HarnessError("no free ports on loopback")


@dataclass(frozen=True, slots=True)
class Memory:
    """Resident memory of one process, in KiB.

    ``anonymous`` excludes mapped files (etcd's bbolt file, shared libraries), which the kernel can
    evict.
    """

    resident: int
    anonymous: int


def parse_status(text: str) -> Memory:
    """Parse the memory usage from the content of ``/proc/<pid>/status``."""
    fields = dict(line.split(":", 1) for line in text.splitlines() if ":" in line)
    return Memory(
        resident=int(fields["VmRSS"].split()[0]), anonymous=int(fields["RssAnon"].split()[0])
    )


def parse_stat_kernel_ticks(text: str) -> int:
    """Parse the system clock ticks from the content of ``/proc/<pid>/stat``.

    The command name can contain spaces and parentheses, so fields are counted from the last ``)``.
    """
    return int(text.rpartition(")")[2].split()[12])


def parse_busy_ticks(text: str) -> int:
    """Parse the machine's busy clock ticks, including steal time, from the content of ``/proc/stat``."""
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(
        int, text.splitlines()[0].split()[1:9]
    )
    return user + nice + system + irq + softirq + steal


def machine_busy_s() -> float:
    """Return the CPU seconds used by the whole machine since boot."""
    return parse_busy_ticks(Path("/proc/stat").read_text()) / _TICKS_PER_SECOND


def _die_with_parent() -> None:
    """Have the kernel kill the calling child when its parent dies, even if the parent runs no cleanup."""
    _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)


class Process:
    """A child process with a log file. It runs in its own session, so Ctrl-C reaches only the harness."""

    def __init__(
        self,
        name: str,
        argv: Sequence[str],
        *,
        log: Path,
        cwd: Path | None = None,
        env: Mapping[str, str] | None = None,
    ) -> None:
        """Start ``argv``; its stdout and stderr go to ``log``."""
        self.name = name
        self.log = log
        with log.open("ab") as output:
            self._child = subprocess.Popen(
                list(argv),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                cwd=cwd,
                env=dict(env) if env is not None else None,
                start_new_session=True,
                preexec_fn=_die_with_parent,
            )

    @property
    def alive(self) -> bool:
        return self._child.poll() is None

    def check_alive(self) -> None:
        """Raise `HarnessError` with the tail of the log if the process has exited."""
        if not self.alive:
            heading = f"{self.name} exited with code {self._child.returncode}:"
            raise HarnessError("\n".join([heading, *self.tail(15)]))

    def tail(self, lines: int) -> list[str]:
        """Return the last lines of the log."""
        return self.log.read_text(errors="replace").splitlines()[-lines:]

    def cpu_s(self) -> float:
        """Return the CPU seconds used so far by all threads."""
        clock = ctypes.c_int()
        if number := _LIBC.clock_getcpuclockid(self._child.pid, ctypes.byref(clock)):
            raise OSError(number, f"{self.name}: {os.strerror(number)}")
        return time.clock_gettime(clock.value)

    def kernel_s(self) -> float:
        """Return the part of ``cpu_s`` that was spent in the kernel."""
        text = Path(f"/proc/{self._child.pid}/stat").read_text()
        return parse_stat_kernel_ticks(text) / _TICKS_PER_SECOND

    def written_bytes(self) -> int:
        """Return the bytes that the process has caused to be written to storage."""
        _, _, rest = Path(f"/proc/{self._child.pid}/io").read_text().partition("\nwrite_bytes:")
        return int(rest.split()[0])

    def memory(self) -> Memory:
        return parse_status(Path(f"/proc/{self._child.pid}/status").read_text())

    def take_peak_kib(self) -> int:
        """Return the peak resident memory since the previous call, and reset the peak."""
        self.check_alive()
        _, _, rest = Path(f"/proc/{self._child.pid}/status").read_text().partition("VmHWM:")
        Path(f"/proc/{self._child.pid}/clear_refs").write_text("5")  # see proc(5)
        return int(rest.split()[0])

    def stop(self, grace_s: float = _GRACE_S) -> None:
        """Send SIGTERM, and SIGKILL if the process is still running after ``grace_s``."""
        self._child.terminate()
        try:
            self._child.wait(grace_s)
        except subprocess.TimeoutExpired:
            self._child.kill()
            self._child.wait()
