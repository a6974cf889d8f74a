"""Summarizes a node's usage tables, and combines the summaries of several nodes."""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from heapq import nlargest
from typing import Final, NamedTuple

from kvnode.server.api.http.admission import AdmissionControl
from kvnode.server.api.http.usage import (
    BYTES,
    DENIED,
    NO_TOKEN,
    READS,
    REJECTED,
    SAMPLED_KEY_BYTES_MAX,
    WINDOW_S,
    WRITES,
    Sample,
    Usage,
    UsageTable,
)
from kvnode.server.replication.replica.member_reports import (
    ClientUsage,
    Load,
    MainRequest,
    NodeUsage,
    UsageQuery,
)

ROWS_MAX: Final = 1000
_FOLDER_DEPTH_MAX: Final = 8
_Rank = Callable[[Usage, float], float]


class CombinedUsage(NamedTuple):
    """A token or an address in the whole cluster."""

    total: ClientUsage
    """The summed load, with the details from the node on which it is highest."""
    by_node: list[tuple[str, ClientUsage]]


def summarize(
    admission: AdmissionControl, query: UsageQuery, now: float, rank: _Rank = Usage.cost
) -> NodeUsage:
    """Return this node's largest clients. A query for an address also returns its idle tokens."""
    limit = min(query.limit, ROWS_MAX)
    host = admission.addresses.users.get(query.address) if query.address else None
    if host is not None:
        known = admission.tokens.users
        seen = [known[key] for key in host.tokens if key in known]
        tokens = sorted(seen, key=lambda usage: -rank(usage, now))
        addresses = [host]
    elif query.address:
        return NodeUsage()
    else:
        tokens = _largest(admission.tokens, limit + 1, now, rank)
        addresses = _largest(admission.addresses, limit + 1, now, rank)
    return NodeUsage(
        tuple(_client_usage(usage, now) for usage in tokens[:limit]),
        tuple(_client_usage(usage, now) for usage in addresses[:limit]),
        is_truncated=max(len(tokens), len(addresses)) > limit
        or bool(host and host.has_more_tokens),
        has_anonymous=host is not None and NO_TOKEN in host.tokens,
    )


def activity(usage: Usage, now: float) -> float:
    """Return the sum of connections, watchers and request rates, which orders ``/usage/clients``."""
    requests = sum(usage.rate(kind, now) for kind in (READS, WRITES, REJECTED))
    return usage.connections + usage.watchers + requests


def combine(clients_by_node: Mapping[str, Iterable[ClientUsage]]) -> list[CombinedUsage]:
    """Add up each client's load on all nodes, and sort the clients by descending cost."""
    groups: dict[str, list[tuple[str, ClientUsage]]] = {}
    for node, clients in clients_by_node.items():
        for client in clients:
            groups.setdefault(client.key, []).append((node, client))
    combined = []
    for by_node in groups.values():
        by_node.sort(key=lambda pair: -pair[1].load.cost)
        load = Load._make(map(sum, zip(*(client.load for _, client in by_node), strict=True)))
        combined.append(CombinedUsage(by_node[0][1]._replace(load=load), by_node))
    return sorted(combined, key=lambda each: -each.total.load.cost)


def main_request(samples: Sequence[Sample]) -> MainRequest:
    """Return the costliest route, with the key or the deepest folder that has most of that route's cost."""
    if not samples:
        return MainRequest()
    routes: Counter[str] = Counter()
    for sample in samples:
        routes[sample.route] += sample.cost
    route, total = routes.most_common(1)[0]
    costs: Counter[tuple[bytes, bool]] = Counter()
    for sample in samples:
        if sample.route == route:
            for scope in _scopes(sample.key):
                costs[scope] += sample.cost
    majorities = [scope for scope, cost in costs.items() if 3 * cost >= 2 * total]
    return MainRequest(route, *max(majorities, key=lambda scope: (len(scope[0]), not scope[1])))


def _scopes(key: bytes) -> list[tuple[bytes, bool]]:
    """Return the folders of a sampled key, and the key itself unless it may have been truncated."""
    scopes = [(b"", True)]
    for name in key.split(b"/", _FOLDER_DEPTH_MAX)[:-1]:
        scopes.append((scopes[-1][0] + name + b"/", True))
    return [*scopes, (key, False)] if len(key) < SAMPLED_KEY_BYTES_MAX else scopes


def _largest(table: UsageTable, count: int, now: float, rank: _Rank) -> list[Usage]:
    largest = nlargest(count, table.users.values(), key=lambda usage: rank(usage, now))
    return [usage for usage in largest if rank(usage, now)]


def _client_usage(usage: Usage, now: float) -> ClientUsage:
    rates = [usage.rate(kind, now) for kind in (READS, WRITES, REJECTED, DENIED, BYTES)]
    load = Load._make((usage.connections, usage.watchers, *rates, usage.cost(now)))
    recent = [sample for sample in usage.samples if sample.window >= now // WINDOW_S - 1]
    return ClientUsage(
        usage.key, usage.accessor, usage.description, usage.address, load, main_request(recent)
    )
