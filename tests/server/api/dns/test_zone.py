"""Names, record types and negative responses, validated with dnspython."""

import dns.name
import pytest
from dns import rcode, rdatatype

from kvnode.server.api.dns import DnsServer, DnsSettings
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import Node, Service
from tests.server.api.dns.oracle import query, values
from tests.server.api.dns.zones import define, register
from tests.support.replicas import ObservedReplica

DOMAINS = ["consul.", "sd.example."]
TYPES = ["A", "AAAA", "SRV", "TXT", "MX", "NS", "SOA", "PTR", "HTTPS", "CNAME"]
NAMES = {
    "web.service": {"A", "SRV"},
    "v1.2.Web.service.dc1": {"A", "SRV"},
    "_web._tcp.service": {"A", "SRV"},
    "_web._blue.dc1": {"A", "SRV"},
    "web.service.dc1.dc": {"A", "SRV"},
    "_web._blue.dc1.dc": {"A", "SRV"},
    "six.service": {"AAAA", "SRV"},
    "mixed.service": {"A", "SRV"},
    "alias.service": {"A", "SRV", "CNAME"},
    "q.1.query": {"A", "SRV"},
    "db.eu.west.node": {"A", "TXT"},
    "0A000001.addr.dc1": {"A"},
    f"{1:032x}.addr": {"AAAA"},
}
"""Existing names, and the types of their records."""


@pytest.fixture(scope="module")
def replica() -> ObservedReplica:
    replica = ObservedReplica()
    services = [
        Service("n1", "web", "web", tags=("v1.2", "blue"), port=80),
        Service("n1", "six", "six", address="::1", port=80),
        Service("n1", "alias", "alias", address="db.eu.west.node.consul", port=80),
        Service("n1", "mixed", "mixed", port=80),
        Service("n2", "mixed", "mixed", address="n1.node.consul", port=80),
    ]
    for service in services:
        register(replica, service)
    node = Node("", "db.EU.west", "10.2.2.2")
    replica.apply(Register(node.name, node._replace(meta=(("k", "v"),))))
    define(replica, 16)
    return replica


@pytest.fixture
def server(replica: ObservedReplica) -> DnsServer:
    return DnsServer(replica, DnsSettings(dns_alt_domain="sd.example"), lambda: replica.store)


@pytest.mark.parametrize("name", NAMES)
async def test_response_has_only_the_requested_type(server: DnsServer, name: str) -> None:
    found = set()
    for kind in TYPES:
        response = await query(server, f"{name}.consul", kind)
        assert response.rcode() == rcode.NOERROR, kind
        assert {rdatatype.to_text(item.rdtype) for item in response.answer} <= {kind, "CNAME"}
        if (kind == "CNAME" and response.answer) or response.resolve_chaining().answer:
            found.add(kind)
        elif not response.answer:
            assert [item.rdtype for item in response.authority] == [rdatatype.SOA]
    # An alias has the TXT records of its target.
    assert found == NAMES[name] | ({"TXT"} if name == "alias.service" else set())


@pytest.mark.parametrize("domain", DOMAINS)
async def test_every_parent_of_an_existing_name_exists(server: DnsServer, domain: str) -> None:
    """A resolver stops at NXDOMAIN when it descends label by label (RFC 8020, RFC 9156)."""
    for text in NAMES:
        name = dns.name.from_text(f"{text}.{domain}")
        while name.to_text() != domain:
            name = name.parent()
            for kind in ("A", "NS"):
                response = await query(server, name.to_text(), kind)
                assert response.rcode() == rcode.NOERROR, (name, kind)


@pytest.mark.parametrize(
    "name",
    ["none", "none.service", "1.web.service", "service.dc2", "web.service.dc2.dc",
     "eu.node", "2.query", "0a00.addr", "connect"],
)  # fmt: skip
async def test_missing_name_is_nxdomain_for_every_type(server: DnsServer, name: str) -> None:
    for kind in TYPES:
        assert (await query(server, f"{name}.consul", kind)).rcode() == rcode.NXDOMAIN, kind


@pytest.mark.parametrize("domain", DOMAINS)
async def test_response_stays_in_the_queried_domain(server: DnsServer, domain: str) -> None:
    (other,) = set(DOMAINS) - {domain}
    for name, kind in [
        ("web.service.", "SRV"), ("six.service.", "SRV"), ("q.1.query.", "SRV"), ("0a000001.addr.", "A"),
        ("", "SOA"), ("", "NS"), ("none.", "A"), ("web.service.", "TXT"),
    ]:  # fmt: skip
        response = await query(server, name + domain, kind)
        assert response.answer or response.authority
        assert other not in response.to_text()


async def test_reverse_name_has_only_a_ptr_record(server: DnsServer) -> None:
    name = "1.0.0.10.in-addr.arpa"
    assert values((await query(server, name, "PTR")).answer) == ["kvnode-0.node.dc1.consul."]
    response = await query(server, name, "TXT")
    assert (response.rcode(), response.answer) == (rcode.NOERROR, [])
