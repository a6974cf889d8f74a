"""Requests and formats the clients of the whole cluster, as ``GET /usage/cluster`` reports them."""

import json
from collections.abc import Callable
from typing import Any, Final

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.formatting import table
from kvnode.client import KvnodeClient
from kvnode.common.net.documents.usage import (
    ClusterAddressJson,
    ClusterTokenJson,
    ClusterUsageJson,
    LoadJson,
)
from kvnode.errors import BadRequest, Reason

REQUIRES_KVNODE: Final = "a report of usage requires a kvnode server"
_LOAD: Final[dict[str, Callable[[LoadJson], float]]] = {
    "cost": lambda load: load["Cost"],
    "reads/s": lambda load: load["ReadsPerSecond"],
    "writes/s": lambda load: load["WritesPerSecond"],
    "bytes/s": lambda load: load["BytesPerSecond"],
    "denied/s": lambda load: load["DeniedPerSecond"],
    "rejected/s": lambda load: load["RejectedPerSecond"],
    "connections": lambda load: load["Connections"],
}


def fetch(cluster: ClusterAccess, path: str, **parameters: object) -> Any:
    """Return a route's JSON document, or None if the server lacks the route, as Consul does."""

    async def get(kv: KvnodeClient) -> Any:
        query = [(name, str(value)) for name, value in parameters.items()]
        return json.loads((await kv.requester.request("GET", path, query, safe=True)).body)

    try:
        return cluster.call(get)
    except BadRequest as error:
        if error.reason == Reason.UNKNOWN_ROUTE:
            return None
        raise


def cluster_usage(cluster: ClusterAccess, **parameters: object) -> ClusterUsageJson | None:
    """Return the clients of all members, or None if the server is not kvnode."""
    usage: ClusterUsageJson | None = fetch(cluster, "/usage/cluster", **parameters)
    return usage


def missing_members(usage: ClusterUsageJson) -> dict[str, str]:
    """Return a warning for each member that did not report its clients, by its name."""
    return {
        member["Name"]: f"the clients of {member['Name']} are not shown: {member['Error']}"
        for member in usage["Members"]
        if member["Error"]
    }


def token_table(tokens: list[ClusterTokenJson]) -> str:
    """Return a table with the cluster-wide load of each token."""
    rows = [
        [token["Accessor"] or "-", _token_name(token), token["LastAddress"], *_load(token)]
        for token in tokens
    ]
    return table(
        ("accessor", "description", "last address", *_LOAD, "limit/s", "via", "main request"), rows
    ).decode()


def address_table(addresses: list[ClusterAddressJson]) -> str:
    """Return a table with the cluster-wide load of each address."""
    rows = [[address["Address"], *_load(address)] for address in addresses]
    return table(("address", *_LOAD, "limit/s", "via", "main request"), rows).decode()


def _token_name(token: ClusterTokenJson) -> str:
    status = "" if token["Status"] == "valid" else f"({token['Status']}) "
    return f"{status}{token['Description']}".strip() or "-"


def _load(client: ClusterTokenJson | ClusterAddressJson) -> list[str]:
    values = [value_of(client) for value_of in _LOAD.values()]
    figures = [f"{value:.0f}" if value >= 10 else f"{value:.2g}" for value in values]
    busiest, *others = client["Nodes"]
    via = busiest["Node"] + (f"+{len(others)}" if others else "")
    limit = f"{client['LimitPerSecond']:.10g}" if client["LimitPerSecond"] else "-"
    return [*figures, limit, via, client["MainRequest"] or "-"]
