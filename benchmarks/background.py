"""Large operations that run alongside the latency load.

They run in another process, because their large bodies would delay the load generator.
"""

import math
import time
from collections.abc import Callable
from typing import NamedTuple

from benchmarks import loads
from benchmarks.processes import HarnessError
from benchmarks.systems import call

_INTERVAL_S = 0.5
_LARGE_VALUE_BYTES = 400_000
_GZIP_MAGIC = b"\x1f\x8b"


class Background(NamedTuple):
    """An operation that is repeated twice a second."""

    title: str
    send: Callable[[str, int], None]
    """Sends one request, given a node's URL and the number of the request, and verifies the response."""
    to_follower: bool = False

    def repeat(self, url: str, seconds: float) -> None:
        """Send the requests of ``seconds``. Their number does not depend on the speed of the system."""
        started = time.monotonic()
        for number in range(math.ceil(seconds / _INTERVAL_S)):
            time.sleep(max(0.0, started + number * _INTERVAL_S - time.monotonic()))
            self.send(url, number)


def _save_snapshot(url: str, _number: int) -> None:
    archive = call("GET", f"{url}/v1/snapshot")
    if not archive.startswith(_GZIP_MAGIC):
        raise HarnessError(f"the snapshot is not a gzip archive: {archive[:200]!r}")


def _put_large_value(url: str, number: int) -> None:
    text = loads.value(number, 0, _LARGE_VALUE_BYTES // 2).hex()
    response = call("PUT", f"{url}/v1/kv/app/state", text.encode())
    if response.strip() != b"true":
        raise HarnessError(f"the large value was not stored: {response[:200]!r}")


BACKGROUNDS = [
    Background("backups", _save_snapshot),
    Background("puts of 400 kB", _put_large_value, to_follower=True),
]
"""The backups come first, so that they do not contain the large values."""
