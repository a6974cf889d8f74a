"""The process that a node lives in: signals tell it to stop, and some errors end it at once."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from collections.abc import Callable
from typing import Any, NoReturn

import structlog

from kvnode.agent.advice import advice
from kvnode.agent.wait_for_space import begin_waiting
from kvnode.config import Config
from kvnode.errors import CorruptLog, MustStop, Removed
from kvnode.process import signals
from kvnode.process.logs import Logs

_LOG = structlog.get_logger("kvnode.agent")


class Process:
    """This process.

    Attributes:
        stop: Set when the node has to stop in good order.
        is_patient: Whether SIGTERM said so: a program sends it, which may restart nodes without checking the
            others first.
    """

    def __init__(self, config: Config, logs: Logs) -> None:
        """Take no signals yet."""
        self._config = config
        self._logs = logs
        self.stop = asyncio.Event()
        self.is_patient = False
        self._has_signal = False

    def take_signals(self, loop: asyncio.AbstractEventLoop, reload: Callable[[], None]) -> None:
        """Stop on SIGTERM and SIGINT; call ``reload`` on SIGHUP."""
        for number in signals.STOP_SIGNALS:
            loop.add_signal_handler(number, self._signalled, number)
        loop.add_signal_handler(signal.SIGHUP, reload)
        signals.take()

    def _signalled(self, number: signal.Signals) -> None:
        """Stop in good order at the first signal, at once at the second.

        The first one may come while the node leaves because somebody asked for that over HTTP: a kubelet
        sends it after a ``preStop`` hook.
        """
        if self._has_signal:
            _LOG.warning("stopped_at_once", signal=number.name)
            self._exit(1)
        self._has_signal = True
        self.is_patient = number is signal.SIGTERM
        self.stop.set()

    def fail(self, error: MustStop) -> None:
        """End now: the node must not confirm anything that is not on disk (RC-8)."""
        _LOG.error(
            "node_must_stop",
            reason=type(error).__name__,
            error=str(error),
            advice=advice(error, self._config),
        )
        came_back = isinstance(error, Removed) and not error.served
        heals = isinstance(error, CorruptLog) and self._config.heal_corruption
        lacks_room = not self._config.dev and begin_waiting(error, self._config.data_dir)
        if (came_back or heals or lacks_room) and not self.stop.is_set():
            self.start_over()  # an old volume came back, damage was marked, or there must be room first
        self._exit(0 if came_back else 1)

    def callback_failed(self, _loop: object, context: dict[str, Any]) -> None:
        """A callback raised. After a failed assertion, continuing could destroy data (RC-75)."""
        error = context.get("exception")
        _LOG.error("callback_failed", what=context.get("message", ""), exc_info=error)
        if isinstance(error, AssertionError | MustStop):
            self._exit(1)

    def start_over(self) -> NoReturn:
        """Replace this process by a new one with the same process id; nothing stays open."""
        signals.hold()
        self._logs.close()
        os.execv(sys.executable, sys.orig_argv)

    def _exit(self, code: int) -> NoReturn:
        self._logs.close()
        # Not sys.exit, which would run the orderly stop and write to the disk.
        os._exit(code)
