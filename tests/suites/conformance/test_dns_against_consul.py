"""Differential tests of random DNS queries against Consul.

The order of records is ignored. Truncated responses hold different records, so only their counts are
compared. ``wanted_difference`` lists the intentional differences.
"""

import json
import os
import random
import re
import socket
import struct
from collections.abc import Iterator
from typing import Any

import pytest
from dnslib import QTYPE, RCODE, RR, DNSHeader, DNSQuestion, DNSRecord, EDNSOption

from kvnode.server.api.dns import DnsServer, DnsSettings
from kvnode.server.config import load
from tests.suites.conformance.comparison import synchronised
from tests.support.http.wire import Wire
from tests.support.replicas import ObservedReplica
from tests.support.seeds import BASE_SEED
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration

COUNT = int(os.environ.get("KVNODE_TEST_QUESTIONS", "300"))
"""Increase this for a longer run."""
DOMAINS = ["consul", "consul", "consul", "consul", "dc1.consul", "CONSUL", "dc2.consul", "x.y.consul",
           "second", "in-addr.arpa"]  # fmt: skip
NAMES = ["web", "Web", "db", "six", "both", "outside", "inside", "many", "loop", "sick", "warned", "none",
         "n1", "n2", "N2", "n6", "n-3", "named", "kvnode-0", "a.web", "b.web", "A.b.web",
         "_web._a", "_web._tcp", "_WEB._TCP", "_db._udp", "0a010101", "0a0101", "0a01010g", "0a0101011",
         "00000000000000000000000000000001", "1.1.1.10", "9.1.1.10", "7.7.7.7", "a b", "ü", "_x",
         ""]  # fmt: skip
KINDS = ["service", "service", "service", "service", "node", "node", "addr", "query", "connect",
         "ingress", "Service", "", "x"]  # fmt: skip
TYPES = [
    "A",
    "A",
    "A",
    "AAAA",
    "SRV",
    "SRV",
    "SRV",
    "ANY",
    "TXT",
    "NS",
    "SOA",
    "PTR",
    "MX",
    "CNAME",
    "AXFR",
]


def registrations() -> Iterator[dict[str, Any]]:
    def node(name: str, address: str, **service: Any) -> dict[str, Any]:
        checks = [{"CheckID": f"{name}-{service['Service']}", "Name": "c", "Status": status,
                   "ServiceID": service.get("ID", service["Service"])}
                  for status in service.pop("Checks", [])]  # fmt: skip
        return {"Node": name, "Address": address, "Service": service, "Checks": checks}

    yield node("n1", "10.1.1.1", Service="web", Port=80, Tags=["a", "B"]) | {
        "NodeMeta": {"k": "v", "e=": "`"}
    }
    yield node("n2", "10.1.1.2", Service="web", Port=81, Tags=["b"], Address="10.1.1.9",
               Weights={"Passing": 7, "Warning": 2}, Checks=["warning"])  # fmt: skip
    yield node("n-3", "10.1.1.3", Service="web", Port=80, Checks=["critical"])
    yield node("n1", "10.1.1.1", Service="db", ID="db1", Port=1) | {
        "NodeMeta": {"k": "v", "e=": "`"}
    }
    yield node("n1", "10.1.1.1", Service="db", ID="db2", Port=2) | {
        "NodeMeta": {"k": "v", "e=": "`"}
    }
    yield node("n6", "::1", Service="six", Port=6)
    yield node("n6", "::1", Service="both", Port=6, Address="fe80::2")
    yield node("n1", "10.1.1.1", Service="both", Port=6) | {"NodeMeta": {"k": "v", "e=": "`"}}
    yield node("named", "host.example.com", Service="outside", Port=9)
    yield node("n2", "10.1.1.2", Service="inside", Port=9, Address="db.service.consul")
    yield node("n2", "10.1.1.2", Service="loop", Port=9, Address="loop.service.consul")
    yield node("n2", "10.1.1.2", Service="sick", Port=9, Checks=["critical"])
    yield node("n2", "10.1.1.2", Service="warned", Port=9, Checks=["warning"])
    for number in range(10, 90):
        yield node(f"m{number}", f"10.2.2.{number}", Service="many", Port=number)


QUERIES = [
    {"Name": "web", "Service": {"Service": "web", "OnlyPassing": True}, "DNS": {"TTL": "7s"}},
    {"Name": "a.web", "Service": {"Service": "web", "Tags": ["!a"]}},
    {"Name": "", "Service": {"Service": "${name.full}"}, "Template": {"Type": "name_prefix_match"}},
]


def question(chance: random.Random) -> tuple[bytes, bool]:
    """Generate a DNS query, and return it with whether to send it over TCP."""
    parts = [chance.choice(NAMES), chance.choice(KINDS), chance.choice(DOMAINS)]
    name = ".".join([part for part in parts if part])
    header = DNSHeader(id=chance.randrange(65536), rd=chance.randrange(2), qr=0)
    header.set_opcode(0)
    record = DNSRecord(header, q=DNSQuestion(name, getattr(QTYPE, chance.choice(TYPES))))
    if chance.random() < 0.5:
        size = chance.choice([0, 512, 600, 1232, 4096])
        options = []
        if chance.random() < 0.3:
            options = [EDNSOption(8, struct.pack("!HBB3s", 1, 24, 0, b"\x0a\x01\x01"))]
        record.add_ar(RR(rtype=QTYPE.OPT, rclass=size, ttl=0, rdata=options))
    return bytes(record.pack()), chance.random() < 0.2


def query_dns(port: int, message: bytes, *, is_tcp: bool) -> bytes:
    kind = socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM
    with socket.socket(type=kind) as client:
        client.settimeout(HANG_S)
        client.connect(("127.0.0.1", port))
        if not is_tcp:
            client.send(message)
            return client.recv(65535)
        client.sendall(struct.pack("!H", len(message)) + message)
        with client.makefile("rb") as stream:
            return stream.read(int.from_bytes(stream.read(2), "big"))


def seen(message: bytes) -> dict[str, Any]:
    record = DNSRecord.parse(message)
    sections = {"answer": record.rr, "authority": record.auth, "additional": record.ar}
    shown = {name: sorted(map(show, rows)) for name, rows in sections.items()}
    return {"header": record.header.bitmap, "question": str(record.q), **shown}


def show(row: RR) -> str:
    if row.rtype == QTYPE.SOA:
        row.rdata.times = (0, *row.rdata.times[1:])
    if row.rtype == QTYPE.OPT:
        return f"OPT {row.rclass} {[(option.code, option.data) for option in row.rdata]}"
    data = (
        "" if str(row.rname).startswith("kvnode-0.") else row.rdata
    )  # each system has its own address
    # Consul 1.8.7 responds with the main domain to a query for the alternative one.
    return f"{str(row.rname).lower()} {row.rtype} {row.ttl} {data}".replace("second.", "consul.")


PARENT = re.compile(
    r"(_\w+\.)?((service|node|query|addr)\.)?(dc1\.)?(consul|second)\.|web\.query\..*"
)
"""Names without records that have other names below them."""


def corrects_consul(query: DNSRecord, theirs: dict[str, Any], mine: dict[str, Any]) -> bool:
    """Whether Consul deviates from the RFCs here. dns/test_zone.py covers kvnode's responses."""
    name, kind = str(query.q.qname).lower(), query.q.qtype
    their_code, my_code = theirs["header"] & 0xF, mine["header"] & 0xF
    if their_code == RCODE.REFUSED:  # Consul omits the OPT record
        return mine | {"additional": []} == theirs
    if kind in (QTYPE.NS, QTYPE.SOA) and name not in ("consul.", "second."):
        return all(row.split()[1] == str(QTYPE.CNAME) for row in mine["answer"])
    if their_code == RCODE.NXDOMAIN:  # for a parent, or a name that has only SRV records in Consul
        return my_code == RCODE.NOERROR and bool(PARENT.fullmatch(name) or name.startswith("_"))
    wanted = (str(kind), str(QTYPE.CNAME))
    answer = [row for row in theirs["answer"] if kind == QTYPE.ANY or row.split()[1] in wanted]
    if ".addr." in name and re.search(r"\.(dc2|y|arpa)\.", name):  # Consul ignores the datacenter
        answer = []
    if answer:
        return mine == theirs | {"answer": answer}
    # Consul returns records of another type, omits the SOA record, or does not check that the name exists.
    is_unchecked = ".node." in name or ".addr." in name
    return not mine["answer"] and (my_code == their_code or is_unchecked)


def wanted_difference(query: DNSRecord, theirs: dict[str, Any], mine: dict[str, Any]) -> bool:
    """Whether a difference is intentional."""
    asked = theirs["question"]
    # kvnode's answer is valid for all clients, while Consul's depends on the subnet
    scope = (r"\x01\x18\x18", r"\x01\x18\x00")
    theirs = theirs | {"additional": [row.replace(*scope) for row in theirs["additional"]]}
    if theirs == mine or corrects_consul(query, theirs, mine):
        return True
    if (
        "many" in asked
    ):  # each returns a different subset, and Consul leaves no space for the OPT record
        omitted = (0, 1) if query.ar else (0,)
        parts = ("answer", "authority", "additional")
        return all(len(theirs[part]) - len(mine[part]) in omitted for part in parts)
    # A service whose address is its own name resolves to its node. Consul misses that for upper-case
    # queries.
    return "loop" in asked and asked != asked.lower().replace("in      ", "IN      ")


OPTIONS: dict[str, dict[str, Any]] = {
    "defaults": {},
    "options": {
        "alt_domain": "second",
        "dns_config": {
            "only_passing": True,
            "node_ttl": "11s",
            "service_ttl": {"*": "5s", "w*": "7s", "db": "9s"},
            "soa": {"min_ttl": 13},
            "udp_answer_limit": 5,
            "enable_truncate": True,
            "a_record_limit": 30,
        },
    },
}


@pytest.fixture(params=OPTIONS)
def consul_settings(request: pytest.FixtureRequest) -> dict[str, Any]:
    # Consul also finds a node by a prefix of its ID, and a random ID may begin with "db".
    return OPTIONS[request.param] | {"node_id": "ffffffff-1111-4111-8111-111111111111"}


@pytest.mark.ci_cases(1)
async def test_random_queries_get_the_same_answers(
    consul: Wire, ours: Wire, consul_settings: dict[str, Any]
) -> None:
    await synchronised(consul)
    replica: ObservedReplica = ours.replica
    for members in registrations():
        for side in (consul, ours):
            answer = await side("PUT", "/v1/catalog/register", json.dumps(members).encode())
            assert answer.status == 200, answer.text
    for members in QUERIES:
        for side in (consul, ours):
            answer = await side("POST", "/v1/query", json.dumps(members).encode())
            assert answer.status == 200, answer.text
    await consul.close()
    config = load(("--dev", "--hcl", json.dumps(consul_settings)), {}).config
    server = DnsServer(replica, DnsSettings.of(config), lambda: replica.store)
    chance = random.Random(seed := BASE_SEED)
    differing = []
    for _ in range(COUNT):
        message, is_tcp = question(chance)
        theirs = seen(query_dns(consul.dns_port, message, is_tcp=is_tcp))
        answered = server.answer(message, is_tcp=is_tcp)
        if not isinstance(answered, bytes):
            assert answered is not None
            answered = await answered
        mine = seen(answered)
        if mine != theirs and not wanted_difference(DNSRecord.parse(message), theirs, mine):
            differing.append((is_tcp, message, theirs, mine))
    assert not differing, "\n".join([f"seed {seed}", *map(str, differing[:5])])
