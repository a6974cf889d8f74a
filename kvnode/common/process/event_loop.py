"""Selects the event loop implementation, and makes each of them handle signals alike."""

import asyncio
import signal
from collections.abc import Callable
from contextvars import copy_context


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
    reads another from the socket, it calls back twice. The socket alone loses signals when it is full, and
    between two runs of the loop. Therefore only a Python handler schedules the callback.
    """
    context = copy_context()  # otherwise the callback would inherit that of the interrupted task

    def schedule(*_signal: object) -> None:
        if not loop.is_closed():
            loop.call_soon_threadsafe(callback, context=context)

    # This makes the loop wake up for the signal, and restore the default handler when it closes.
    loop.add_signal_handler(number, lambda: None)
    signal.signal(number, schedule)
    signal.siginterrupt(number, False)
