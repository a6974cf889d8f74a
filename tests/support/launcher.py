"""Starts test nodes quickly by forking them from a process that has already imported kvnode.

Importing kvnode takes most of a second of CPU time. Each fork is a separate process with its own ID,
memory, files and signals, and then runs ``python -m kvnode`` normally.

Tests call ``launch``. When run as a script, this file is the launcher::

    tests (launch) --> launcher --> keeper --> node

A node's keeper waits for it and reports its exit code. All of them exit when the test process does.
That needs Linux, so other systems start each node as a plain subprocess.
"""

import atexit
import ctypes
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).parents[2]
IS_LINUX: Final = sys.platform == "linux"
_PR_SET_PDEATHSIG: Final = 1
_CLONE_NEWNS: Final = 0x00020000
_CLONE_NEWNET: Final = 0x40000000
_ANSWER_BYTES: Final = 32
_SHAPING: Final = ("PYTHON", "SSL_", "MALLOC_")
"""Prefixes of the variables that Python, its modules and the C library read at startup."""
_READ: Final = (
    "uvloop",
    "kvnode.cli.main",
    "kvnode.cli.commands.agent",
    "kvnode.server.agent.main",
)
"""The modules that the launcher imports in advance."""
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


# --- in the tests' process -------------------------------------------------------------------------------


class Launched:
    """The part of ``subprocess.Popen`` that tests use, for a process forked by the launcher."""

    ended_cpu_s = 0.0
    """The CPU time of all such processes that have ended. ``os.times`` omits them."""

    def __init__(self, pid: int, end: int) -> None:
        """``end`` is a socket on which the keeper sends the exit code and the CPU time."""
        self.pid = pid
        self.returncode: int | None = None
        self._end = end
        self._reading = threading.Lock()

    def __del__(self) -> None:
        os.close(self._end)

    def poll(self) -> int | None:
        return self._ended(0.0)

    def wait(self, timeout: float | None = None) -> int:
        code = self._ended(timeout)
        if code is None:
            raise subprocess.TimeoutExpired(f"node {self.pid}", timeout or 0.0)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):  # it has just exited
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def _ended(self, timeout_s: float | None) -> int | None:
        if self.returncode is None:
            poll = select.poll()
            poll.register(self._end, select.POLLIN)
            if poll.poll(None if timeout_s is None else timeout_s * 1000):
                with self._reading:
                    if self.returncode is None:
                        # A killed keeper sends nothing, and its node dies with it.
                        answer = os.read(self._end, _ANSWER_BYTES).split()
                        code, cpu_s = answer or (-signal.SIGKILL, 0)
                        self.returncode = int(code)
                        Launched.ended_cpu_s += float(cpu_s)
        return self.returncode


def launch(
    words: Sequence[str],
    log: int,
    environment: Mapping[str, str],
    machine: int | None = None,
    directory: Path = ROOT,
) -> Launched | subprocess.Popen[bytes]:
    """Run ``python -m kvnode`` in a forked process, or in a plain subprocess if this is not Linux.

    Args:
        words: The command-line arguments.
        log: The file descriptor for its standard output and error.
        environment: Its complete environment.
        machine: The ID of a process whose network and mount namespaces it joins.
        directory: Its working directory.
    """
    if not IS_LINUX:
        assert machine is None, "namespaces need Linux"
        return spawn(
            [sys.executable, "-P", "-m", "kvnode", *words], log, environment, cwd=directory
        )
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs:
        order = {
            "words": list(words), "environment": dict(environment), "machine": machine,
            "directory": str(directory),
        }  # fmt: skip
        socket.send_fds(
            _launcher(environment), [json.dumps(order).encode()], [log, theirs.fileno()]
        )
    pid = ours.recv(_ANSWER_BYTES)
    if not pid:
        ours.close()
        raise OSError("the launcher started no node: its error is above")
    return Launched(int(pid), ours.detach())


def spawn(
    command: Sequence[str], log: int, environment: Mapping[str, str], **options: Any
) -> subprocess.Popen[bytes]:
    """Start a plain subprocess in its own session, with its output in the file descriptor ``log``."""
    return subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=dict(environment),
        start_new_session=True, **options,
    )  # fmt: skip


_launchers: dict[tuple[str, ...], socket.socket] = {}


def _launcher(environment: Mapping[str, str]) -> socket.socket:
    """Return a socket to a launcher that was started with the same startup-relevant variables."""
    key = tuple(
        sorted(f"{name}={environment[name]}" for name in environment if name.startswith(_SHAPING))
    )
    if key not in _launchers:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            process = subprocess.Popen(
                [sys.executable, "-P", __file__, str(theirs.fileno())],
                pass_fds=[theirs.fileno()], env=dict(environment), stdin=subprocess.DEVNULL, cwd=ROOT,
                start_new_session=True,  # after Ctrl-C, the cleanup must still learn when nodes exit
            )  # fmt: skip
        _launchers[key] = ours
        atexit.register(process.wait)
        atexit.register(ours.close)  # runs first, and makes the launcher exit
    return _launchers[key]


# --- the launcher, and what it forks ---------------------------------------------------------------------


def main(orders: socket.socket) -> None:
    """Fork a keeper for each request. This function returns only in the nodes."""
    for module in _READ:
        with suppress(ModuleNotFoundError):  # a released version may have it under another name
            importlib.import_module(module)
    gc.collect()
    gc.freeze()  # otherwise each node's first collection would copy all shared pages
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # keepers are not waited for
    while True:
        text, files, _, _ = socket.recv_fds(orders, 1 << 20, 2)
        if not text:
            sys.exit(0)
        if os.fork() == 0:
            orders.close()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            end_with_parent()
            if _keep(json.loads(text), *files):
                return
        for file in files:
            os.close(file)


def _keep(order: dict[str, Any], log: int, end: int) -> bool:
    """Fork the node and report its exit code. This function returns only in the node."""
    if order["machine"] is not None:
        _enter(order["machine"])
    pid = os.fork()
    if pid:
        os.write(end, str(pid).encode())
        os.close(log)
        _, status, usage = os.wait4(pid, 0)
        cpu_s = usage.ru_utime + usage.ru_stime
        os.write(end, f"{os.waitstatus_to_exitcode(status)} {cpu_s:.3f}".encode())
        os._exit(0)
    end_with_parent()
    os.setsid()
    os.chdir(order["directory"])
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.close(log)
    os.close(end)
    os.environ.clear()
    os.environ.update(order["environment"])
    sys.argv = ["kvnode", *order["words"]]
    # a node may re-execute itself
    sys.orig_argv = [sys.executable, "-m", "kvnode", *order["words"]]
    return True


def end_with_parent() -> None:
    """Have the kernel kill this process when its parent exits. Only Linux supports that."""
    if IS_LINUX:
        _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _enter(machine: int) -> None:
    """Join the network and mount namespaces of a process, like nsenter(1)."""
    kinds = {"net": _CLONE_NEWNET, "mnt": _CLONE_NEWNS}
    opened = {
        os.open(f"/proc/{machine}/ns/{name}", os.O_RDONLY): kind for name, kind in kinds.items()
    }
    for file, kind in opened.items():
        if _LIBC.setns(file, kind):
            raise OSError(ctypes.get_errno(), f"cannot enter the machine of process {machine}")
        os.close(file)


if __name__ == "__main__":
    main(socket.socket(fileno=int(sys.argv[1])))
    runpy.run_module("kvnode", run_name="__main__", alter_sys=True)
