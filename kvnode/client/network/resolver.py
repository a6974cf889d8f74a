"""Resolves host names within the caller's timeout, which ``getaddrinfo`` itself would ignore."""

import ipaddress
import os
import socket
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final

from yarl import URL

from kvnode.client.concurrency import background, runtime

Addresses = Sequence[tuple[Any, ...]]
_LOOKUPS: Final[dict[object, Future[Addresses]]] = {}
"""The running lookups. Concurrent connections share one, so that they do not need a thread each."""


async def resolve(url: URL, kind: int = socket.SOCK_STREAM) -> Addresses:
    """Return the result of ``getaddrinfo`` for a URL's host and port, or raise its error."""
    lookup = partial(socket.getaddrinfo, url.raw_host, url.port, type=kind)
    with suppress(ValueError):
        ipaddress.ip_address(url.raw_host or "")
        return lookup()
    key = os.getpid(), url.raw_host, url.port, kind
    if (future := _LOOKUPS.get(key)) is None:
        future = _LOOKUPS[key] = background.call_in_thread(lookup)
        future.add_done_callback(lambda _: _LOOKUPS.pop(key, None))
    return await runtime.result(future)
