"""Resolves host names outside the event loop, again for every connection (RC-53).

``getaddrinfo`` honors /etc/hosts and the search path, but it cannot be interrupted and blocks for tens
of seconds if a name server is down. Each lookup therefore runs in its own daemon thread, where it
neither occupies the loop's thread pool nor delays process exit. Concurrent lookups of one name share a
thread, and the number of threads is limited.
"""

import asyncio
import socket
import threading
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from kvnode.common.net.addresses import Address, is_ip, parse_address
from kvnode.errors import PeerUnreachable

LOOKUPS_MAX: Final = 32
CANDIDATES_MAX: Final = 8
"""Maximum number of addresses tried for one peer."""
SOURCES_MAX: Final = 1024
SOURCE_TTL_S: Final = 60.0
"""How long a peer's source address is dialed. This outlasts the usual DNS caches."""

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


class PeerOrigin(NamedTuple):
    """A peer's advertised address, and the IP address that it last connected from."""

    advertised: Address
    ip: str
    expires_at: float


class Sources:
    """Remembers where peers connected from, because DNS may still return a recreated pod's old address."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._by_node: dict[str, PeerOrigin] = {}

    def record(self, node_id: str, advertised: str, ip: str) -> None:
        """Record an accepted handshake, unless the peer advertises an IP address, which needs no DNS."""
        self._by_node.pop(node_id, None)
        for address in parse_candidates((advertised,)):
            if is_ip(ip) and not is_ip(address.host):
                self._by_node[node_id] = PeerOrigin(address, ip, self._clock() + SOURCE_TTL_S)
        if len(self._by_node) > SOURCES_MAX:
            del self._by_node[next(iter(self._by_node))]

    def get(self, node_id: str) -> PeerOrigin | None:
        """Return a peer's source, or None if it has not connected recently."""
        source = self._by_node.get(node_id)
        return source if source is not None and self._clock() < source.expires_at else None


class AddressHints:
    """The IP address at which the member behind each host name last completed a handshake.

    A hint is dialed only while its name does not resolve. ``agent.tasks.address_hints`` persists them.
    """

    def __init__(self) -> None:
        self.ips: dict[str, str] = {}
        self.changed = asyncio.Event()

    def record(self, host: str, ip: str) -> None:
        """Remember the address of a host, and forget the oldest hint if there are too many."""
        if is_ip(host) or self.ips.get(host) == ip:
            return
        self.ips.pop(host, None)
        self.ips[host] = ip
        if len(self.ips) > SOURCES_MAX:
            del self.ips[next(iter(self.ips))]
        self.changed.set()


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
