"""Resolves names to socket addresses, again for each connection (RC-53), outside of the event loop.

``getaddrinfo`` honours /etc/hosts and the search path, but it blocks and cannot be interrupted, for
tens of seconds when a name server is silent. Each look-up therefore runs in a daemon thread of its
own: it neither blocks the loop's thread pool nor delays the end of the process. Look-ups for the same name
share one thread, and their number is bounded.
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
"""Places where a peer is looked for."""

Resolve = Callable[[Address], Awaitable[list[Address]]]
"""Returns the IP addresses of a host, preferred ones first, each with the port."""


class ThreadResolver:
    """``getaddrinfo`` with bounds. Owned by one loop."""

    def __init__(self) -> None:
        """Start without any look-up."""
        self._waiting: dict[str, asyncio.Future[list[str] | OSError]] = {}

    async def __call__(self, address: Address) -> list[Address]:
        """Return the IPs of ``address.host``; never empty. The caller bounds the time.

        Raises:
            PeerUnreachable: Unknown name, or too many look-ups are stuck already.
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
        if len(self._waiting) >= LOOKUPS_MAX:
            raise PeerUnreachable(
                f"cannot resolve {host}: {LOOKUPS_MAX} look-ups are stuck", took_effect="no"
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
                return  # the loop was closed meanwhile; nobody waits any more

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
    """Parse the places where a peer may be; malformed ones and repetitions are left out."""
    found: dict[Address, None] = {}
    for text in texts:
        try:
            found[parse_address(text)] = None
        except ValueError:
            continue
    return list(found)[:CANDIDATES_MAX]
