"""Starts, observes and stops the child process of an embedded node.

The child writes JSON lines to its standard error: log events, and the status reports of ``child``. A thread
reads them, so the status stays current while the application's event loop is blocked.
"""

from __future__ import annotations

import atexit
import json
import logging
import os
import signal
import subprocess
import sys
import sysconfig
import threading
import time
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from kvnode.embedded.settings import NodeSettings, client_url
from kvnode.errors import NodeFailed

FLAGS_VARIABLE: Final = "_KVNODE_EMBEDDED_FLAGS"
"""Holds the child's flags. They may contain secrets, and every user can read a command line."""
POLL_S: Final = 0.02
"""The interval at which a waiting caller checks the status."""

_LOG: Final = logging.getLogger("kvnode.embedded")
_LEVELS: Final = logging.getLevelNamesMapping()
_FATAL_EVENTS: Final = frozenset({"node_must_stop", "node_cannot_start", "settings_refused"})
_STOP_MARGIN_S: Final = 5.0


class StatusReport(NamedTuple):
    """The child's view of the cluster."""

    http_port: int = 0
    leader_address: str = ""
    """The peer address of the leader, or empty."""
    is_leader: bool = False
    valid_until: float = 0.0
    """The ``time.monotonic()`` after which the report is outdated. Both processes share this clock."""


class NodeProcess:
    """The child process of one node. It can be started again after it has exited."""

    def __init__(self, settings: NodeSettings) -> None:
        """Prepare the process without starting it."""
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
        self._spawned = threading.Event()
        self._is_stopping = False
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
        is_valid = time.monotonic() < status.valid_until and not self._is_stopping
        return status if is_valid and self.is_running else StatusReport()

    def check(self) -> None:
        """Raise ``NodeFailed`` if the node is not running."""
        is_running = self.is_running  # read first, because the thread sets `failure` before it ends
        if self.failure:
            raise NodeFailed(self.failure)
        if self._owner != os.getpid():
            raise NodeFailed("the node belongs to the parent of this forked process")
        if not is_running:
            raise NodeFailed("the node is not running")

    def start(self) -> None:
        """Start the process without waiting for it."""
        if self.is_running:
            raise RuntimeError("the node is already running")
        self._status, self.failure, self._is_stopping = StatusReport(), "", False
        self._owner, self._child = os.getpid(), None
        self._spawned.clear()
        # Linux kills the child when the thread that started it ends, so this thread outlives the child.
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
            self._spawned.wait()
            if self._child is not None:
                self._child.send_signal(number)

    def stop(self, *, graceful: bool = True) -> None:
        """Stop the node and wait for it. A graceful shutdown transfers the leadership first. Idempotent."""
        atexit.unregister(self.stop)
        if self._thread is None or not self.is_running:
            return
        was_stopping, self._is_stopping = self._is_stopping, True
        loaded = self.settings.loaded
        try:
            if graceful and self.is_listening:
                if not was_stopping:  # a second signal would cut the shutdown short
                    # After SIGTERM, the node first waits for the others to have a quorum without it.
                    waits = "majority_wait_s" in loaded.given
                    self.send_signal(signal.SIGTERM if waits else signal.SIGINT)
                self.send_signal(signal.SIGCONT)
                config = loaded.config
                delay_s = max(config.majority_wait_s, config.removal_timeout_s)
                self._thread.join(config.shutdown_s + delay_s + _STOP_MARGIN_S)
        finally:
            self.send_signal(signal.SIGKILL)
            self._thread.join()

    def _supervise(self) -> None:
        try:
            reason = self._run()
        except OSError as error:
            reason = f"cannot start {sys.executable}: {error}"
        finally:
            self._spawned.set()
        if not self._is_stopping:
            self.failure = f"the embedded node stopped: {reason}"
            _LOG.error("%s", self.failure)
            self.on_failure()

    def _run(self) -> str:
        """Run the child until it exits, and return the reason."""
        port = [f"--http-port={self.http_port}"] if self.http_port else []
        environ = {
            **self.settings.environ,
            FLAGS_VARIABLE: json.dumps(self.settings.flags + port),
            "PYTHONPATH": os.pathsep.join(_module_path()),
        }
        environ.pop("PYTHONOPTIMIZE", None)  # the node relies on its assertions
        error = last_output = ""
        with subprocess.Popen(
            [sys.executable, "-P", "-m", "kvnode.embedded.child", str(os.getpid())],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env=environ,
            start_new_session=True,  # Ctrl-C reaches only the application
        ) as self._child:
            self._spawned.set()
            assert self._child.stderr is not None
            for line in self._child.stderr:
                event = _parse(line)
                if "status_report" in event:
                    status = StatusReport(*event["status_report"])
                    self.http_port = status.http_port
                    self._status = status
                    continue
                name = event.get("event")
                if name in _FATAL_EVENTS:
                    error = str(event.get("error"))
                elif name == "node_started":  # the node has recovered from any earlier error
                    error = last_output = ""
                elif "timestamp" not in event:
                    last_output = f": {name}"
                _log(event)
        code = self._child.returncode
        return error or (f"signal {-code}" if code < 0 else f"exit code {code}") + last_output


def _module_path() -> list[str]:
    """Return the application's ``sys.path`` with the standard library first.

    The node imports more of it than the application does, so a ``secrets.py`` or ``calendar.py`` next to
    the application's script would otherwise break only the node.
    """
    return [sysconfig.get_path("stdlib"), *map(os.path.abspath, sys.path)]


def _parse(line: bytes) -> dict[str, Any]:
    """Parse a line of the child's output. Anything but JSON, such as a traceback, becomes a warning."""
    try:
        return dict(json.loads(line))
    except (ValueError, TypeError):
        return {"level": "warning", "event": line.decode(errors="replace").rstrip()}


def _log(event: dict[str, Any]) -> None:
    level = _LEVELS.get(str(event.pop("level", "")).upper(), logging.WARNING)
    if _LOG.isEnabledFor(level):
        event.pop("timestamp", None)
        name = event.pop("event", "")
        _LOG.log(level, "%s%s", name, "".join(f" {key}={value!r}" for key, value in event.items()))
