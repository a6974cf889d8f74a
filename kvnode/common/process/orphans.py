"""Reaps the orphans that the node inherits as process 1 of a container. Each zombie occupies a process ID."""

import os
import signal
import sys
from contextlib import suppress
from typing import Final

_WNOTHREAD: Final = 0x20000000
"""Linux's ``__WNOTHREAD``, which skips the children of other threads (wait(2)).

Orphans become children of the main thread, whereas each script check is the child of its own thread. If its
exit code were collected here, ``subprocess`` would report 0, and a failing check would pass.
"""


def reap_if_init() -> None:
    """Reap orphans from now on if this is process 1. Call this in the main thread."""
    if os.getpid() == 1 and sys.platform == "linux":
        signal.signal(signal.SIGCHLD, _reap)  # uvloop's add_signal_handler rejects this signal
        signal.siginterrupt(signal.SIGCHLD, False)
        _reap()


def _reap(*_signal: object) -> None:
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG | _WNOTHREAD)[0]:
            pass
