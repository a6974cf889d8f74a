"""Tunes glibc's allocator, so that large values reuse memory and an idle node returns it to the system.

By default, glibc adapts its thresholds to the largest block freed so far, and tens of megabytes stay
allocated permanently after a snapshot or a long list. With low fixed thresholds, every batch of large values
and every long response is written to new pages instead, and the page faults take a third of its CPU time.
The thresholds are therefore fixed and high, and a thread returns the free pages periodically.

All threads share one arena. ``malloc_trim`` skips the free end of any other arena, so each thread with its
own would keep up to 16 MiB after its largest job.
"""

import ctypes
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
"""From glibc's ``malloc.h``."""
_MAPPED_BYTES_MIN: Final = 8 * 1024 * 1024
"""A larger block is returned as soon as it is freed. The frames of the log and of the peers are smaller."""
TRIM_INTERVAL_S: Final = 3.0


@contextmanager
def tuned_allocator() -> Iterator[None]:
    """Tune the process's allocator, if it is glibc's. Call this before any other thread starts."""
    libc = ctypes.CDLL(None) if sys.platform == "linux" else None
    stopped = threading.Event()
    if libc is not None and hasattr(libc, "malloc_trim"):
        libc.mallopt(_M_ARENA_MAX, 1)
        libc.mallopt(_M_MMAP_THRESHOLD, _MAPPED_BYTES_MIN)
        libc.mallopt(_M_TRIM_THRESHOLD, 2 * _MAPPED_BYTES_MIN)
        libc.malloc_trim.argtypes = [ctypes.c_size_t]
        threading.Thread(
            target=_trim_until, args=(stopped, libc.malloc_trim), name="allocator", daemon=True
        ).start()
    try:
        yield
    finally:
        stopped.set()


def _trim_until(stopped: threading.Event, trim: Callable[[int], int]) -> None:
    while not stopped.wait(TRIM_INTERVAL_S):
        trim(0)
