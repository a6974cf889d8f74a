"""Forwards queries for external names to upstream DNS servers, and resolves the targets of aliases."""

import asyncio
import secrets
import struct
from collections.abc import Callable, Sequence
from functools import partial
from ipaddress import ip_address
from typing import Final

import aiodns
import structlog

from kvnode.common.net.addresses import Address, parse_address
from kvnode.errors import PeerUnreachable
from kvnode.server.api.dns import wire
from kvnode.server.api.dns.wire import Question, ResourceRecord
from kvnode.server.replication.discovery.resolver import DNS_PORT, open_resolver, query_ips
from kvnode.server.replication.transport.resolve import ThreadResolver

_LOG = structlog.get_logger("kvnode.dns")
_TIMEOUT_S: Final = 2.0
_LOOKUPS_MAX: Final = 256
"""The number of distinct names that the system's resolver looks up concurrently."""
_FINAL_CODES: Final = frozenset({wire.NO_ERROR, wire.NO_SUCH_NAME})


class Recursor:
    """Queries the configured upstream servers in order."""

    def __init__(self, servers: tuple[str, ...], timeout_s: float) -> None:
        """Parse the servers' addresses. Raises ``ValueError`` if one is invalid."""
        self._servers = servers
        self._addresses = [parse_address(server, DNS_PORT) for server in servers]
        self._timeout_s = timeout_s or _TIMEOUT_S
        self._system = ThreadResolver(_LOOKUPS_MAX)

    async def forward(self, message: bytes, question: Question, *, is_tcp: bool) -> bytes | None:
        """Forward a query, and return the first NOERROR or NXDOMAIN response, or None.

        Each upstream query has a random ID, because a client's ID may be predictable (RFC 5452).
        """
        query = _query_tcp if is_tcp else _query_udp
        for host, port in self._addresses:
            message_id = secrets.token_bytes(2)
            matches = partial(wire.is_response_to, message_id=message_id, question=question)
            try:
                async with asyncio.timeout(self._timeout_s):
                    response = await query(host, port, message_id + message[2:], matches)
            except (OSError, EOFError) as error:  # a timeout is an OSError too
                _LOG.debug("recursor_failed", server=host, error=str(error) or "timed out")
                continue
            if response[3] & 0xF in _FINAL_CODES:
                return message[:2] + response[2:]
        return None

    async def addresses(
        self, names: Sequence[str], kind: int
    ) -> dict[str, Sequence[ResourceRecord]]:
        """Resolve names to A or AAAA records. A name that cannot be resolved has no records.

        Without upstream servers, the system's resolver is used, including its search path.
        """
        if not self._servers:
            local = await asyncio.gather(*[self._system_addresses(name, kind) for name in names])
            return dict(zip(names, local, strict=True))
        try:
            async with open_resolver(self._servers, timeout=self._timeout_s, tries=1) as resolver:
                found = await asyncio.gather(*[_addresses(resolver, name, kind) for name in names])
        except PeerUnreachable:
            return {}
        return dict(zip(names, found, strict=True))

    async def _system_addresses(self, name: str, kind: int) -> Sequence[ResourceRecord]:
        try:
            owner = wire.encode_name(name)
            async with asyncio.timeout(self._timeout_s):
                found = await self._system(Address(name.removesuffix("."), 0))
        except PeerUnreachable, TimeoutError, ValueError:
            return ()
        ips = [ip_address(address.host) for address in found]
        version = 6 if kind == wire.AAAA else 4
        return [ResourceRecord(owner, kind, 0, ip.packed) for ip in ips if ip.version == version]


async def _addresses(
    resolver: aiodns.DNSResolver, name: str, kind: int
) -> Sequence[ResourceRecord]:
    try:
        found = await query_ips(resolver, name, "AAAA" if kind == wire.AAAA else "A")
        owner = wire.encode_name(name)
    except aiodns.error.DNSError, ValueError:
        return ()
    return [ResourceRecord(owner, kind, ttl, ip_address(ip).packed) for ip, ttl in found.items()]


class _UdpExchange(asyncio.DatagramProtocol):
    """Waits for the UDP response to one query, and ignores all other datagrams."""

    def __init__(self, matches: Callable[[bytes], bool]) -> None:
        self._matches = matches
        self.response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def datagram_received(self, data: bytes, _: object) -> None:
        if self._matches(data) and not self.response.done():
            self.response.set_result(data)

    def error_received(self, error: Exception) -> None:
        if not self.response.done():
            self.response.set_exception(error)


async def _query_udp(
    host: str, port: int, message: bytes, matches: Callable[[bytes], bool]
) -> bytes:
    loop = asyncio.get_running_loop()
    transport, exchange = await loop.create_datagram_endpoint(
        lambda: _UdpExchange(matches), remote_addr=(host, port)
    )
    try:
        transport.sendto(message)
        return await exchange.response
    finally:
        transport.close()


async def _query_tcp(
    host: str, port: int, message: bytes, matches: Callable[[bytes], bool]
) -> bytes:
    reader, writer = await asyncio.open_connection(host, port)
    try:
        writer.write(struct.pack("!H", len(message)) + message)
        response = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
    finally:
        writer.close()
    if not matches(response):
        raise ConnectionError("the response does not match the query")
    return response
