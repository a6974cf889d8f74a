"""EDNS and the size of responses, validated with dnspython."""

from typing import Any

import dns.edns
import dns.flags
import dns.message
import pytest
from dns import rcode

from kvnode.server.api.dns import DnsServer, DnsSettings
from kvnode.server.core.store.encoding.catalog import Service
from tests.server.api.dns.oracle import exchange, query, values
from tests.server.api.dns.zones import register
from tests.support.replicas import ObservedReplica


@pytest.fixture(scope="module")
def replica() -> ObservedReplica:
    replica = ObservedReplica()
    for number in range(150):
        register(replica, Service("n", f"{number}", "web", address=f"10.0.1.{number}"))
    return replica


def serve(replica: ObservedReplica, **settings: Any) -> DnsServer:
    return DnsServer(replica, DnsSettings(**settings), lambda: replica.store)


@pytest.mark.parametrize("kind", ["A", "SRV"])
@pytest.mark.parametrize("options", [[], [dns.edns.ECSOption("2001:db8::", 128)]])
async def test_response_fills_but_never_exceeds_the_clients_size(
    replica: ObservedReplica, kind: str, options: list[Any]
) -> None:
    server = serve(replica)
    for size in range(513, 513 + 64):  # every remainder of a record's length
        request = dns.message.make_query("web.service.consul", kind, payload=size, options=options)
        response = await exchange(server, request.to_wire())
        assert size - 64 < len(response) <= size
    assert dns.message.from_wire(response).options == request.options


@pytest.mark.parametrize(
    ("size", "settings", "count"),
    [(8192, {}, 135), (65535, {}, 135), (65535, {"dns_udp_bytes_max": 65_467}, 150)],
)
async def test_client_with_a_large_buffer_gets_more_instances(
    replica: ObservedReplica, size: int, settings: dict[str, int], count: int
) -> None:
    response = await query(serve(replica, **settings), "web.service.consul", "SRV", payload=size)
    assert len(values(response.answer)) == len(values(response.additional)) == count


@pytest.mark.parametrize(
    ("name", "options", "code"),
    [
        ("consul", {"use_edns": 0}, rcode.NOERROR),
        ("consul", {"use_edns": 1}, rcode.BADVERS),
        ("consul", {"rdclass": "CH"}, rcode.REFUSED),
        ("host.example", {}, rcode.REFUSED),
    ],
)
async def test_response_to_an_edns_query_has_edns(
    replica: ObservedReplica, name: str, options: dict[str, Any], code: int
) -> None:
    response = await query(serve(replica), name, want_dnssec=True, **options)
    assert (response.rcode(), response.edns) == (code, 0)
    assert response.ednsflags & dns.flags.DO


async def test_invalid_edns_is_a_format_error(replica: ObservedReplica) -> None:
    subnet = dns.edns.GenericOption(dns.edns.ECS, bytes(600))
    oversized = dns.message.make_query("consul", "A", options=[subnet]).to_wire()
    valid = dns.message.make_query("consul", "A", use_edns=0).to_wire()
    repeated = valid[:11] + b"\2" + valid[12:] + valid[-11:]
    for message in (oversized, repeated):
        response = dns.message.from_wire(await exchange(serve(replica), message))
        assert response.rcode() == rcode.FORMERR
