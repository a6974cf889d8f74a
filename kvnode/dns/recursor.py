"""Forwards queries for external names to upstream DNS servers."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Sequence
from typing import Final

import aiodns
import structlog

from kvnode.discovery.resolver import DNS_PORT, open_resolver, query_ips
from kvnode.dns import wire
from kvnode.dns.wire import ResourceRecord
from kvnode.errors import PeerUnreachable
from kvnode.net.addresses import parse_address

_LOG = structlog.get_logger("kvnode.dns")
_TIMEOUT_S: Final = 2.0
_FINAL_CODES: Final = frozenset({wire.NO_ERROR, wire.NO_SUCH_NAME})


class Recursor:
    """Queries the configured upstream servers in order."""

    def __init__(self, servers: tuple[str, ...], timeout_s: float) -> None:
        """Parse the servers' addresses. Raises ``ValueError`` if one is invalid."""
        self._servers = servers
        self._addresses = [parse_address(server, DNS_PORT) for server in servers]
        self._timeout_s = timeout_s or _TIMEOUT_S

    async def forward(self, message: bytes, *, is_tcp: bool) -> bytes | None:
        """Forward a query, and return the first NOERROR or NXDOMAIN response unchanged, or None."""
        query = _query_tcp if is_tcp else _query_udp
        for host, port in self._addresses:
            try:
                async with asyncio.timeout(self._timeout_s):
                    response = await query(host, port, message)
            except (OSError, EOFError) as error:  # a timeout is an OSError too
                _LOG.debug("recursor_failed", server=host, error=str(error) or "timed out")
                continue
            if response[3] & 0xF in _FINAL_CODES:
                return response
        return None

    async def addresses(self, names: Sequence[str]) -> dict[str, Sequence[ResourceRecord]]:
        """Resolve names to IPv4 address records. A name that cannot be resolved has no records."""
        try:
            async with open_resolver(self._servers, timeout=self._timeout_s, tries=1) as resolver:
                found = await asyncio.gather(*[_addresses(resolver, name) for name in names])
        except PeerUnreachable:
            return {}
        return dict(zip(names, found, strict=True))


async def _addresses(resolver: aiodns.DNSResolver, name: str) -> Sequence[ResourceRecord]:
    try:
        found = await query_ips(resolver, name, "A")
        owner = wire.encode_name(name)
    except (aiodns.error.DNSError, ValueError):
        return ()
    return [
        ResourceRecord(owner, wire.A, ttl, bytes(map(int, ip.split("."))))
        for ip, ttl in found.items()
    ]


def _is_response(message: bytes, question: bytes) -> bool:
    return len(message) >= 12 and message[:2] == question[:2] and message[2] & 0x80 != 0


class _Exchange(asyncio.DatagramProtocol):
    """Waits for the UDP response to one query."""

    def __init__(self, message: bytes) -> None:
        self._message = message
        self.answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    def datagram_received(self, data: bytes, _: object) -> None:
        if _is_response(data, self._message) and not self.answer.done():
            self.answer.set_result(data)

    def error_received(self, error: Exception) -> None:
        if not self.answer.done():
            self.answer.set_exception(error)


async def _query_udp(host: str, port: int, message: bytes) -> bytes:
    loop = asyncio.get_running_loop()
    transport, exchange = await loop.create_datagram_endpoint(
        lambda: _Exchange(message), remote_addr=(host, port)
    )
    try:
        transport.sendto(message)
        return await exchange.answer
    finally:
        transport.close()


async def _query_tcp(host: str, port: int, message: bytes) -> bytes:
    reader, writer = await asyncio.open_connection(host, port)
    try:
        writer.write(struct.pack("!H", len(message)) + message)
        response = await reader.readexactly(int.from_bytes(await reader.readexactly(2), "big"))
    finally:
        writer.close()
    if not _is_response(response, message):
        raise ConnectionError("the response does not match the query")
    return response
