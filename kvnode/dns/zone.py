"""Finds the records for a name in the cluster's domain, following the rules of Consul 1.8.7."""

from __future__ import annotations

import random
import re
import struct
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final, NamedTuple

from kvnode.catalog.prepared_queries import PreparedQuery
from kvnode.catalog.validation import effective_weights
from kvnode.dns import wire
from kvnode.dns.catalog import CatalogCache, HealthyInstances
from kvnode.dns.settings import DnsSettings
from kvnode.dns.truncation import AnswerItem, ResponseLimits, choose
from kvnode.dns.wire import DnsReply, Question, ResourceRecord, encode_name
from kvnode.scheduling.steps import Steps
from kvnode.store.catalog_reads import Instance
from kvnode.store.encoding.catalog import MEMBER_SERVICE, PASSING, WARNING, Node
from kvnode.store.readable import ReadableStore
from kvnode.text.decoding import parse_duration_s

_KINDS: Final = frozenset({"service", "connect", "ingress", "node", "query", "addr"})
"""The labels that select the kind of lookup. The rightmost one in a name applies."""
_NODE_TYPES: Final = frozenset({wire.A, wire.AAAA, wire.ANY, wire.TXT})
_BOTH_FAMILIES: Final = frozenset({wire.SRV, wire.ANY, wire.NS, wire.TXT})
"""The query types that get both IPv4 and IPv6 addresses. A and AAAA get only their own family."""
_ALIAS_DEPTH_MAX: Final = 3
"""The maximum length of a chain of aliases within the cluster's domain."""
EXTERNAL_NAMES_MAX: Final = 32
"""The maximum number of external names that are resolved for one response."""
_SERVERS_MAX: Final = 3
_INVALID_HOST_CHAR: Final = re.compile(r"[^A-Za-z0-9\\-]")
_TEXT_BYTES: Final = 255
_TTL_MAX: Final = 2**31 - 1
"""The largest valid TTL in seconds (RFC 2181 §8)."""
ExternalRecords = Mapping[str, Sequence[ResourceRecord]]
"""The records that upstream servers returned for external names."""
Resolve = Callable[[str], Sequence[ResourceRecord]]
"""Resolves a host name that was registered as an address."""


class Unresolved(Exception):
    """These external names must be resolved upstream before the query can be answered."""

    def __init__(self, names: Iterable[str]) -> None:
        super().__init__()
        self.names = tuple(names)


class _ServiceRecords(NamedTuple):
    """The candidate records for a service lookup."""

    items: tuple[AnswerItem, ...]
    aliases: tuple[AnswerItem, ...] = ()
    """Instances whose address is a host name. One of them is used if no instance has an IP address."""
    names: tuple[str, ...] = ()
    """The first aliases that a response may refer to. They are resolved before the records are chosen."""
    near: str = ""
    """The node whose instance comes first."""


class Zone:
    """Answers queries for the names in the cluster's domains."""

    def __init__(
        self, settings: DnsSettings, find_query: Callable[[str], PreparedQuery | None]
    ) -> None:
        """Configure the zone. Raises ``ValueError`` if the domain is not a valid DNS name.

        ``find_query`` returns the prepared query for a name.
        """
        self._settings = settings
        self._find_query = find_query
        self._catalog = CatalogCache(only_passing=settings.dns_only_passing)
        self._datacenter = settings.datacenter.lower()
        self.domain = settings.dns_domain.strip(".").lower() + "."
        alt_domain = settings.dns_alt_domain.strip(".").lower() + "."
        names = {self.domain, alt_domain} - {"."}
        self._domains = sorted(names, key=len, reverse=True)
        self._apex = encode_name(self.domain)
        self._node_ttl = int(settings.dns_node_ttl_s)
        ttls = [item.rpartition(":")[::2] for item in settings.dns_service_ttl]
        self._ttls = {name: min(int(parse_duration_s(ttl)), _TTL_MAX) for name, ttl in ttls}
        self._limits = ResponseLimits.of(settings)

    def owns(self, text: str) -> bool:
        """Return whether a lower-case name is in one of the cluster's domains."""
        return any(text == domain or text.endswith(f".{domain}") for domain in self._domains)

    def close(self) -> None:
        """Cancel unfinished lookups and clear the cache."""
        self._catalog.forget()

    # -- queries --------------------------------------------------------------------------------------

    def answer(
        self,
        question: Question,
        store: ReadableStore,
        known: ExternalRecords | None,
        *,
        is_tcp: bool,
    ) -> DnsReply:
        """Answer a query for a name in the cluster's domain.

        Raises:
            Unresolved: The response needs external names, and ``known`` is None.
            Unfinished: The catalog lookup continues in later event-loop iterations.
        """
        self._catalog.use_store(store)
        if question.kind == wire.SOA:
            servers, glue = self._name_servers()
            return DnsReply(answer=[self._soa()], authority=servers, additional=glue)
        if question.kind == wire.NS:
            servers, glue = self._name_servers()
            return DnsReply(answer=servers, additional=glue)
        if question.kind == wire.AXFR:
            return DnsReply(wire.NOT_IMPLEMENTED)
        missing: dict[str, None] = {}

        def resolve_external(name: str) -> Sequence[ResourceRecord]:
            if known is None and self._settings.dns_recursors:
                missing[name] = None
            return (known or {}).get(name, ())

        found = self._find(question.text, question.kind, resolve_external, _ALIAS_DEPTH_MAX)
        if isinstance(found, _ServiceRecords):
            resolve = self._resolver(resolve_external, _ALIAS_DEPTH_MAX)
            found = self._choose(found, question, resolve, is_tcp=is_tcp)
        if missing:
            raise Unresolved(missing)
        return found

    def _choose(
        self, found: _ServiceRecords, question: Question, resolve: Resolve, *, is_tcp: bool
    ) -> DnsReply:
        """Choose the instances for a response. Only their aliases are resolved; there may be thousands
        more.
        """

        def follow(item: AnswerItem) -> tuple[ResourceRecord, ...]:
            return tuple([record._replace(ttl=item.answer.ttl) for record in resolve(item.alias)])

        for name in found.names:
            resolve(name)
        items = found.items
        if not items and found.aliases:
            alias = random.choice(found.aliases)
            items = tuple([AnswerItem(record) for record in (alias.answer, *follow(alias))])
        reply = choose(items, question, self._limits, follow, is_tcp=is_tcp, near=found.near)
        if not reply.answer and not reply.is_truncated:
            return reply._replace(authority=[self._soa()])
        return reply

    def reverse(self, question: Question, store: ReadableStore) -> DnsReply | None:
        """Answer a reverse lookup. Returns None if no node or service has the address.

        Raises:
            Unfinished: The catalog lookup continues in later event-loop iterations.
        """
        self._catalog.use_store(store)
        address = _address_of(question.text)
        owner = self._catalog.owner_of(address) if address else ""
        if not owner:
            return None
        target = _name(f"{owner}.{self._datacenter}.{self.domain}")
        if target is None:
            return None
        authority = [self._soa()] if question.kind == wire.SOA else []
        return DnsReply(
            answer=[ResourceRecord(b"", wire.PTR, 0, target, target)], authority=authority
        )

    def _find(
        self, text: str, kind: int, external: Resolve, depth: int
    ) -> DnsReply | _ServiceRecords:
        domain = next(name for name in self._domains if f".{text}".endswith(f".{name}"))
        labels = wire.split_name(text.removesuffix(domain))
        for at in reversed(range(len(labels))):
            lookup_kind, parts, rest = labels[at], labels[:at], labels[at + 1 :]
            if lookup_kind in _KINDS:
                break
            if kind == wire.SRV and lookup_kind.startswith("_"):  # the "service" label is optional
                lookup_kind, parts = "service", labels[: at + 1]
                break
        else:
            return self._no_such_name()
        if lookup_kind == "addr":
            return self._address(parts, text.removesuffix(domain) + self.domain)
        if lookup_kind == "node" and parts and len(rest) < 2 and kind not in _NODE_TYPES:
            return DnsReply()
        if not parts or rest not in ([], [self._datacenter]):
            return self._no_such_name()
        if lookup_kind == "node":
            return self._node(".".join(parts), kind, self._resolver(external, depth))
        if lookup_kind == "service":
            return self._service(text, *_service_and_tag(parts), kind)
        if lookup_kind == "query":
            return self._query(text, ".".join(parts), kind)
        return self._no_such_name()  # service mesh lookups are not supported

    def _resolver(self, external: Resolve, depth: int) -> Resolve:
        """Return a function that resolves aliases, following at most ``depth`` aliases within the
        cluster.

        Each name is resolved only once, because all instances of a service may have the same one.
        """
        resolved: dict[str, Sequence[ResourceRecord]] = {}

        def resolve(name: str) -> Sequence[ResourceRecord]:
            if name not in resolved:
                resolved[name] = lookup(name)
            return resolved[name]

        def lookup(name: str) -> Sequence[ResourceRecord]:
            if not self.owns(name.lower()):
                return external(name)
            if not depth:
                return ()
            found = self._find(name.lower(), wire.ANY, external, depth - 1)
            if isinstance(found, DnsReply):
                records = list(found.answer)
            else:
                sample = random.sample(found.items, min(self._limits.udp_answers, len(found.items)))
                records = [item.answer for item in sample]
            owner = encode_name(name)
            return [record._replace(owner=record.owner or owner) for record in records]

        return resolve

    def _no_such_name(self) -> DnsReply:
        return DnsReply(wire.NO_SUCH_NAME, authority=[self._soa()])

    # -- services -------------------------------------------------------------------------------------

    def _service(self, text: str, name: str, tag: str, kind: int) -> DnsReply | _ServiceRecords:
        healthy = self._catalog.healthy(name)
        if not healthy.instances or (tag and tag not in healthy.tags):
            return self._no_such_name()
        return self._instances(text, healthy, name, tag, None, kind)

    def _query(self, text: str, name: str, kind: int) -> DnsReply | _ServiceRecords:
        query = self._find_query(name)
        if query is None:
            return self._no_such_name()
        selection = query.selection
        found = self._catalog.selected(selection)
        if not found.instances:
            return self._no_such_name()
        near = self._settings.node_name if query.near == "_agent" else query.near
        chosen = self._instances(text, found, selection.service, "", query.ttl_s, kind)
        return chosen._replace(near=near)

    def _instances(
        self, text: str, chosen: HealthyInstances, name: str, tag: str, ttl_s: int | None, kind: int
    ) -> _ServiceRecords:
        """Build the records for a service's instances. If ``ttl_s`` is None, the settings provide the
        TTL.
        """

        def steps() -> Steps[_ServiceRecords]:
            ttl = self._service_ttl(name) if ttl_s is None else min(ttl_s, _TTL_MAX)
            matching = (one for one in chosen.instances if not tag or _has_tag(one, tag))
            if kind == wire.SRV:
                found = yield from self._targets(matching, text, ttl)
            else:
                found = yield from self._addresses(matching, text, kind, ttl)
            if not self._settings.dns_recursors:
                return found
            return found._replace(
                names=(yield from self._first_names(found.items or found.aliases))
            )

        return self._catalog.find((text, kind), (chosen.mark, ttl_s), steps)

    def _first_names(self, items: Iterable[AnswerItem]) -> Steps[tuple[str, ...]]:
        """Return up to ``EXTERNAL_NAMES_MAX`` external aliases, and as many internal ones.

        The internal ones are included because they may lead to external names.
        """
        external: dict[str, None] = {}
        internal: dict[str, None] = {}
        for item in items:
            if item.alias:
                names = internal if self.owns(item.alias.lower()) else external
                if len(names) < EXTERNAL_NAMES_MAX:
                    names[item.alias] = None
            yield
        return (*external, *internal)

    def _service_ttl(self, name: str) -> int:
        """Return the TTL configured for a service, or else for the longest matching ``prefix*`` pattern."""
        patterns = [name, *[name[:end] + "*" for end in range(len(name), -1, -1)]]
        return next((self._ttls[pattern] for pattern in patterns if pattern in self._ttls), 0)

    def _addresses(
        self, instances: Iterable[Instance], text: str, kind: int, ttl: int
    ) -> Steps[_ServiceRecords]:
        """Build the address records of the instances, without duplicates."""
        items: dict[ResourceRecord, AnswerItem] = {}
        aliases = []
        for instance in instances:
            host, _ = _instance_address(instance, text, kind)
            if isinstance(host, str):
                if records := _alias(host, ttl, lambda _: ()):
                    aliases.append(AnswerItem(records[0], alias=_fqdn(host)))
            elif host is not None and (record := _address_record(host, kind, ttl)):
                items.setdefault(record, AnswerItem(record, node=instance.node.name))
            yield
        return _ServiceRecords(tuple(items.values()), tuple(aliases))

    def _targets(
        self, instances: Iterable[Instance], text: str, ttl: int
    ) -> Steps[_ServiceRecords]:
        """Build an SRV record for each instance, with the additional records for its target."""
        items: dict[tuple[str, str, int], AnswerItem] = {}
        for instance in instances:
            yield
            node, service = instance.node, instance.service
            host, is_node_address = _instance_address(instance, text, wire.SRV)
            more: list[ResourceRecord] = []
            alias = ""
            if host is None:
                continue
            if isinstance(host, str):
                target, alias = _name(host), _fqdn(host)
            else:
                label = f"{node.name}.node" if is_node_address else f"{host.packed.hex()}.addr"
                target = _name(f"{label}.{self._datacenter}.{self.domain}")
                record = _address_record(host, wire.SRV, ttl)
                if target is not None and record is not None:
                    more = [record._replace(owner=target)]
                    more += _txt_records(node, ttl, target) if is_node_address else []
            if target is not None:
                data = struct.pack("!HHH", 1, _weight(instance) & 0xFFFF, service.port & 0xFFFF)
                answer = ResourceRecord(b"", wire.SRV, ttl, data + target, target)
                key = (node.name, service.address, service.port)
                items.setdefault(key, AnswerItem(answer, tuple(more), node.name, alias))
        return _ServiceRecords(tuple(items.values()))

    # -- nodes and addresses --------------------------------------------------------------------------

    def _node(self, name: str, kind: int, resolve: Resolve) -> DnsReply:
        node = self._catalog.node(name)
        if node is None:
            return self._no_such_name()
        texts = _txt_records(node, self._node_ttl, b"")
        if kind == wire.TXT:
            return DnsReply(answer=texts)
        records = self._of_node(node, kind, resolve)
        if kind == wire.ANY:
            return DnsReply(answer=records + texts)
        return DnsReply(answer=records, additional=texts)

    def _of_node(self, node: Node, kind: int, resolve: Resolve) -> list[ResourceRecord]:
        """Return a node's address record, or a CNAME if its address is a host name."""
        address = _tagged_address(node.address, node.tagged_addresses, kind)
        host = _parse_ip(address)
        if host is None:
            return _alias(address, self._node_ttl, resolve) if address else []
        record = _address_record(host, kind, self._node_ttl)
        return [record] if record is not None else []

    def _address(self, parts: list[str], text: str) -> DnsReply:
        """Answer an ``addr`` query, whose first label is an IP address in hexadecimal."""
        if len(parts) != 1:
            return self._no_such_name()
        kind = {4: wire.A, 16: wire.AAAA}.get(len(parts[0]) // 2)
        if kind is None:
            return DnsReply()
        if not re.fullmatch(r"([0-9a-f]{2})+", parts[0]):
            return self._no_such_name()
        owner = _name(text) or b""
        record = ResourceRecord(owner, kind, self._node_ttl, bytes.fromhex(parts[0]))
        return DnsReply(answer=[record])

    # -- the zone itself ------------------------------------------------------------------------------

    def _soa(self) -> ResourceRecord:
        min_ttl = int(self._settings.dns_soa_min_ttl_s)
        names = b"\x02ns" + self._apex + b"\x0ahostmaster" + self._apex
        numbers = struct.pack("!5I", int(time.time()), 3600, 600, 86400, min_ttl)
        return ResourceRecord(self._apex, wire.SOA, min_ttl, names + numbers)

    def _name_servers(self) -> tuple[list[ResourceRecord], list[ResourceRecord]]:
        """Return NS records for up to three healthy members, and their glue records."""
        servers, glue = [], []
        members = self._catalog.healthy(MEMBER_SERVICE).instances
        matching = [
            member.node for member in members if not _INVALID_HOST_CHAR.search(member.node.name)
        ]
        for node in random.sample(matching, min(_SERVERS_MAX, len(matching))):
            name = _name(f"{node.name}.node.{self._datacenter}.{self.domain}".lower())
            if name is not None:
                servers.append(ResourceRecord(self._apex, wire.NS, self._node_ttl, name, name))
                found = self._of_node(node, wire.ANY, lambda _: ())
                glue += [record._replace(owner=name) for record in found]
        return servers, glue


def _has_tag(instance: Instance, tag: str) -> bool:
    return tag in [own_tag.lower() for own_tag in instance.service.tags]


def _service_and_tag(parts: list[str]) -> tuple[str, str]:
    if len(parts) == 2 and parts[0].startswith("_") and parts[1].startswith("_"):  # RFC 2782
        tag = parts[1][1:]
        return parts[0][1:], "" if tag == "tcp" else tag
    return parts[-1], ".".join(parts[:-1])


# -- records --------------------------------------------------------------------------------------

Ip = IPv4Address | IPv6Address


def _parse_ip(text: str) -> Ip | None:
    try:
        found = ip_address(text)
    except ValueError:
        return None
    return getattr(found, "ipv4_mapped", None) or found


def _fqdn(name: str) -> str:
    return name if name.endswith(".") else f"{name}."


def _name(text: str) -> bytes | None:
    """Encode a name in wire format, or return None if it is invalid."""
    try:
        return encode_name(text)
    except ValueError:
        return None


def _tagged_address(address: str, tagged: Iterable[tuple[str, str]], kind: int) -> str:
    """Return the tagged address for a query type, or else the default address, whatever its family."""
    tags = {wire.A: ("lan_ipv4",), wire.AAAA: ("lan_ipv6",)}.get(kind, ("lan_ipv6", "lan_ipv4"))
    others = dict(tagged)
    return next((others[tag] for tag in tags if others.get(tag)), address)


def _instance_address(instance: Instance, text: str, kind: int) -> tuple[Ip | str | None, bool]:
    """Return an instance's IP address or host name, and whether that is its node's address."""
    node, service = instance.node, instance.service
    tagged = [(name, address) for name, address, _ in service.tagged_addresses]
    of_service = _tagged_address(service.address, tagged, kind)
    of_node = _tagged_address(node.address, node.tagged_addresses, kind)
    node_ip = _parse_ip(of_node)
    if of_service and not (_fqdn(of_service).lower() == text and node_ip is not None):
        return _parse_ip(of_service) or of_service, False
    return node_ip or of_node or None, True


def _address_record(place: Ip, kind: int, ttl: int) -> ResourceRecord | None:
    own = wire.A if place.version == 4 else wire.AAAA
    return (
        ResourceRecord(b"", own, ttl, place.packed)
        if kind in _BOTH_FAMILIES or kind == own
        else None
    )


def _alias(name: str, ttl: int, resolve: Resolve) -> list[ResourceRecord]:
    """Return a CNAME record for a name, followed by the records that the name resolves to."""
    target = _name(name)
    if target is None:
        return []
    more = [record._replace(ttl=ttl) for record in resolve(_fqdn(name))]
    return [ResourceRecord(b"", wire.CNAME, ttl, target, target), *more]


def _txt_records(node: Node, ttl: int, owner: bytes) -> list[ResourceRecord]:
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


def _weight(instance: Instance) -> int:
    """Return an instance's SRV weight, which depends on the worst status of its checks."""
    states = {check.status for check in instance.checks}
    if not states <= {PASSING, WARNING}:
        return 1
    return effective_weights(instance.service)[WARNING in states]


def _address_of(text: str) -> str:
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
        host = _parse_ip(":".join(digits[at : at + 4] for at in range(0, 32, 4)))
        return str(host) if host is not None else ""
    return ""
