"""Discovers peers through the SRV records of a headless Service, or else through its addresses.

The code allows for this behavior of real clusters and resolvers:

- A Service without endpoints returns NXDOMAIN, like a missing Service, so that is not a failure.
- An SRV query for the bare Service name returns one record per port, in random order.
- ``aiodns`` does not use the search path.
- c-ares caches inside the process, negative results for up to an hour, so each round needs a new
  resolver.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import aiodns
import pycares

from kvnode.common.net.addresses import Address
from kvnode.errors import PeerUnreachable
from kvnode.server.config import Config
from kvnode.server.replication.discovery.resolver import open_resolver, query_ips
from kvnode.server.replication.discovery.seeds import in_order

NO_DATA = 1
SERVER_FAILURE = 3
NO_SUCH_NAME = 4
BAD_NAME = 8
TIMED_OUT = 12

NOT_QUERIED = -1
_EMPTY_CODES = frozenset({NOT_QUERIED, NO_DATA, NO_SUCH_NAME})
"""The codes that mean that no peer is listed yet. They are not failures (RC-56)."""

_ERROR_MESSAGES = {
    NOT_QUERIED: "there is no name to query",
    NO_DATA: "the name has no such records yet",
    2: "the name server rejected the query as malformed",
    SERVER_FAILURE: "the name server failed or refused",
    NO_SUCH_NAME: "no such name yet",
    5: "the name server does not support this kind of query",
    6: "the name server refused",
    BAD_NAME: "this is not a host name",
    10: "the name server's response was malformed",
    11: "no name server can be reached",
    TIMED_OUT: "no name server responded in time",
    16: "the lookup was cancelled",
    24: "the lookup was cancelled",
}

SEARCH_MAX = 8
NAMES_MAX = 6


@dataclass(frozen=True, slots=True, kw_only=True)
class DiscoverySettings(Config):
    """The node's settings, plus discovery parameters that only tests change."""

    port_name: str = "raft"
    """Name of the peer port in the Service."""
    search: tuple[str, ...] | None = None
    """The search domains for short names. With None, they are read from resolv.conf."""
    resolv_conf: Path = Path("/etc/resolv.conf")
    query_timeout_s: float = 1.0
    """The timeout of one attempt of one query."""
    query_tries: int = 2
    round_timeout_s: float = 5.0
    """The timeout of a whole round."""

    @property
    def service(self) -> str:
        """The name to query: a headless Service (``kvnode.ns.svc.cluster.local``) or a full SRV name.

        The search path completes short names, and ``domain`` completes names that end in ``.svc``.
        """
        name = self.join_srv
        return f"{name}.{self.domain.strip('.')}." if name.endswith(".svc") else name


class DnsResult(NamedTuple):
    """The result of one round."""

    seeds: list[Address]
    """The addresses that were found, sorted by ordinal."""
    ttl_s: float
    """Lowest TTL of the records; 0 when there are none."""
    reason: str
    """Why no address was found, for the operator. Empty if there are seeds."""
    failed: bool
    """Whether DNS itself failed, as opposed to listing no peer yet."""


class _Records(NamedTuple):
    seeds: list[Address]
    ttl_s: float
    code: int


def candidate_names(name: str, search: Sequence[str]) -> list[str]:
    """Return the full names that a stub resolver would try, without trailing dots.

    A name with a trailing dot is already complete. A name that contains a dot is tried unchanged first,
    and a single label last. The dots of a leading ``_port._tcp.`` do not count.
    """
    if name.endswith("."):
        return [name.rstrip(".")]
    completed = [
        f"{name}.{domain.strip('.')}" for domain in search[:SEARCH_MAX] if domain.strip(".")
    ]
    service = _service_of(name)
    names = [name, *completed] if "." in service else [*completed, name]
    return list(dict.fromkeys(names))[:NAMES_MAX]


def read_search(resolv_conf: Path) -> tuple[str, ...]:
    """Domains of the last ``search`` or ``domain`` line; empty when the file cannot be read."""
    try:
        lines = resolv_conf.read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        return ()
    search: tuple[str, ...] = ()
    for line in lines:
        words = line.split()
        if words and words[0] in {"search", "domain"}:
            search = tuple(words[1 : 1 + SEARCH_MAX])
    return search


def code_text(code: int) -> str:
    """Describe a c-ares error code."""
    return _ERROR_MESSAGES.get(code, f"lookup failed with code {code}")


async def look_up(settings: DiscoverySettings) -> DnsResult:
    """Run one round with a new resolver. DNS errors are returned in the result, not raised.

    For each candidate name, it tries SRV for the named port, then SRV for the bare name filtered by the
    peer port, and then A and AAAA. The first query that finds an address ends the round.
    """
    search = read_search(settings.resolv_conf) if settings.search is None else settings.search
    worst = NOT_QUERIED
    opened = open_resolver(
        settings.dns_servers, timeout=settings.query_timeout_s, tries=settings.query_tries
    )
    try:
        async with opened as resolver, asyncio.timeout(settings.round_timeout_s):
            for name in candidate_names(settings.service, search):
                found = await _look_up_name(resolver, settings, name)
                if found.seeds:
                    return DnsResult(in_order(found.seeds), found.ttl_s, "", failed=False)
                # Name servers often reject a single label, so that error is not reported.
                is_label = "." not in _service_of(name) and worst != NOT_QUERIED
                if worst in _EMPTY_CODES and not is_label:
                    worst = found.code
    except PeerUnreachable as error:
        return DnsResult([], 0.0, str(error), failed=True)
    except TimeoutError:
        worst = TIMED_OUT
    reason = f"{settings.service}: {code_text(worst)}"
    return DnsResult([], 0.0, reason, failed=worst not in _EMPTY_CODES)


async def _look_up_name(
    resolver: aiodns.DNSResolver, settings: DiscoverySettings, name: str
) -> _Records:
    service = _service_of(name)
    srv_name = name if name.startswith("_") else f"_{settings.port_name}._tcp.{name}"
    named = await _query_srv(resolver, srv_name, None)
    if named.seeds or named.code not in _EMPTY_CODES:
        return named
    bare = await _query_srv(resolver, service, settings.peer_port)
    if bare.seeds or bare.code not in _EMPTY_CODES:
        return bare
    return await _query_addresses(resolver, service, settings.peer_port)


async def _query_srv(resolver: aiodns.DNSResolver, name: str, port: int | None) -> _Records:
    """Query SRV records. If ``port`` is given, keep only the records with that port."""
    try:
        result = await resolver.query_dns(name, "SRV")
    except (aiodns.error.DNSError, ValueError) as error:
        return _Records([], 0.0, _code_of(error))
    seeds, ttls = [], []
    for record in result.answer:
        data = record.data
        if not isinstance(data, pycares.SRVRecordData) or not _is_host(data.target):
            continue
        if data.port and port in {None, data.port}:
            seeds.append(Address(data.target.rstrip("."), data.port))
            ttls.append(record.ttl)
    return _Records(seeds, float(min(ttls, default=0)), NO_DATA)


async def _query_addresses(resolver: aiodns.DNSResolver, name: str, port: int) -> _Records:
    found = await asyncio.gather(
        _query_ips(resolver, name, "A", port), _query_ips(resolver, name, "AAAA", port)
    )
    seeds = [seed for records in found for seed in records.seeds]
    ttl_s = min((records.ttl_s for records in found if records.seeds), default=0.0)
    failures = [records.code for records in found if records.code not in _EMPTY_CODES]
    return _Records(seeds, ttl_s, failures[0] if failures else found[0].code)


async def _query_ips(resolver: aiodns.DNSResolver, name: str, kind: str, port: int) -> _Records:
    try:
        ttls = await query_ips(resolver, name, kind)
    except (aiodns.error.DNSError, ValueError) as error:
        return _Records([], 0.0, _code_of(error))
    seeds = [Address(ip, port) for ip in ttls]
    return _Records(seeds, float(min(ttls.values(), default=0)), NO_DATA)


def _code_of(error: Exception) -> int:
    if isinstance(error, ValueError):  # a label that cannot be encoded at all
        return BAD_NAME
    code = error.args[0] if error.args else SERVER_FAILURE
    return code if isinstance(code, int) else SERVER_FAILURE


def _service_of(name: str) -> str:
    """The name without a leading ``_port._proto.``."""
    labels = name.split(".")
    while len(labels) > 1 and labels[0].startswith("_"):
        labels = labels[1:]
    return ".".join(labels)


def _is_host(target: str) -> bool:
    """Whether an SRV target is a usable host name. ``.`` means that the service is not offered (RFC
    2782).
    """
    bare = target.rstrip(".")
    return 0 < len(bare) <= 253 and not any(c.isspace() or c in "[]/" for c in bare)
