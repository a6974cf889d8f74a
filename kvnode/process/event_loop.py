"""Selects the event loop implementation."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return uvloop's loop factory if it is installed. It is about twice as fast on the hot path."""
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.new_event_loop
