"""Forwarding to an upstream server that dnspython implements."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import dns.flags
import dns.message
import dns.rrset
import pytest
from dns import rcode

from kvnode.server.api.dns import DnsServer, DnsSettings
from kvnode.server.core.store.encoding.catalog import Service
from tests.server.api.dns.oracle import exchange, query, values
from tests.server.api.dns.zones import register
from tests.support.ports import free_ports
from tests.support.replicas import ObservedReplica

pytestmark = pytest.mark.usefixtures("virtual_time")

Respond = Callable[[Any], list[bytes]]
"""Returns the messages that the upstream server sends for a query."""


@asynccontextmanager
async def forwarding_to(respond: Respond) -> AsyncIterator[DnsServer]:
    class Upstream(asyncio.DatagramProtocol):
        def datagram_received(self, data: bytes, client: Any) -> None:
            for message in respond(dns.message.from_wire(data)):
                udp.sendto(message, client)

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        data = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
        for message in respond(dns.message.from_wire(data)):
            writer.write(len(message).to_bytes(2) + message)
        writer.close()

    (port,) = free_ports(1)
    udp, _ = await asyncio.get_running_loop().create_datagram_endpoint(
        Upstream, ("127.0.0.1", port)
    )
    replica = ObservedReplica()
    register(replica, Service("n1", "out", "out", address="host.example", port=1))
    settings = DnsSettings(dns_recursors=(f"127.0.0.1:{port}",), dns_recursor_timeout_s=30)
    try:
        async with await asyncio.start_server(accept, "127.0.0.1", port):
            yield DnsServer(replica, settings, lambda: replica.store)
    finally:
        udp.close()


def response_to(request: Any, *data: str) -> bytes:
    response, (question,) = dns.message.make_response(request), request.question
    response.answer = [dns.rrset.from_text(question.name, 5, "IN", question.rdtype, *data)]
    return response.to_wire(max_size=65535)


@pytest.mark.parametrize(
    ("name", "kind", "offset", "data"),
    [
        ("other.example", "A", 0, "10.6.6.6"),
        ("host.example", "TXT", 0, "x"),
        ("host.example", "A", 1, "10.6.6.6"),
    ],
)
async def test_response_to_another_query_is_not_passed_on(
    name: str, kind: str, offset: int, data: str
) -> None:
    def respond(request: Any) -> list[bytes]:
        other = dns.message.make_query(name, kind, id=request.id ^ offset)
        same = dns.message.make_query("HOST.example", "A", id=request.id)
        return [response_to(other, data), response_to(same, "10.9.9.9")]

    async with forwarding_to(respond) as server:
        assert values((await query(server, "host.example")).answer) == ["10.9.9.9"]
        message = dns.message.make_query("host.example", "A").to_wire()
        over_tcp = dns.message.from_wire(await exchange(server, message, is_tcp=True))
        assert (over_tcp.rcode(), over_tcp.answer) == (rcode.SERVFAIL, [])


async def test_upstream_query_has_its_own_id() -> None:
    ids = set()

    def respond(request: Any) -> list[bytes]:
        ids.add(request.id)
        return [response_to(request, "10.9.9.9")]

    async with forwarding_to(respond) as server:
        for _ in range(4):
            assert (await query(server, "host.example", id=7)).id == 7
    assert len(ids) > 1


async def test_oversized_upstream_response_is_truncated() -> None:
    addresses = [f"10.0.0.{number}" for number in range(50)]
    async with forwarding_to(lambda request: [response_to(request, *addresses)]) as server:
        assert (await query(server, "host.example")).flags & dns.flags.TC
        assert len(values((await query(server, "host.example", payload=1232)).answer)) == 50


async def test_external_alias_is_resolved_in_the_requested_family() -> None:
    def respond(request: Any) -> list[bytes]:
        return [response_to(request, "10.9.9.9" if request.question[0].rdtype == 1 else "::9")]

    async with forwarding_to(respond) as server:
        for kind, addresses in (("A", ["10.9.9.9"]), ("AAAA", ["::9"]), ("TXT", [])):
            response = await query(server, "out.service.consul", kind)
            assert values(response.answer) == ["host.example.", *addresses]
