"""Handles the signals and the fatal errors of the node's process."""

import asyncio
import os
import signal
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, NoReturn

import structlog

from kvnode.common.process import orphans, signals
from kvnode.common.process.event_loop import on_signal
from kvnode.common.process.logs import Logs
from kvnode.errors import CorruptLog, MustStop, Removed
from kvnode.server.agent.failure.advice import advice
from kvnode.server.agent.startup.wait_for_space import begin_waiting
from kvnode.server.config import Config

_LOG = structlog.get_logger("kvnode.agent")


class Process:
    """The lifecycle of the node's process.

    Attributes:
        stop: Set when the node should shut down gracefully.
        waits_for_majority: Whether SIGTERM requested the shutdown. A supervisor sends it without checking the
            other nodes, so the node first waits for them to have a majority without it.
    """

    def __init__(
        self, config: Config, logs: Logs, control: Callable[[Process], None] | None = None
    ) -> None:
        """Create the process state. Signals are handled only after ``take_signals``.

        With ``control``, the stop signals are ignored. It is called once in the event loop, and arranges
        for ``stop`` to be set.
        """
        self._control = control
        self._config = config
        self._logs = logs
        self.stop = asyncio.Event()
        self.waits_for_majority = False
        self._has_signal = False

    def take_signals(self, loop: asyncio.AbstractEventLoop, reload: Callable[[], None]) -> None:
        """Stop on SIGTERM and SIGINT; call ``reload`` on SIGHUP; as process 1, reap on SIGCHLD."""
        for number in signals.STOP_SIGNALS:
            if self._control is None:
                on_signal(loop, number, partial(self._signalled, number))
            else:
                signal.signal(number, signal.SIG_IGN)
        if self._control is not None:
            self._control(self)
        on_signal(loop, signal.SIGHUP, reload)
        orphans.reap_if_init()
        signals.take()

    def _signalled(self, number: signal.Signals) -> None:
        """Shut down gracefully on the first signal, and exit immediately on the second.

        A shutdown requested over HTTP does not count as the first signal, because the kubelet sends
        SIGTERM after a ``preStop`` hook.
        """
        if self._has_signal:
            _LOG.warning("stopped_at_once", signal=number.name)
            self._exit(1)
        self._has_signal = True
        self.waits_for_majority = number is signal.SIGTERM
        self.stop.set()

    def fail(self, error: MustStop) -> None:
        """Exit or restart immediately, so that the node acknowledges nothing that is not on disk (RC-8)."""
        _LOG.error(
            "node_must_stop",
            reason=type(error).__name__,
            error=str(error),
            advice=advice(error, self._config),
        )
        rejoins = isinstance(error, Removed) and not error.served
        heals = isinstance(error, CorruptLog) and self._config.heal_corruption
        lacks_space = not self._config.dev and begin_waiting(error, self._config.data_dir)
        if (rejoins or heals or lacks_space) and not self.stop.is_set():
            self.start_over()  # the new process rejoins, heals or waits for space
        self._exit(0 if rejoins else 1)

    def callback_failed(self, _loop: object, context: dict[str, Any]) -> None:
        """Log an exception from a callback. Exit after a failed assertion, which could destroy data
        (RC-75).
        """
        error = context.get("exception")
        _LOG.error("callback_failed", what=context.get("message", ""), exc_info=error)
        if isinstance(error, AssertionError | MustStop):
            self._exit(1)

    def start_over(self) -> NoReturn:
        """Replace this process with a fresh one that has the same process ID and arguments."""
        signals.hold()
        if self.stop.is_set():
            signal.raise_signal(signal.SIGTERM)  # stays pending, so that the new process stops
        self._logs.close()
        os.execv(sys.executable, sys.orig_argv)

    def _exit(self, code: int) -> NoReturn:
        self._logs.close()
        # sys.exit would run the graceful shutdown, which writes to the disk.
        os._exit(code)
