"""Queries a DNS server with dnspython, which parses responses strictly."""

from typing import Any

import dns.message

from kvnode.server.api.dns import DnsServer


async def exchange(server: DnsServer, message: bytes, *, is_tcp: bool = False) -> bytes:
    """Pass a message to the server without a socket, and return the response."""
    response = server.answer(message, is_tcp=is_tcp)
    assert response is not None
    return response if isinstance(response, bytes) else await response


async def query(server: DnsServer, name: str, kind: str = "A", **options: Any) -> Any:
    """Return the parsed response, after checking that it belongs to the query."""
    request = dns.message.make_query(name, kind, **options)
    response = dns.message.from_wire(await exchange(server, request.to_wire()))
    assert request.is_response(response)
    return response


def values(section: Any) -> list[str]:
    """Return the data of a section's records as text."""
    return [str(record) for records in section for record in records]
