"""Compaction gives way to requests where they share a processor."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

NICER: Final = 10
"""Beside a busy event loop such a thread still gets a tenth of a core. RocksDB's own switch would give it
next to nothing, and once compaction is far enough behind, RocksDB stops the loop's writes."""


def lower_compaction() -> None:
    """Lower the priority of the threads that compact; they exist once an engine was opened. Linux only."""
    with suppress(OSError):
        nice = os.getpriority(os.PRIO_PROCESS, os.getpid()) + NICER
        for thread in Path("/proc/self/task").iterdir():
            with suppress(OSError):  # it has just ended
                if (thread / "comm").read_bytes().startswith(b"rocksdb:low"):
                    os.setpriority(os.PRIO_PROCESS, int(thread.name), nice)


def give_way() -> None:
    """Let the event loop have the interpreter, if it waits for it.

    Compiled code in another thread keeps it for as long as it runs. This module is not compiled, and any
    interpreted function looks whether another thread has asked.
    """
