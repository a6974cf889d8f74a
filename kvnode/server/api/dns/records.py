"""Converts the addresses and metadata of nodes and service instances to resource records."""

from collections.abc import Callable, Iterable, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from kvnode.server.api.dns import wire
from kvnode.server.api.dns.wire import ResourceRecord, encode_name
from kvnode.server.core.catalog.validation import effective_weights
from kvnode.server.core.store.catalog_reads import Instance
from kvnode.server.core.store.encoding.catalog import PASSING, WARNING, Node

_BOTH_FAMILIES: Final = frozenset({wire.SRV, wire.ANY})
"""The query types that get both IPv4 and IPv6 addresses. A and AAAA get only their own family."""
_TEXT_BYTES: Final = 255
Resolve = Callable[[str], Sequence[ResourceRecord]]
"""Resolves a host name that was registered as an address."""
Ip = IPv4Address | IPv6Address


def parse_ip(text: str) -> Ip | None:
    """Parse an IP address, or return None. An IPv4-mapped address becomes an IPv4 address."""
    try:
        found = ip_address(text)
    except ValueError:
        return None
    return getattr(found, "ipv4_mapped", None) or found


def fqdn(name: str) -> str:
    """Return a name with a trailing dot."""
    return name if name.endswith(".") else f"{name}."


def try_encode_name(text: str) -> bytes | None:
    """Encode a name in wire format, or return None if it is invalid."""
    try:
        return encode_name(text)
    except ValueError:
        return None


def tagged_address(address: str, tagged: Iterable[tuple[str, str]], kind: int) -> str:
    """Return the tagged address for a query type, or else the default address, whatever its family."""
    tags = {wire.A: ("lan_ipv4",), wire.AAAA: ("lan_ipv6",)}.get(kind, ("lan_ipv6", "lan_ipv4"))
    others = dict(tagged)
    return next((others[tag] for tag in tags if others.get(tag)), address)


def instance_address(instance: Instance, text: str, kind: int) -> tuple[Ip | str | None, bool]:
    """Return an instance's IP address or host name, and whether that is its node's address."""
    node, service = instance.node, instance.service
    tagged = [(name, address) for name, address, _ in service.tagged_addresses]
    of_service = tagged_address(service.address, tagged, kind)
    of_node = tagged_address(node.address, node.tagged_addresses, kind)
    node_ip = parse_ip(of_node)
    if of_service and not (fqdn(of_service).lower() == text and node_ip is not None):
        return parse_ip(of_service) or of_service, False
    return node_ip or of_node or None, True


def address_record(ip: Ip, kind: int, ttl: int) -> ResourceRecord | None:
    """Return the A or AAAA record of an address, or None if a query of type ``kind`` does not get it."""
    own = wire.A if ip.version == 4 else wire.AAAA
    return (
        ResourceRecord(b"", own, ttl, ip.packed) if kind in _BOTH_FAMILIES or kind == own else None
    )


def alias_records(name: str, ttl: int, resolve: Resolve) -> list[ResourceRecord]:
    """Return a CNAME record for a name, followed by the records that the name resolves to."""
    target = try_encode_name(name)
    if target is None:
        return []
    more = [record._replace(ttl=ttl) for record in resolve(fqdn(name))]
    return [ResourceRecord(b"", wire.CNAME, ttl, target, target), *more]


def txt_records(node: Node, ttl: int, owner: bytes) -> list[ResourceRecord]:
    """Return a node's metadata as ``key=value`` TXT records (RFC 1464)."""
    records = []
    for key, value in node.meta:
        text = value
        if not key.lower().startswith("rfc1035-"):
            text = f"{key.replace('`', '``').replace('=', '`=')}={value.replace('`', '``')}"
        raw = text.encode("utf-8", "surrogateescape")
        pieces = [raw[at : at + _TEXT_BYTES] for at in range(0, len(raw), _TEXT_BYTES)] or [b""]
        data = b"".join([bytes([len(piece)]) + piece for piece in pieces])
        records.append(ResourceRecord(owner, wire.TXT, ttl, data))
    return records


def srv_weight(instance: Instance) -> int:
    """Return an instance's SRV weight, which depends on the worst status of its checks."""
    states = {check.status for check in instance.checks}
    if not states <= {PASSING, WARNING}:
        return 1
    return effective_weights(instance.service)[WARNING in states]


def reverse_address(text: str) -> str:
    """Return the IP address that a name under ``arpa.`` represents, or an empty string."""
    labels = text.removesuffix(".").split(".")
    if text.endswith(".in-addr.arpa.") and len(labels) == 6:
        return ".".join(reversed(labels[:4]))
    if (
        text.endswith(".ip6.arpa.")
        and len(labels) == 34
        and all(len(one) == 1 for one in labels[:32])
    ):
        digits = "".join(reversed(labels[:32]))
        host = parse_ip(":".join(digits[at : at + 4] for at in range(0, 32, 4)))
        return str(host) if host is not None else ""
    return ""
