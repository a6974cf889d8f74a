"""Resolves host names outside the event loop, again for every connection (RC-53).

``getaddrinfo`` honors /etc/hosts and the search path, but it cannot be interrupted and blocks for tens
of seconds if a name server is down. Each lookup therefore runs in its own daemon thread, where it
neither occupies the loop's thread pool nor delays process exit. Concurrent lookups of one name share a
thread, and the number of threads is limited.
"""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Awaitable, Callable
from typing import Final

from kvnode.errors import PeerUnreachable
from kvnode.net.addresses import Address, is_ip, parse_address

LOOKUPS_MAX: Final = 32
CANDIDATES_MAX: Final = 8
"""Maximum number of addresses tried for one peer."""

Resolve = Callable[[Address], Awaitable[list[Address]]]
"""Returns the IP addresses of a host, preferred ones first, each with the port."""


class ThreadResolver:
    """Runs ``getaddrinfo`` in a limited number of threads. Belongs to one event loop."""

    def __init__(self, lookups_max: int = LOOKUPS_MAX) -> None:
        self._lookups_max = lookups_max
        self._waiting: dict[str, asyncio.Future[list[str] | OSError]] = {}

    async def __call__(self, address: Address) -> list[Address]:
        """Return the IP addresses of ``address.host``, at least one. The caller applies the timeout.

        Raises:
            PeerUnreachable: The name is unknown, or too many lookups are pending.
        """
        if is_ip(address.host):
            return [address]
        found = await asyncio.shield(self._lookup(address.host))
        if isinstance(found, OSError):
            raise PeerUnreachable(f"cannot resolve {address.host}: {found}", took_effect="no")
        return [Address(ip, address.port) for ip in found]

    def _lookup(self, host: str) -> asyncio.Future[list[str] | OSError]:
        future = self._waiting.get(host)
        if future is not None:
            return future
        if len(self._waiting) >= self._lookups_max:
            raise PeerUnreachable(
                f"cannot resolve {host}: {self._lookups_max} lookups are stuck", took_effect="no"
            )
        loop = asyncio.get_running_loop()
        future = self._waiting[host] = loop.create_future()

        def finish(result: list[str] | OSError) -> None:
            self._waiting.pop(host, None)
            if not future.done():
                future.set_result(result)

        def work() -> None:
            result = _getaddrinfo(host)
            try:
                loop.call_soon_threadsafe(finish, result)
            except RuntimeError:
                return  # the loop has been closed, so no caller is waiting

        threading.Thread(target=work, name=f"resolve-{host}"[:15], daemon=True).start()
        return future


def _getaddrinfo(host: str) -> list[str] | OSError:
    try:
        rows = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError as error:
        return error
    except UnicodeError as error:  # a label that is empty or too long for IDNA
        return OSError(str(error))
    return list(dict.fromkeys(str(row[4][0]) for row in rows))


def parse_candidates(texts: tuple[str, ...]) -> list[Address]:
    """Parse a peer's candidate addresses, skipping malformed ones and duplicates."""
    found: dict[Address, None] = {}
    for text in texts:
        try:
            found[parse_address(text)] = None
        except ValueError:
            continue
    return list(found)[:CANDIDATES_MAX]
