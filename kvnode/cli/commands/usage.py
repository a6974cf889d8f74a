"""``kvnode usage``: shows which prefixes, tokens and addresses use the cluster."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Annotated, Any, Final
from urllib.parse import quote

import typer

from kvnode.cli.connection import Cluster
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    emit_text,
    fail,
    print_message,
)
from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest, NotNow, PermissionDenied, Reason

_COUNTS: Final = {
    "connections": "Connections",
    "watchers": "Watchers",
    "reads/s": "ReadsPerSecond",
    "writes/s": "WritesPerSecond",
    "rejected/s": "RejectedPerSecond",
}


def usage(
    cluster: Cluster,
    prefix: Annotated[str, typer.Argument(help="Count the keys under this prefix.")] = "",
    limit: Annotated[int, typer.Option(min=1, max=1000, help="Rows in each table.")] = 20,
    output: OutputOption = Output.text,
) -> None:
    """Show keys and bytes by prefix, and connections, watchers and request rates by token and address.

    Clients are listed for each node in --http-addr. With ACLs, clients and quotas require operator:read.

    Examples: kvnode usage · kvnode usage app/ --limit 5
    """
    path = "/usage/keys/" + quote(prefix.lstrip("/"), errors="surrogateescape")
    keys, quotas, nodes = _get(cluster, path, limit), [], []
    try:
        quotas = _get(cluster, "/quotas")
        for address in cluster.addresses:
            try:
                nodes.append(_get(replace(cluster, addresses=[address]), "/usage/clients", limit))
            except NotNow as error:
                print_message(f"kvnode: warning: the clients of {address} are not shown: {error}")
    except PermissionDenied:
        print_message("kvnode: warning: quotas and clients are not shown without operator:read")
    if output is Output.json:
        emit_json({"Keys": keys, "Quotas": quotas, "Nodes": nodes})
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
    _emit_clients(nodes, "Tokens", "Accessor", "Description")
    _emit_clients(nodes, "Addresses", "Address")


def _emit_clients(nodes: list[Any], kind: str, name: str, *details: str) -> None:
    fields = (name, *_COUNTS.values(), *details)
    rows = [[node["Node"], *(row[each] for each in fields)] for node in nodes for row in node[kind]]
    if rows:
        emit_text("\n")
        emit_table(("node", name.lower(), *_COUNTS, *(each.lower() for each in details)), rows)


def _get(cluster: Cluster, path: str, limit: int | None = None) -> Any:
    async def get(kv: KvnodeClient) -> Any:
        query = [] if limit is None else [("limit", str(limit))]
        return json.loads((await kv.requester.request("GET", path, query, safe=True)).body)

    try:
        return cluster.call(get)
    except BadRequest as error:
        if error.reason == Reason.UNKNOWN_ROUTE:
            fail("kvnode usage requires a server with kvnode 0.4.0 or newer")
        raise
