"""The commands that ``lock``, ``exec --watch``, ``kv watch`` and ``render`` run for the user."""

import asyncio
import os
import shutil
import signal
import subprocess
from collections.abc import Sequence

from kvnode.cli.children.child import KILL_GRACE_S, Child, Environment
from kvnode.cli.children.child_guard import FORWARDED, TERMINATING
from kvnode.cli.streams import print_message
from kvnode.errors import BadRequest


def command_line(words: Sequence[str], *, shell: bool = True) -> list[str]:
    """Return another program's command line, without a leading ``--``. A single word is run by the
    shell.

    Raises:
        BadRequest: The command line is empty.
    """
    words = list(words[1:] if words[:1] == ["--"] else words)
    if not words:
        raise BadRequest("no command was given")
    return [_shell(), "-c", *words] if shell and len(words) == 1 else words


def _shell() -> str:
    """Return the user's shell, or /bin/sh for an account that has none, such as a service account."""
    shell = os.environ.get("SHELL", "")
    is_usable = os.path.basename(shell) not in ("nologin", "false", "true") and shutil.which(shell)
    return shell if is_usable else "/bin/sh"


def exit_code(returned: int) -> int:
    """Return an exit code as shells do: 128 + N if signal N terminated the program."""
    return returned if returned >= 0 else 128 - returned


async def run_handler(
    command: Sequence[str], environment: Environment, data: bytes | None = None
) -> int:
    """Run a command to its end, and return its exit code. Its background jobs may continue afterwards.

    If kvnode exits or the task is cancelled first, the command and its descendants are terminated.

    Args:
        command: The command line.
        environment: All its environment variables.
        data: Its standard input, or None to inherit kvnode's.

    Raises:
        OSError: The command cannot be executed.
    """
    stdin = None if data is None else subprocess.PIPE
    child = await Child.start(command, environment, stdin=stdin, keep_background=True)
    try:
        if data is not None:
            await child.write_stdin(data)
        return exit_code((await child.wait()).returncode)
    finally:
        await child.stop()


class Program:
    """A command that receives kvnode's signals and can be restarted.

    ``stop`` also terminates the command's background jobs, so two runs never overlap.
    """

    def __init__(
        self,
        command: Sequence[str],
        *,
        pass_stdin: bool = False,
        keep_background: bool = False,
        grace_s: float = KILL_GRACE_S,
    ) -> None:
        """Install the signal handlers; the command does not run yet.

        Args:
            command: The command line.
            pass_stdin: Let the command read kvnode's standard input.
            keep_background: Leave its background jobs running when it exits by itself.
            grace_s: Time between SIGTERM and SIGKILL.
        """
        self._command = command
        self._stdin = None if pass_stdin else subprocess.DEVNULL
        self._keep_background = keep_background
        self._grace_s = grace_s
        self._child: Child | None = None
        self._pending: list[signal.Signals] = []
        """Signals that arrived while the command was not running."""
        self.interrupted = asyncio.Event()
        """Set when a signal arrives while the command is not running."""
        self.is_ending = False
        """Whether a signal has told kvnode to exit, so that the command must not be restarted."""
        self.has_expired = False
        """Whether the last run was terminated because its deadline passed."""
        loop = asyncio.get_running_loop()
        for number in FORWARDED:
            loop.add_signal_handler(number, self._forward, number)

    async def start(self, environment: Environment, deadline: float | None = None) -> None:
        """Start the command. It is terminated at ``deadline`` (``time.monotonic()``) unless that is extended.

        Raises:
            OSError: The command cannot be executed.
        """
        self._child = await Child.start(
            self._command,
            environment,
            stdin=self._stdin,
            keep_background=self._keep_background,
            grace_s=self._grace_s,
            deadline=deadline,
        )
        pending, self._pending = self._pending, []
        for number in pending:
            self.send(number)

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the command's process group, if the command runs."""
        if self._child is not None:
            self._child.send_signal(number)

    def extend_deadline(self, deadline: float) -> None:
        """Move the deadline of the running command."""
        if self._child is not None:
            self._child.extend_deadline(deadline)

    async def ended(self) -> int:
        """Wait until the run has ended, and return the command's exit code."""
        assert self._child is not None, "the command was started"
        outcome = await self._child.wait()
        self.has_expired = outcome.expired
        if outcome.left_behind and not self.is_ending:
            print_message(
                "kvnode: the command has exited, so its background jobs were terminated; "
                "--keep-background leaves them running"
            )
        return exit_code(outcome.returncode)

    async def stop(self) -> int:
        """Terminate the command and its descendants, and return the command's exit code."""
        assert self._child is not None, "the command was started"
        return exit_code((await self._child.stop()).returncode)

    def _forward(self, number: signal.Signals) -> None:
        self.is_ending = self.is_ending or number in TERMINATING
        if self._child is not None and self._child.is_running:
            self.send(number)
        else:
            self._pending.append(number)
            self.interrupted.set()
