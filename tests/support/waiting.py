"""Waits for a condition. The deadline only catches a hang, and says nothing about speed."""

import asyncio
import inspect
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any, Final

HANG_S: Final = 60.0
"""Longer than any step of a test takes on a busy machine."""
PROBE_S: Final = 5.0
"""The timeout of one poll, so that a request without a response does not use up the deadline."""

Description = str | Callable[[], str]
"""The awaited state in words. A function is called only on failure, so it can add logs."""


async def until(
    condition: Callable[[], Any], what: Description = "", timeout_s: float = HANG_S
) -> Any:
    """Poll a function or a coroutine function, and return its first true result."""
    for pause_s in _pauses(asyncio.get_running_loop().time, what, timeout_s):
        result = condition()
        if inspect.iscoroutine(result):
            result = await result
        if result:
            break
        await asyncio.sleep(pause_s)
    return result


def block_until(
    condition: Callable[[], Any], what: Description = "", timeout_s: float = HANG_S
) -> Any:
    """Poll a function without an event loop, and return its first true result."""
    for pause_s in _pauses(time.monotonic, what, timeout_s):
        if result := condition():
            break
        time.sleep(pause_s)
    return result


def fetch(url: str) -> str:
    """Return the body of a successful response, or an empty string. Use it to poll a server."""
    try:
        with urllib.request.urlopen(url, timeout=PROBE_S) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        error.close()
    except OSError:
        pass
    return ""


def _pauses(clock: Callable[[], float], what: Description, timeout_s: float) -> Iterator[float]:
    """Yield pauses that grow with the time waited, and fail at the deadline."""
    started = clock()
    while (waited_s := clock() - started) < timeout_s:
        yield min(0.001 + waited_s / 8, timeout_s / 300)
    yield 0.0  # the machine may have paused since the last poll
    description = what() if callable(what) else what
    raise AssertionError(f"waited {timeout_s:g} s for: {description or 'the condition'}")
