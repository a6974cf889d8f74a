"""``kvnode usage``: shows which prefixes, tokens and addresses use the cluster."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Annotated, Any, Final, Literal
from urllib.parse import quote

import typer

from kvnode.cli.cluster.clients import (
    REQUIRES_KVNODE,
    address_table,
    fetch,
    missing_members,
    token_table,
)
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    emit_text,
    fail,
    print_message,
)
from kvnode.common.net.documents.usage import (
    ClusterUsageJson,
    KeyUsageJson,
    NodeUsageJson,
    QuotaJson,
    describe_if_full,
)
from kvnode.errors import NotNow, PermissionDenied

_ClientKind = Literal["Tokens", "Addresses"]
_Row = Mapping[str, object]

_COUNTS: Final = {
    "connections": "Connections",
    "watchers": "Watchers",
    "reads/s": "ReadsPerSecond",
    "writes/s": "WritesPerSecond",
    "rejected/s": "RejectedPerSecond",
}
_COSTS: Final = {"denied/s": "DeniedPerSecond", "bytes/s": "BytesPerSecond", "cost": "Cost"}
_COLUMNS: Final[dict[_ClientKind, dict[str, str]]] = {
    "Tokens": {
        "node": "Node", "accessor": "Accessor", **_COUNTS, "description": "Description", **_COSTS,
        "status": "Status", "main request": "MainRequest",
    },
    "Addresses": {"node": "Node", "address": "Address", **_COUNTS, **_COSTS, "main request": "MainRequest"},
}  # fmt: skip


def usage(
    cluster: ClusterAccess,
    prefix: Annotated[str, typer.Argument(help="Count the keys under this prefix.")] = "",
    limit: Annotated[
        int, typer.Option(min=1, max=1000, help="Prefixes or clients in each table.")
    ] = 20,
    clients: Annotated[
        bool,
        typer.Option(
            "--clients",
            help="Show only the clients, each summed over all members. Needs no leader.",
        ),
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Show keys and bytes by prefix, and the costliest tokens and addresses of the whole cluster.

    A client has a row for each member that it uses. With --clients it has one row, in which via is its
    busiest member and the number of others. A warning names each member that did not respond,
    and each quota that is full or nearly full. With ACLs, clients and quotas require operator:read.

    Examples: kvnode usage · kvnode usage --clients · kvnode usage app/ --limit 5
    """
    if clients:
        if prefix:
            fail("--clients does not count keys, so it takes no prefix", code=2)
        _show_totals(cluster, limit, output)
        return
    path = "/usage/keys/" + quote(prefix.lstrip("/"), errors="surrogateescape")
    keys: KeyUsageJson = _get(cluster, path, limit=limit)
    quotas: list[QuotaJson] = []
    nodes: list[NodeUsageJson] = []
    combined = None
    try:
        quotas = _get(cluster, "/quotas")
        nodes = _addressed_nodes(cluster, limit)
        combined = _all_members(cluster, limit, {node["Node"] for node in nodes})
    except PermissionDenied:
        _warn("quotas and clients are not shown without operator:read")
    if output is Output.json:
        emit_json({"Keys": keys, "Quotas": quotas, "Nodes": nodes, "Cluster": combined})
        return
    limits = {quota["Prefix"]: (quota["MaxKeys"], quota["MaxBytes"]) for quota in quotas}
    emit_table(
        ("prefix", "keys", "bytes", "max keys", "max bytes"),
        [
            [row["Prefix"] or '""', row["Keys"], row["Bytes"]]
            + ["-" if each is None else each for each in limits.get(row["Prefix"], (None, None))]
            for row in (keys, *keys["Children"])
        ],
    )
    for kind, columns in _COLUMNS.items():
        if rows := _rows_by_node(kind, combined, nodes):
            emit_text("\n")
            emit_table(
                list(columns), [[_cell(row, field) for field in columns.values()] for row in rows]
            )
    listed = keys["Prefix"]
    for quota in quotas:  # the table shows only one level of folders
        overlaps = quota["Prefix"].startswith(listed) or listed.startswith(quota["Prefix"])
        if overlaps and (description := describe_if_full(quota)):
            _warn(f"the quota of {description}")


def _cell(row: _Row, field: str) -> object:
    """Return a value or a dash, because an empty cell would shift the later columns for a script."""
    return "-" if row[field] == "" else row[field]


def _show_totals(cluster: ClusterAccess, limit: int, output: Output) -> None:
    combined: ClusterUsageJson = _get(cluster, "/usage/cluster", limit=limit)
    if output is Output.json:
        emit_json(combined)
    else:
        if combined["Tokens"]:
            emit_text(token_table(combined["Tokens"]) + "\n")
        emit_text(address_table(combined["Addresses"]))
    for warning in missing_members(combined).values():
        _warn(warning)
    if combined["Truncated"] and output is not Output.json:
        print_message("Only the costliest clients are shown. A higher --limit shows more.")


def _addressed_nodes(cluster: ClusterAccess, limit: int) -> list[NodeUsageJson]:
    """Return the clients of each node in ``--http-addr``, which needs no other member."""
    nodes = []
    for address in cluster.addresses:
        try:
            nodes.append(_get(replace(cluster, addresses=[address]), "/usage/clients", limit=limit))
        except NotNow as error:
            _warn(f"the clients of {address} are not shown: {error}")
    return nodes


def _all_members(
    cluster: ClusterAccess, limit: int, addressed: set[str]
) -> ClusterUsageJson | None:
    """Return the clients of the whole cluster, or None. Warn about the members that are missing."""
    try:
        combined: ClusterUsageJson = _get(cluster, "/usage/cluster", limit=limit)
    except NotNow as error:
        _warn(f"only the nodes in --http-addr are shown: {error}")
        return None
    for name, warning in missing_members(combined).items():
        if name not in addressed:
            _warn(warning)
    return combined


def _rows_by_node(
    kind: _ClientKind, combined: ClusterUsageJson | None, nodes: list[NodeUsageJson]
) -> list[_Row]:
    """Return the rows of the cluster's report, followed by those of the addressed nodes that it lacks."""
    rows: list[_Row] = []
    covered = set()
    if combined is not None:
        rows = [{**client, **node} for client in combined[kind] for node in client["Nodes"]]
        covered = {member["Name"] for member in combined["Members"] if not member["Error"]}
    for node in nodes:
        if node["Node"] not in covered:
            rows += [{**client, "Node": node["Node"]} for client in node[kind]]
    return rows


def _get(cluster: ClusterAccess, path: str, **parameters: object) -> Any:
    document = fetch(cluster, path, **parameters)
    if document is None:
        fail(REQUIRES_KVNODE)
    return document


def _warn(message: str) -> None:
    print_message(f"kvnode: warning: {message}")
