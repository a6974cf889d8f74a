"""Script checks, which run a program on this node and follow its exit code.

The command comes only from this node's configuration files, and stays in memory. The catalog holds just the
check's schedule and result, so neither the API, nor a snapshot, nor another member can make a node run one.
"""

import asyncio
import os
import selectors
import signal
import subprocess
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final

from kvnode.common.gocompat.go_text import format_duration
from kvnode.server.agent.checks import placeholders
from kvnode.server.agent.checks.results import ProbeResult
from kvnode.server.config import Definition
from kvnode.server.core.catalog.check_kinds import (
    TARGET_NAMES,
)
from kvnode.server.core.catalog.definitions import OUTPUT_MAX
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import CRITICAL, PASSING, WARNING, Check, fold

TYPE: Final = "script"
TIMEOUT_NS: Final = 30 * 10**9
"""The default timeout, as in Consul."""
_POLL_S: Final = 0.1
"""The interval at which a running script's thread checks for a cancellation."""
_STILL_RUNNING: Final = (
    "An earlier run cannot be killed. The check runs again once that has exited."
)
_STATUS_OF_CODE: Final = {0: PASSING, 1: WARNING}
_OTHER_TARGETS: Final = (*map(str.lower, TARGET_NAMES), "ttl")
_MARK: Final = "\0script:"
"""Precedes the number of a command in the ``TCP`` field, while a definition is being parsed."""


class Scripts:
    """The commands of one node's script checks."""

    def __init__(self) -> None:
        self._commands: dict[bytes, Sequence[str]] = {}
        self._runs: dict[bytes, _Execution] = {}
        """The latest run of each check."""

    def parse(self, definition: Definition, build: placeholders.Build) -> Register:
        """Build the registration of a definition, and remember the commands of its script checks.

        The parser rejects scripts, because it also serves the API. So each one passes as a TCP check, which
        has the same options.
        """
        commands: dict[str, Sequence[str]] = {}

        def disguise(fields: dict[str, Any]) -> dict[str, Any] | None:
            arguments = fields.pop("args", None) or fields.pop("scriptargs", None)
            if not arguments or fields.get("dockercontainerid"):
                return None
            if problem := _problem(arguments, fields):
                return placeholders.stub(fields, problem)
            commands[target := f"{_MARK}{len(commands)}"] = arguments
            return fields | {"tcp": target}

        def restore(check: Check) -> Check:
            if check.definition.tcp not in commands:
                return check
            self._commands[fold(check.check_id)] = commands[check.definition.tcp]
            return check._replace(type=TYPE, definition=check.definition._replace(tcp=""))

        command = build(placeholders.map_checks(definition, disguise))
        return command._replace(checks=tuple(map(restore, command.checks)))

    async def run(self, check: Check) -> ProbeResult:
        """Run a check's command once. A timeout or a cancellation kills its process group.

        As in Consul, runs never overlap, so that processes that cannot be killed do not accumulate.
        """
        command = self._commands.get(fold(check.check_id))
        if command is None:
            return ProbeResult(CRITICAL, "this node's configuration has no script for the check")
        timeout_ns = check.definition.timeout_ns or TIMEOUT_NS
        timeout_s = timeout_ns / 1e9
        message = f"Timed out ({format_duration(timeout_ns)}) running check"
        previous = self._runs.get(fold(check.check_id))
        if previous is not None and not await previous.ends_within(timeout_s):
            return ProbeResult(CRITICAL, f"{message}\n\n{_STILL_RUNNING}")
        run = _Execution(command)
        self._runs[fold(check.check_id)] = run
        try:
            if await run.ends_within(timeout_s):
                return run.result()
        except asyncio.CancelledError:
            run.kill()
            await run.ends_within(10 * _POLL_S)  # the node may exit next
            raise
        run.kill()
        output = run.output()
        return ProbeResult(CRITICAL, f"{message}\n\n{output}" if output else message)


def _problem(arguments: Any, fields: dict[str, Any]) -> str:
    if not isinstance(arguments, list) or not all(isinstance(each, str) for each in arguments):
        return "args must be a list of strings"
    if not fields.get("interval"):
        return "a script check needs an interval"
    others = [name for name in _OTHER_TARGETS if fields.get(name)]
    return f"a check cannot have both args and {others[0]}" if others else ""


class _Execution:
    """One execution of a command, in a thread of its own.

    The thread may block forever: a process can hang on a dead network volume, or belong to another user after
    sudo. So the event loop enforces the timeout, and the node's exit does not join the thread. The loop's own
    subprocesses would fork the node.
    """

    def __init__(self, command: Sequence[str]) -> None:
        self._tail = b""
        self._output_bytes = 0
        self._must_stop = threading.Event()
        self._group: int | None = None
        """The ID of the process group, while the command is running."""
        outcome: Future[ProbeResult] = Future()
        self._ended = asyncio.wrap_future(outcome)

        def work() -> None:
            try:
                outcome.set_result(self._execute(command))
            except (OSError, ValueError) as error:
                reason = getattr(error, "strerror", None) or error
                outcome.set_result(ProbeResult(CRITICAL, f"cannot run {command[0]}: {reason}"))

        threading.Thread(target=work, name="script check", daemon=True).start()

    async def ends_within(self, limit_s: float) -> bool:
        """Wait for the command's end, and return whether it came in time."""
        await asyncio.wait([self._ended], timeout=limit_s)
        return self._ended.done()

    def result(self) -> ProbeResult:
        """Return the result of a command that has ended."""
        return self._ended.result()

    def kill(self) -> None:
        """Send SIGKILL to the process group, now or once it exists, without waiting for the effect."""
        self._must_stop.set()
        if (group := self._group) is not None:
            _kill_group(group)

    def output(self) -> str:
        """Return the end of the output so far."""
        text = self._tail.decode("utf-8", "replace")
        if self._output_bytes <= OUTPUT_MAX:
            return text
        return f"Captured {OUTPUT_MAX} of {self._output_bytes} bytes\n...\n{text}"

    def _execute(self, command: Sequence[str]) -> ProbeResult:
        """Block until the command has exited and closed its output."""
        with subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        ) as process:
            self._group = process.pid
            self._read_output(process)
        self._group = None
        return ProbeResult(_STATUS_OF_CODE.get(process.returncode, CRITICAL), self.output())

    def _read_output(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout is not None, "it is a pipe"
        with selectors.DefaultSelector() as selector:
            pipe = selector.register(process.stdout, selectors.EVENT_READ).fd
            while True:
                if self._must_stop.is_set():
                    process.poll()  # a zombie would count as a member of the group
                    if not _kill_group(process.pid):
                        return  # a daemon that has left the group may never close the pipe
                    time.sleep(_POLL_S)  # a survivor's output must not keep this thread busy
                if selector.select(_POLL_S):
                    chunk = os.read(pipe, 1 << 16)
                    if not chunk:
                        return
                    self._tail = (self._tail + chunk)[-OUTPUT_MAX:]
                    self._output_bytes += len(chunk)


def _kill_group(group: int) -> bool:
    """Send SIGKILL to a process group, and return whether the group still exists."""
    try:
        with suppress(PermissionError):
            os.killpg(group, signal.SIGKILL)
    except ProcessLookupError:
        return False
    return True
