"""The process between kvnode and a command that kvnode runs. It makes sure that the command exits in time.

kvnode cannot do that itself when it is killed or suspended. The guard starts the command and terminates it,
together with its descendants, when kvnode requests it, when kvnode is gone, or when a deadline passes that
kvnode has not extended. On Linux the guard adopts orphans (``PR_SET_CHILD_SUBREAPER``), so it finds every
descendant. On other systems it reaches the command's process group.

This file runs as a script and imports only the standard library, so that it starts quickly. Its one argument
is the file descriptor of a socket to ``kvnode.cli.children.child``. Each message is a JSON object on one
line:

    from kvnode   the fields of ``Launch``; then {"signal": N}, {"deadline": T} or {"stop": true}
    to kvnode     {"pid": N} or {"errno": N}; then the fields of ``ChildOutcome``
"""

import json
import math
import os
import selectors
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

FORWARDED: Final = (
    signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2,
)  # fmt: skip
"""The signals that kvnode passes on to a command."""
TERMINATING: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT)
"""The signals that ask kvnode and its command to exit."""
BLOCKED: Final = (*FORWARDED, signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU)
"""The guard is started with these signals blocked, so that Ctrl-C and Ctrl-Z do not affect it."""

IS_LINUX: Final = sys.platform == "linux"
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36
_SI_KERNEL: Final = 0x80
"""``si_code`` of a signal from the terminal, on Linux."""
_POLL_S: Final = 0.02
"""Interval between checks whether the terminated processes have exited."""
_WAIT_MAX_S: Final = 3600.0


class Launch(NamedTuple):
    """The command to run. Its strings are bytes decoded as Latin-1, which works in every locale."""

    command: list[str]
    environment: dict[str, str]
    own_group: bool
    """Whether the command gets its own process group. Only in kvnode's group can it use the terminal."""
    keep_background: bool
    """Whether background jobs may continue after the command has exited by itself."""
    linger_s: float
    """Otherwise, the time that they get to finish after a normal exit. Jobs under ``nohup`` continue."""
    grace_s: float
    """Time between SIGTERM and SIGKILL."""
    deadline: float | None
    """The ``time.monotonic()`` at which the command is terminated, or None for no deadline."""


class ChildOutcome(NamedTuple):
    """How the command ended."""

    returncode: int
    """The exit code, or the negated number of the signal that terminated the command."""
    expired: bool = False
    """Whether the command was terminated because its deadline passed."""
    left_behind: bool = False
    """Whether the command exited by itself, and its background jobs were terminated."""


class _Process(NamedTuple):
    pid: int
    group: int
    session: int
    parent: int
    ignores_hangup: bool
    handles_hangup: bool


class _Guard:
    """Supervises one command."""

    def __init__(self, channel: socket.socket) -> None:
        self._channel = channel
        self._received = b""
        self._returncode: int | None = None
        self._is_interrupted = False
        self._under_nohup: set[int] = set()

    def run(self) -> None:
        """Start the command, wait for it, and report the outcome."""
        while b"\n" not in self._received:
            if not self._receive():
                return
        self._launch = launch = Launch(**next(self._messages()))
        child_exited = _notify_of_sigchld()
        _prctl(_PR_SET_CHILD_SUBREAPER, 1)
        try:
            self._child = _spawn(launch)
        except OSError as error:
            self._send({"errno": error.errno})
            return
        self._group = self._child.pid if launch.own_group else os.getpgrp()
        if launch.own_group:
            os.setpgid(0, 0)  # survive a SIGKILL that is sent to kvnode's process group
        self._send({"pid": self._child.pid})
        reason = self._supervise(child_exited)
        left_behind = False
        if reason != "exited":
            self._terminate(spare_daemons=False)
        elif not launch.keep_background:
            left_behind = self._terminate(spare_daemons=True)
        # There is no exit status if the command changed its user and cannot be signalled.
        returncode = 1 if self._returncode is None else self._returncode
        self._send(ChildOutcome(returncode, reason == "expired", left_behind)._asdict())
        # If the guard closed the socket first, a late request would fail and kvnode could miss the outcome.
        while self._receive():
            pass

    def _supervise(self, child_exited: socket.socket) -> str:
        """Serve kvnode's requests until the command has "exited", is "stopped" or has "expired"."""
        deadline = math.inf if self._launch.deadline is None else self._launch.deadline
        linger_until = math.inf
        while True:
            for message in self._messages():
                if "stop" in message:
                    return "stopped"
                if "signal" in message:
                    self._is_interrupted |= message["signal"] in TERMINATING
                    self._forward(message["signal"])
                deadline = message.get("deadline", deadline)
            self._reap()
            now = time.monotonic()
            timeout_s = min(max(0.0, deadline - now), _WAIT_MAX_S)
            if self._returncode is not None:
                linger_until = min(linger_until, now + self._launch.linger_s)
                if not self._awaits_jobs(self._returncode) or now >= linger_until:
                    return "exited"
                timeout_s = min(timeout_s, _POLL_S)
            with selectors.DefaultSelector() as selector:  # select() fails above descriptor 1023
                selector.register(self._channel, selectors.EVENT_READ)
                selector.register(child_exited, selectors.EVENT_READ)
                readable = [key.fileobj for key, _ in selector.select(timeout_s)]
            if not readable and time.monotonic() >= deadline:
                return "expired"
            if child_exited in readable:
                child_exited.recv(4096)
            if self._channel in readable and not self._receive():
                return "stopped"

    def _awaits_jobs(self, returncode: int) -> bool:
        """Note the jobs under ``nohup``, and return whether others may still finish."""
        if self._launch.keep_background or self._is_interrupted or returncode < 0:
            return False
        if IS_LINUX and self._reap():
            for process in _descendants():
                if _is_under_nohup(process, self._launch):
                    self._under_nohup.add(process.pid)
        return bool(self._targets(spare_daemons=True))

    def _forward(self, number: int) -> None:
        """Send a signal to the command's process group, unless the terminal has already done so."""
        if self._launch.own_group:
            _kill(-self._group, number)
        elif not IS_LINUX:
            _kill(self._child.pid, number)
        elif not _came_from_terminal(number):
            for process in _descendants():
                if process.group == self._group or process.pid == self._child.pid:
                    _kill(process.pid, number)

    def _terminate(self, *, spare_daemons: bool) -> bool:
        """Send SIGTERM, then SIGKILL after the grace period, and wait. Return whether any process ran."""
        targets = self._targets(spare_daemons)
        for target in targets:
            _kill(target, signal.SIGTERM)
            _kill(target, signal.SIGCONT)  # a suspended process cannot handle SIGTERM
        kill_at = time.monotonic() + self._launch.grace_s
        while remaining := self._targets(spare_daemons):
            if time.monotonic() >= kill_at:
                for target in remaining:
                    _kill(target, signal.SIGKILL)
            time.sleep(_POLL_S)
        return bool(targets)

    def _targets(self, spare_daemons: bool) -> list[int]:
        """Return the arguments for ``kill`` that reach the remaining processes.

        A daemon is a process that has left the session with ``setsid``, or runs under ``nohup``. Processes
        that this user may not signal are left out, because waiting for them could take forever.
        """
        if not self._reap() and IS_LINUX:
            return []
        if IS_LINUX:
            session = os.getsid(0)
            found = []
            for process in _descendants():
                if process.parent in self._under_nohup:
                    self._under_nohup.add(process.pid)
                if not (
                    spare_daemons
                    and (process.session != session or process.pid in self._under_nohup)
                ):
                    found.append(process.pid)
        elif self._launch.own_group:
            found = [-self._group]
        else:
            found = [self._child.pid] if self._returncode is None else []
        return [target for target in found if _kill(target, 0)]

    def _reap(self) -> bool:
        """Collect the children that have exited, adopted ones included. Return whether any is left."""
        try:
            while (exited := os.waitpid(-1, os.WNOHANG))[0]:
                if exited[0] == self._child.pid:
                    self._returncode = os.waitstatus_to_exitcode(exited[1])
        except ChildProcessError:
            return False
        return True

    def _receive(self) -> bool:
        """Read from the socket. Return False if kvnode is gone."""
        try:
            data = self._channel.recv(1 << 16)
        except ConnectionError:
            return False
        self._received += data
        return bool(data)

    def _messages(self) -> Iterator[dict[str, Any]]:
        while b"\n" in self._received:
            line, _, self._received = self._received.partition(b"\n")
            yield json.loads(line)

    def _send(self, message: dict[str, Any]) -> None:
        with suppress(ConnectionError):
            self._channel.sendall(json.dumps(message).encode() + b"\n")


def _spawn(launch: Launch) -> subprocess.Popen[bytes]:
    def prepare() -> None:
        _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)  # in case kvnode and the guard are both killed
        signal.pthread_sigmask(signal.SIG_UNBLOCK, BLOCKED)

    if IS_LINUX:
        for number in FORWARDED:
            _came_from_terminal(number)  # the command has missed these, so they must be forwarded
    return subprocess.Popen(
        [word.encode("latin-1") for word in launch.command],
        env={k.encode("latin-1"): v.encode("latin-1") for k, v in launch.environment.items()},
        process_group=0 if launch.own_group else None,
        preexec_fn=prepare,  # this process has no threads
    )


def _notify_of_sigchld() -> socket.socket:
    """Return a socket that becomes readable when a child exits."""
    reader, writer = socket.socketpair()
    writer.setblocking(False)
    signal.set_wakeup_fd(writer.detach(), warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda _number, _frame: None)
    return reader


def _came_from_terminal(number: int) -> bool:
    """Consume a pending signal, and return whether the terminal sent it to the whole process group."""
    pending = signal.sigtimedwait([number], 0)
    return pending is not None and pending.si_code == _SI_KERNEL


def _descendants() -> list[_Process]:
    """Return all descendants of this process, parents first. Requires Linux."""
    children: dict[int, list[_Process]] = {}
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError, ValueError), open(f"/proc/{name}/stat", "rb") as file:
            fields = file.read().rpartition(b")")[2].split()
            parent, group, session, ignored, handled = map(int, fields[1:4] + fields[30:32])
            hangup = 1 << signal.SIGHUP - 1
            children.setdefault(parent, []).append(
                _Process(
                    int(name),
                    group,
                    session,
                    parent,
                    bool(ignored & hangup),
                    bool(handled & hangup),
                )
            )
    found = children.pop(os.getpid(), [])
    for process in found:
        found.extend(children.pop(process.pid, ()))
    return found


def _is_under_nohup(process: _Process, launch: Launch) -> bool:
    """Whether ``nohup`` started a process. Requires Linux.

    ``nohup`` only ignores SIGHUP, which a server may undo with its own handler. The remaining evidence is the
    command line, and the variable ``_``, in which bash and zsh name the program that they start.
    """
    if process.ignores_hangup or (process.handles_hangup and "nohup " in " ".join(launch.command)):
        return True
    if launch.environment.get("_", "").endswith("/nohup"):
        return False  # inherited, because kvnode itself runs under nohup
    try:
        with open(f"/proc/{process.pid}/environ", "rb") as file:
            variables = file.read().split(b"\0")
    except OSError:
        return False
    return any(each.startswith(b"_=") and each.endswith(b"/nohup") for each in variables)


def _kill(target: int, number: int) -> bool:
    """Send a signal. Return False if the target has exited or belongs to another user."""
    try:
        os.kill(target, number)
    except ProcessLookupError, PermissionError:
        return False
    return True


def _prctl(option: int, value: int) -> None:
    # Not shared with common.process.launcher: under ``python -I -S``, this script cannot import kvnode.
    if IS_LINUX:
        import ctypes

        ctypes.CDLL(None).prctl(option, ctypes.c_ulong(value), 0, 0, 0)


if __name__ == "__main__":
    _Guard(socket.socket(fileno=int(sys.argv[1]))).run()
