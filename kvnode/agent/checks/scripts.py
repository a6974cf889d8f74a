"""Script checks, which run a program on this node and follow its exit code.

The command comes only from this node's configuration files, and stays in memory. The catalog holds just the
check's schedule and result, so neither the API, nor a snapshot, nor another member can make a node run one.
"""

from __future__ import annotations

import asyncio
import os
import selectors
import signal
import subprocess
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Final

from kvnode.agent.checks import placeholders
from kvnode.agent.checks.results import ProbeResult
from kvnode.catalog.definitions import OUTPUT_MAX
from kvnode.config import Definition
from kvnode.gocompat.go_text import format_duration
from kvnode.store.commands.catalog import Register
from kvnode.store.encoding.catalog import CRITICAL, PASSING, WARNING, Check, fold

TYPE: Final = "script"
TIMEOUT_NS: Final = 30 * 10**9
"""The default timeout, as in Consul."""
_POLL_S: Final = 0.1
"""The interval at which a running script's thread checks for a cancellation."""
_STATUS_OF_CODE: Final = {0: PASSING, 1: WARNING}
_OTHER_TARGETS: Final = ("http", "tcp", "udp", "grpc", "h2ping", "aliasnode", "aliasservice", "ttl")
_MARK: Final = "\0script:"
"""Precedes the number of a command in the ``TCP`` field, while a definition is being parsed."""


class Scripts:
    """The commands of one node's script checks."""

    def __init__(self) -> None:
        self._commands: dict[bytes, Sequence[str]] = {}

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
        """Run a check's command once. A cancellation kills its process group."""
        command = self._commands.get(fold(check.check_id))
        if command is None:
            return ProbeResult(CRITICAL, "this node's configuration has no script for the check")
        timeout_ns = check.definition.timeout_ns or TIMEOUT_NS
        cancelled = threading.Event()
        # Slow scripts must not occupy the shared pool. The loop's own subprocesses would fork the node.
        thread = ThreadPoolExecutor(1, "script check")
        result = asyncio.wrap_future(thread.submit(_run, command, timeout_ns, cancelled))
        thread.shutdown(wait=False)
        try:
            return await asyncio.shield(result)
        finally:
            cancelled.set()
            await asyncio.wait([result], timeout=10 * _POLL_S)


def _problem(arguments: Any, fields: dict[str, Any]) -> str:
    if not isinstance(arguments, list) or not all(isinstance(each, str) for each in arguments):
        return "args must be a list of strings"
    if not fields.get("interval"):
        return "a script check needs an interval"
    others = [name for name in _OTHER_TARGETS if fields.get(name)]
    return f"a check cannot have both args and {others[0]}" if others else ""


def _run(command: Sequence[str], timeout_ns: int, cancelled: threading.Event) -> ProbeResult:
    """Run a command until it has exited and closed its output. This call blocks."""
    deadline = time.monotonic() + timeout_ns / 1e9
    try:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        return ProbeResult(CRITICAL, f"cannot run {command[0]}: {reason}")
    tail, total = b"", 0
    with process, selectors.DefaultSelector() as selector:
        assert process.stdout is not None, "it is a pipe"
        pipe = selector.register(process.stdout, selectors.EVENT_READ).fd
        while (left_s := deadline - time.monotonic()) > 0 and not cancelled.is_set():
            if not selector.get_map():
                with suppress(subprocess.TimeoutExpired):
                    code = process.wait(min(left_s, _POLL_S))
                    return ProbeResult(_STATUS_OF_CODE.get(code, CRITICAL), _output(tail, total))
            elif selector.select(min(left_s, _POLL_S)):
                chunk = os.read(pipe, 1 << 16)
                tail, total = (tail + chunk)[-OUTPUT_MAX:], total + len(chunk)
                if not chunk:
                    selector.unregister(pipe)
        _kill_group(process)
    message = f"Timed out ({format_duration(timeout_ns)}) running check"
    return ProbeResult(CRITICAL, f"{message}\n\n{_output(tail, total)}" if total else message)


def _kill_group(process: subprocess.Popen[bytes]) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
    with suppress(ChildProcessError):  # as process 1 of a container, the node inherits the orphans
        while True:
            os.waitpid(-process.pid, 0)


def _output(tail: bytes, total: int) -> str:
    text = tail.decode("utf-8", "replace")
    return f"Captured {len(tail)} of {total} bytes\n...\n{text}" if total > len(tail) else text
