"""Resolves names through the DNS servers in ``--dns-servers``.

``getaddrinfo`` uses only the system's resolver. SRV targets may be known only to the configured
servers, so connections to peers must query those too (RC-53). Each lookup creates a new resolver,
because c-ares caches negative results.
"""

import asyncio
import ipaddress
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, Final

import aiodns
import pycares

from kvnode.common.net.addresses import Address, is_ip, parse_address
from kvnode.errors import PeerUnreachable

DNS_PORT: Final = 53
NAME_TIMEOUT_S: Final = 2.0
"""The timeout for resolving a DNS server that is given by name."""
QUERY_TIMEOUT_S: Final = 1.0


class NameResolver:
    """Queries the given DNS servers, and falls back to another resolver if they do not know a name."""

    def __init__(
        self,
        servers: tuple[str, ...],
        otherwise: Callable[[Address], Awaitable[list[Address]]],
    ) -> None:
        """Each server is ``host`` or ``host:port``, and ``otherwise`` is the fallback resolver."""
        self._servers = servers
        self._otherwise = otherwise

    async def __call__(self, address: Address) -> list[Address]:
        """Return at least one IP address for ``address.host``, each with the address's port.

        Raises:
            PeerUnreachable: The name is unknown.
        """
        if is_ip(address.host):
            return [address]
        async with open_resolver(self._servers, timeout=QUERY_TIMEOUT_S, tries=2) as resolver:
            found = await asyncio.gather(
                *(_known_ips(resolver, address.host, kind) for kind in ("A", "AAAA"))
            )
        addresses = [Address(ip, address.port) for ips in found for ip in ips]
        return addresses or await self._otherwise(address)


async def _known_ips(resolver: aiodns.DNSResolver, host: str, kind: str) -> list[str]:
    with suppress(aiodns.error.DNSError, ValueError):
        return [*await query_ips(resolver, host, kind)]
    return []


async def query_ips(resolver: aiodns.DNSResolver, name: str, kind: str) -> dict[str, int]:
    """Return the IP addresses of a name with their TTLs. ``kind`` is A or AAAA.

    Raises:
        aiodns.error.DNSError: There is no such record, or the lookup failed.
        ValueError: The name cannot be encoded.
    """
    result = await resolver.query_dns(name, kind)
    return {
        str(ipaddress.ip_address(record.data.addr)): record.ttl
        for record in result.answer  # the response may also contain CNAME records
        if isinstance(record.data, pycares.ARecordData | pycares.AAAARecordData)
    }


@asynccontextmanager
async def open_resolver(
    servers: Sequence[str], **options: Any
) -> AsyncIterator[aiodns.DNSResolver]:
    """Open a resolver for ``servers``, or for those of resolv.conf if none is given.

    Raises:
        PeerUnreachable: A server's name is unknown, or c-ares cannot start.
    """
    if servers:
        options["nameservers"] = [ip for server in servers for ip in await _ips(server)]
    try:
        resolver = aiodns.DNSResolver(**options)
    except pycares.AresError as error:
        raise PeerUnreachable(f"no resolver: {error}", took_effect="no") from error
    try:
        yield resolver
    finally:
        await resolver.close()


async def _ips(server: str) -> list[str]:
    """Resolve a DNS server's name. The result is not cached, because its address may change."""
    address = parse_address(server, DNS_PORT)
    if is_ip(address.host):
        return [str(address)]
    try:
        async with asyncio.timeout(NAME_TIMEOUT_S):
            rows = await asyncio.get_running_loop().getaddrinfo(
                address.host, address.port, type=socket.SOCK_DGRAM
            )
    except (OSError, UnicodeError) as error:  # TimeoutError is an OSError too
        reason = f"the system does not know {address.host}: {str(error) or 'timed out'}"
        raise PeerUnreachable(f"--dns-servers: {reason}", took_effect="no") from error
    return list(dict.fromkeys(str(Address(str(row[4][0]), address.port)) for row in rows))
