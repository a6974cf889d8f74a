"""Selects the event loop implementation, and makes each of them handle signals alike."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return uvloop's loop factory if it is installed. It is about twice as fast on the hot path."""
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop


def on_signal(loop: asyncio.AbstractEventLoop, number: int, callback: Callable[[], None]) -> None:
    """Call ``callback`` in the loop, once for each signal.

    uvloop learns of a signal from both its wakeup socket and its Python handler. If a signal arrives while it
    reads another from the socket, it calls back twice. Without that handler, it works like asyncio's loop.
    """
    loop.add_signal_handler(number, callback)
    signal.signal(number, lambda _number, _frame: None)
    signal.siginterrupt(number, False)
