"""Gives requests priority over compaction and other background work."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

NICER: Final = 10
"""The nice increment for compaction threads. Next to a busy event loop, they still get a tenth of a
core. RocksDB's own option would starve them, and RocksDB blocks writes when compaction falls far
behind.
"""


def lower_compaction() -> None:
    """Lower the priority of the compaction threads, which exist once an engine is open. Linux only."""
    with suppress(OSError):
        nice = os.getpriority(os.PRIO_PROCESS, os.getpid()) + NICER
        for thread in Path("/proc/self/task").iterdir():
            with suppress(OSError):  # the thread has just exited
                if (thread / "comm").read_bytes().startswith(b"rocksdb:low"):
                    os.setpriority(os.PRIO_PROCESS, int(thread.name), nice)


def yield_gil() -> None:
    """Release the GIL if another thread is waiting for it.

    Compiled code holds the GIL for as long as it runs. This module is not compiled, and the interpreter
    checks for waiting threads whenever it enters a function.
    """
