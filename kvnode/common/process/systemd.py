"""Reports the node's state to systemd, for units with ``Type=notify`` (sd_notify(3))."""

import os
import socket
import time
from contextlib import suppress
from typing import Final

SOCKET_VARIABLE: Final = "NOTIFY_SOCKET"
_STEP_TIMEOUT_S: Final = 600
"""The time that systemd is asked to allow for one step of the startup."""


def starting(step: str) -> None:
    """Report a step of the startup, and extend the unit's start timeout."""
    _notify(step, f"EXTEND_TIMEOUT_USEC={_STEP_TIMEOUT_S * 10**6}")


def ready(status: str = "running") -> None:
    """Report that the startup or a reload has finished."""
    _notify(status, "READY=1")


def reloading() -> None:
    """Report that a reload has begun. ``ready`` must follow."""
    _notify("reloading", "RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}")


def stopping() -> None:
    """Report that a graceful shutdown has begun."""
    _notify("stopping", "STOPPING=1")


def _notify(status: str, *fields: str) -> None:
    address = os.environ.get(SOCKET_VARIABLE, "")
    if not address.startswith(("/", "@")):
        return
    message = "\n".join((*fields, f"STATUS={' '.join(status.split())[:1000]}"))
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.settimeout(1)  # a stuck service manager must not stop the event loop
        is_abstract = address.startswith("@")
        sock.sendto(
            message.encode(errors="replace"), f"\0{address[1:]}" if is_abstract else address
        )
