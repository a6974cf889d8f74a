"""Turns the signals that would terminate a benchmark into a request to stop and clean up."""

import asyncio
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager


@contextmanager
def stop_on_signals(stop: Callable[[], None]) -> Iterator[list[int]]:
    """Call ``stop`` in the event loop at each signal, and yield the list of the signals received.

    Only a further Ctrl-C aborts, because a closing terminal sends SIGHUP twice. An ignored signal, as under
    ``nohup``, stays ignored.
    """
    loop = asyncio.get_running_loop()
    received: list[int] = []

    def handle(number: int, _frame: object) -> None:
        if received and number == signal.SIGINT:
            raise KeyboardInterrupt
        received.append(number)
        loop.call_soon_threadsafe(stop)

    with ExitStack() as restore:
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                if signal.getsignal(number) != signal.SIG_IGN:
                    previous = signal.signal(number, handle)
                    restore.callback(signal.signal, number, previous)
        yield received
