"""Runs a command so that neither it nor its descendants outlive kvnode. See ``child_guard``."""

import asyncio
import errno
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from kvnode.cli.children import child_guard
from kvnode.cli.children.child_guard import ChildOutcome, Launch
from kvnode.common.process import signals

KILL_GRACE_S: Final = 5.0
"""Default time between SIGTERM and SIGKILL."""
LINGER_S: Final = 5.0
"""Default time that background jobs get to finish after a normal exit."""

Environment = Mapping[bytes, bytes] | Mapping[str, str]
Stdin = int | None
"""``subprocess.PIPE``, ``subprocess.DEVNULL``, or None for kvnode's own standard input."""


class Child:
    """One run of a command. Create it with ``start``."""

    def __init__(
        self,
        guard: subprocess.Popen[bytes],
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        """Take over the guard process and the connection to it."""
        self._guard = guard
        self._reader = reader
        self._writer = writer
        self._outcome: asyncio.Task[ChildOutcome]

    @staticmethod
    async def start(
        command: Sequence[str],
        environment: Environment,
        *,
        stdin: Stdin,
        keep_background: bool = False,
        linger_s: float = LINGER_S,
        grace_s: float = KILL_GRACE_S,
        deadline: float | None = None,
    ) -> Child:
        """Start a command. ``child_guard.Launch`` describes the arguments.

        Raises:
            OSError: The command cannot be executed.
        """
        launch = Launch(
            command=[_as_latin1(word) for word in command],
            environment={_as_latin1(k): _as_latin1(v) for k, v in environment.items()},
            own_group=not _shares_terminal(stdin),
            keep_background=keep_background,
            linger_s=linger_s,
            grace_s=grace_s,
            deadline=deadline,
        )
        ours, theirs = socket.socketpair()
        with theirs, signals.held(child_guard.BLOCKED):  # the guard inherits the signal mask
            script = [sys.executable, "-I", "-S", child_guard.__file__, str(theirs.fileno())]
            guard = subprocess.Popen(script, stdin=stdin, pass_fds=(theirs.fileno(),))  # noqa: ASYNC220
        child = Child(guard, *await asyncio.open_unix_connection(sock=ours))
        try:
            pid = await child._launch(launch)
        except BaseException:
            await child._close()
            raise
        child._outcome = asyncio.create_task(child._await_outcome(pid, launch))
        return child

    @property
    def is_running(self) -> bool:
        """Whether the command, or a descendant that is being terminated, may still run."""
        return not self._outcome.done()

    async def write_stdin(self, data: bytes) -> None:
        """Write to the command's input pipe and close it. The command need not read the data."""
        pipe = self._guard.stdin
        assert pipe is not None, "the command was started with a pipe"

        def write() -> None:
            with suppress(BrokenPipeError), pipe:
                pipe.write(data)

        await asyncio.to_thread(write)

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the command's process group."""
        self._send({"signal": int(number)})

    def extend_deadline(self, deadline: float) -> None:
        """Let the command run until this value of ``time.monotonic()``."""
        self._send({"deadline": deadline})

    async def wait(self) -> ChildOutcome:
        """Wait until the command has exited and its descendants have been terminated."""
        return await asyncio.shield(self._outcome)

    async def stop(self) -> ChildOutcome:
        """Terminate the command and all its descendants, and wait for them."""
        self._send({"stop": True})
        return await self.wait()

    async def _launch(self, launch: Launch) -> int:
        self._send(launch._asdict())
        match await self._receive():
            case {"pid": int(pid)}:
                return pid
            case {"errno": int(number)}:
                raise OSError(number, os.strerror(number))
            case _:
                raise OSError(errno.ECHILD, "the process that starts it has exited")

    async def _await_outcome(self, pid: int, launch: Launch) -> ChildOutcome:
        try:
            if fields := await self._receive():
                return ChildOutcome(**fields)
            # The guard was killed, so nothing else will terminate the command.
            with suppress(ProcessLookupError, PermissionError):
                os.kill(-pid if launch.own_group else pid, signal.SIGKILL)
            return ChildOutcome(-signal.SIGKILL)
        finally:
            await self._close()

    async def _close(self) -> None:
        """Disconnect, which makes the guard terminate a command that still runs, and wait for the guard."""
        self._writer.close()
        await asyncio.to_thread(self._guard.wait)

    def _send(self, message: dict[str, Any]) -> None:
        if not self._writer.is_closing():
            self._writer.write(json.dumps(message).encode() + b"\n")

    async def _receive(self) -> dict[str, Any]:
        """Return the guard's next message, or an empty one if the guard is gone."""
        try:
            message: dict[str, Any] = json.loads(await self._reader.readline() or b"{}")
        except ConnectionError:
            return {}
        return message


def _shares_terminal(stdin: Stdin) -> bool:
    """Whether the command must stay in this process group, because only that group can read the terminal.

    On Linux the guard needs no process group to find descendants, so the command may always prompt on
    ``/dev/tty``, as ssh and sudo do.
    """
    if not child_guard.IS_LINUX:
        return stdin is None and os.isatty(0)
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


def _as_latin1(text: str | bytes) -> str:
    return os.fsencode(text).decode("latin-1")
