"""Starts, observes and stops the child process of an embedded node.

A thread reads the child's output, so the status stays current while the application's event loop is blocked.
"""

import atexit
import json
import logging
import math
import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from typing import Any, Final

from kvnode.common.net.backoff import Backoff
from kvnode.common.process.launcher import launch
from kvnode.embedded.protocol import ALIVE, FLAGS_VARIABLE, STOP, STOP_AFTER_QUORUM, StatusReport
from kvnode.embedded.settings import NodeSettings, client_url
from kvnode.embedded.workers import WorkersFile
from kvnode.errors import NodeFailed

FROZEN_AFTER_S: Final = 30.0
"""The default silence of an application after which its node transfers the leadership."""
POLL_S: Final = 0.02
"""The interval at which a waiting caller checks the status."""

_LOG: Final = logging.getLogger("kvnode.embedded")
_LEVELS: Final = logging.getLevelNamesMapping()
_FATAL_EVENTS: Final = frozenset({"node_must_stop", "node_cannot_start", "settings_refused"})
_STOP_MARGIN_S: Final = 5.0
_TAKEOVER_POLL_S: Final = 0.1
_RESTARTS_MAX: Final = 5
"""Consecutive restarts, unless the node runs for ``_STABLE_S`` in between."""
_STABLE_S: Final = 60.0


class NodeProcess:
    """The child process of one node. It can be started again after it has exited."""

    def __init__(
        self,
        settings: NodeSettings,
        *,
        restart: bool = False,
        shared: bool = False,
        frozen_after_s: float = math.inf,
    ) -> None:
        """Prepare the process without starting it. The options are those of ``Node``."""
        self._restart, self._is_shared, self._frozen_after_s = restart, shared, frozen_after_s
        self.settings = settings
        self.on_failure: Callable[[], object] = lambda: None
        """Called in the supervising thread when the node exits without being stopped."""
        self.failure = ""
        """The reason why the node exited without being stopped, or empty."""
        self.http_port = 0
        """The HTTP port, which stays the same after a restart. 0 before the first start."""
        self._status = StatusReport()
        self._child: subprocess.Popen[bytes] | None = None
        self._thread: threading.Thread | None = None
        self._control: socket.socket | None = None
        self._spawning = threading.Lock()
        """Ensures that no child starts after ``stop`` has signalled the previous one."""
        self._stopping = threading.Event()
        self._owner = os.getpid()

    @property
    def url(self) -> str:
        """The address of the node's HTTP API."""
        return client_url(self.settings.loaded.config, self.http_port)

    @property
    def is_running(self) -> bool:
        """Whether the process was started and has not exited. False in a fork of the application."""
        return self._thread is not None and self._thread.is_alive()

    @property
    def is_listening(self) -> bool:
        """Whether the node has opened its ports since the last start."""
        return self._status.http_port > 0

    @property
    def status(self) -> StatusReport:
        """The latest report, or an empty one if that is outdated or the node is stopping."""
        status = self._status
        is_valid = time.monotonic() < status.valid_until and not self._stopping.is_set()
        return status if is_valid and self.is_running else StatusReport()

    def check(self) -> None:
        """Raise ``NodeFailed`` if the node is not running."""
        is_running = self.is_running  # read first, because the thread sets `failure` before it ends
        if self.failure:
            raise NodeFailed(self.failure)
        if self._owner != os.getpid():
            raise NodeFailed(
                "the node belongs to the parent of this forked process; "
                "start it in each worker instead, with shared=True"
            )
        if not is_running:
            raise NodeFailed("the node is not running")

    def start(self) -> None:
        """Start the process without waiting for it."""
        if self.is_running:
            raise RuntimeError("the node is already running")
        self._status, self.failure = StatusReport(), ""
        self._owner, self._child = os.getpid(), None
        self._stopping.clear()
        self._thread = threading.Thread(target=self._supervise, name="kvnode node", daemon=True)
        self._thread.start()
        atexit.register(self.stop)

    def wait_until(self, condition: Callable[[], object], timeout_s: float | None = None) -> None:
        """Block until a condition holds.

        Raises:
            NodeFailed: The node is not running.
            TimeoutError: The condition did not hold within ``timeout_s``.
        """
        began = time.monotonic()
        while not condition():
            self.check()
            if timeout_s is not None and time.monotonic() - began >= timeout_s:
                raise TimeoutError(
                    f"the node did not reach the expected state within {timeout_s:g} s; "
                    "the logger kvnode.embedded has its events at level INFO"
                )
            time.sleep(POLL_S)

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process if it is running."""
        if self.is_running:
            with self._spawning:
                if self._child is not None:
                    self._child.send_signal(number)

    def stop(self, *, graceful: bool = True) -> None:
        """Stop the node and wait for it. A graceful shutdown transfers the leadership first. Idempotent."""
        atexit.unregister(self.stop)
        if self._thread is None or not self.is_running:
            return
        self._stopping.set()
        loaded = self.settings.loaded
        try:
            if graceful and self.is_listening:
                self.send_signal(signal.SIGCONT)
                self._send(STOP_AFTER_QUORUM if "majority_wait_s" in loaded.given else STOP)
                config = loaded.config
                delay_s = max(config.majority_wait_s, config.removal_timeout_s)
                self._thread.join(config.shutdown_s + delay_s + _STOP_MARGIN_S)
        finally:
            self.send_signal(signal.SIGKILL)
            self._thread.join()

    def _send(self, message: bytes) -> None:
        if self._control is not None:
            with suppress(OSError):  # the child has exited
                self._control.send(message)

    def _supervise(self) -> None:
        try:
            if self._is_shared:
                with closing(WorkersFile(self.settings.loaded.config.data_dir)) as workers:
                    self._wait_for_ownership(workers)
                    reason = self._run_with_restarts(workers.write)
            else:
                reason = self._run_with_restarts(lambda _report: None)
        except OSError as error:
            reason = f"it cannot be started: {error}"
        if not self._stopping.is_set():
            self.failure = f"the embedded node stopped: {reason}"
            _LOG.error("%s", self.failure)
            self.on_failure()

    def _wait_for_ownership(self, workers: WorkersFile) -> None:
        """Follow the reports of the worker that runs the node, until that worker exits."""
        while not self._stopping.is_set():
            is_owner = workers.try_own()
            if (report := workers.read()) is not None and report.http_port:
                self.http_port, self._status = report.http_port, report
            if is_owner:
                return
            self._stopping.wait(_TAKEOVER_POLL_S)

    def _run_with_restarts(self, publish: Callable[[StatusReport], None]) -> str:
        """Return the reason of the last exit. A node that never started or exited with 0 stays stopped."""
        restarts, backoff = 0, Backoff(0.2, 5.0)
        while True:
            began = time.monotonic()
            code, reason = self._run(publish)
            self._status = StatusReport(self._status.http_port)
            if time.monotonic() - began > _STABLE_S:
                restarts = 0
                backoff.reset()
            may_restart = self._restart and self.is_listening and restarts < _RESTARTS_MAX
            if not code or not may_restart or self._stopping.wait(backoff.next()):
                return reason
            restarts += 1
            _LOG.error("restarting the embedded node, which stopped: %s", reason)

    def _run(self, publish: Callable[[StatusReport], None]) -> tuple[int, str]:
        """Run the child until it exits, and return its exit code and the reason."""
        port = [f"--http-port={self.http_port}"] if self.http_port else []
        self._control, stdin = socket.socketpair()
        with self._control, stdin:  # both ends stay open, so sending cannot raise SIGPIPE
            self._control.setblocking(False)
            with self._spawning:
                if self._stopping.is_set():
                    return 0, ""
                self._child = child = launch(
                    ["kvnode.embedded.child", str(self._frozen_after_s)],
                    {
                        **self.settings.environ,
                        FLAGS_VARIABLE: json.dumps(self.settings.flags + port),
                    },
                    orphan_signal=signal.SIGKILL,
                    stdin=stdin.fileno(),
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.PIPE,
                )
            with child:
                assert child.stderr is not None
                error, last_output = self._read(child.stderr, publish)
        code = child.returncode
        return code, error or (f"signal {-code}" if code < 0 else f"exit code {code}") + last_output

    def _read(
        self, output: Iterable[bytes], publish: Callable[[StatusReport], None]
    ) -> tuple[str, str]:
        """Handle all of the child's output. Return its fatal error, and its last line of plain text."""
        error = last_output = ""
        for event in map(_parse, output):
            if "status_report" in event:
                report = StatusReport(*event["status_report"])
                self.http_port, self._status = report.http_port, report
                publish(report)
                if time.monotonic() < report.valid_until:  # a backlog would fill the socket
                    self._send(ALIVE)
                continue
            name = event.get("event")
            if name in _FATAL_EVENTS:
                error = str(event.get("error"))
            elif name == "node_started":  # the node has recovered from any earlier error
                error = last_output = ""
            elif "timestamp" not in event:
                last_output = f": {name}"
            _log(event)
        return error, last_output


def _parse(line: bytes) -> dict[str, Any]:
    """Parse a line of the child's output. Anything but JSON, such as a traceback, becomes a warning."""
    try:
        return dict(json.loads(line))
    except ValueError, TypeError:
        return {"level": "warning", "event": line.decode(errors="replace").rstrip()}


def _log(event: dict[str, Any]) -> None:
    level = _LEVELS.get(str(event.pop("level", "")).upper(), logging.WARNING)
    if _LOG.isEnabledFor(level):
        event.pop("timestamp", None)
        name = event.pop("event", "")
        _LOG.log(level, "%s%s", name, "".join(f" {key}={value!r}" for key, value in event.items()))
