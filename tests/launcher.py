"""Starts nodes quickly: their modules have been read already.

Reading them costs most of a second of processor time, half of what a test with real nodes used to take. One
process reads them once, and each node is a fork of it: a process with its own id, memory, files and signals,
which then runs ``python -m kvnode`` as ever.

``launch`` is for the tests. Run as a program, this file is the launcher::

    tests (launch) --> launcher --> keeper --> node

A node's keeper waits for it and tells how it ended. When the tests' process ends, all the others do.
"""

from __future__ import annotations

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

ROOT: Final = Path(__file__).parent.parent
_PR_SET_PDEATHSIG: Final = 1
_CLONE_NEWNS: Final = 0x00020000
_CLONE_NEWNET: Final = 0x40000000
_ANSWER_BYTES: Final = 16
_SHAPING: Final = ("PYTHON", "SSL_", "MALLOC_")
"""Variables that Python, its modules and the C library read when they begin."""
_READ: Final = ("uvloop", "kvnode.cli.main", "kvnode.cli.commands.agent", "kvnode.agent")
"""What nodes would read otherwise, each for itself."""
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


# --- in the tests' process -------------------------------------------------------------------------------


class Launched:
    """What tests use of ``subprocess.Popen``, for a process that is a fork of the launcher."""

    def __init__(self, pid: int, end: int) -> None:
        """``end`` is a socket that tells the exit code."""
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
            with suppress(ProcessLookupError):  # it has ended just now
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
                        # A keeper that was killed tells nothing, and its node died with it.
                        self.returncode = int(os.read(self._end, _ANSWER_BYTES) or -signal.SIGKILL)
        return self.returncode


def launch(
    words: Sequence[str],
    log: int,
    environment: Mapping[str, str],
    machine: int | None = None,
    directory: Path = ROOT,
) -> Launched:
    """Run ``python -m kvnode`` with these words.

    Args:
        words: Its arguments.
        log: The file for all that it prints.
        environment: All of its environment.
        machine: A process in whose network and mounts it shall run.
        directory: Where it runs.
    """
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


_launchers: dict[tuple[str, ...], socket.socket] = {}


def _launcher(environment: Mapping[str, str]) -> socket.socket:
    """The way to a launcher that was started with all that counts at the start of a process."""
    key = tuple(
        sorted(f"{name}={environment[name]}" for name in environment if name.startswith(_SHAPING))
    )
    if key not in _launchers:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            process = subprocess.Popen(
                [sys.executable, "-P", __file__, str(theirs.fileno())],
                pass_fds=[theirs.fileno()], env=dict(environment), stdin=subprocess.DEVNULL, cwd=ROOT,
            )  # fmt: skip
        _launchers[key] = ours
        atexit.register(process.wait)
        atexit.register(ours.close)  # before the other: it ends the launcher
    return _launchers[key]


# --- the launcher, and what it forks ---------------------------------------------------------------------


def main(orders: socket.socket) -> None:
    """Fork a keeper for each order; return in the nodes alone."""
    for module in _READ:
        importlib.import_module(module)
    gc.collect()
    gc.freeze()  # else the first collection of each node would copy all that they share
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
    """Fork the node and tell how it ends. Returns in the node alone."""
    if order["machine"] is not None:
        _enter(order["machine"])
    pid = os.fork()
    if pid:
        os.write(end, str(pid).encode())
        os.close(log)
        _, status = os.waitpid(pid, 0)
        os.write(end, str(os.waitstatus_to_exitcode(status)).encode())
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
    sys.orig_argv = [sys.executable, "-m", "kvnode", *order["words"]]  # a node may start over
    return True


def end_with_parent() -> None:
    """Let this process be killed when the one that started it ends, however that ends."""
    _LIBC.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _enter(machine: int) -> None:
    """As nsenter(1): into the network and the mounts of a process."""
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
