"""``kvnode catalog``: lists services, nodes and datacenters, in the layout of Consul's command line."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import typer

from kvnode.cli.connection import ClusterAccess, Stale
from kvnode.cli.inputs import key_values
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_lines,
    emit_table,
    print_message,
)
from kvnode.client.routes import make_query, path_segment

app = typer.Typer(help="List the services and nodes of the cluster.", no_args_is_help=True)

NodeMeta = Annotated[
    list[str] | None,
    typer.Option(metavar="KEY=VALUE", help="Only nodes with this metadata; repeatable."),
]
Filter = Annotated[str, typer.Option("--filter", help="Filter expression.")]


@app.command("services")
def services(
    cluster: ClusterAccess,
    tags: Annotated[bool, typer.Option("--tags", help="Also print each service's tags.")] = False,
    node: Annotated[str, typer.Option(metavar="NAME", help="Only services on this node.")] = "",
    node_meta: NodeMeta = None,
    stale: Stale = False,
    output: OutputOption = Output.text,
) -> None:
    """List the names of the services.

    Examples: kvnode catalog services --tags
    """
    found: dict[str, list[str]] = {}
    if node:
        entry = _get(cluster, f"node/{path_segment(node, 'node')}", None, stale=stale) or {}
        if entry and key_values("--node-meta", node_meta).items() <= entry["Node"]["Meta"].items():
            for service in entry["Services"].values():
                found.setdefault(service["Service"], []).extend(service["Tags"] or ())
    else:
        found = _get(cluster, "services", node_meta, stale=stale)
    listed = {name: sorted(set(found[name] or ())) for name in sorted(found)}
    if output is Output.json:
        emit_json(listed)
    elif not listed:
        print_message("No services match the query, or the token may not read them.")
    elif tags:
        width = max(map(len, listed)) + 6
        emit_lines(f"{name:<{width}}{','.join(listed[name])}" for name in listed)
    else:
        emit_lines(listed)


@app.command("nodes")
def nodes(
    cluster: ClusterAccess,
    detailed: Annotated[
        bool, typer.Option("--detailed", help="Also print tagged addresses and metadata.")
    ] = False,
    service: Annotated[
        str, typer.Option(metavar="NAME", help="Only nodes with this service.")
    ] = "",
    node_meta: NodeMeta = None,
    expression: Filter = "",
    near: Annotated[str, typer.Option(metavar="NAME", help="List this node first.")] = "",
    stale: Stale = False,
    output: OutputOption = Output.text,
) -> None:
    """List the nodes: the cluster's members and external hosts.

    Examples: kvnode catalog nodes --service web
    """
    route = f"service/{path_segment(service, 'service')}" if service else "nodes"
    found = _get(cluster, route, node_meta, stale=stale, filter=expression, near=near)
    if output is Output.json:
        emit_json(found)
        return
    if not found:
        print_message("No nodes match the query, or the token may not read them.")
        return
    headers = ["Node", "ID", "Address", "DC", *(["TaggedAddresses", "Meta"] if detailed else [])]
    rows = [
        [
            node["Node"], node["ID"] if detailed else node["ID"].partition("-")[0], node["Address"],
            node["Datacenter"], _pairs(node.get("TaggedAddresses")),
            _pairs(node.get("Meta") or node.get("NodeMeta")),
        ][: len(headers)]
        for node in found
    ]  # fmt: skip
    emit_table(headers, rows)


@app.command("datacenters")
def datacenters(cluster: ClusterAccess, output: OutputOption = Output.text) -> None:
    """Print the name of the datacenter."""
    found = _get(cluster, "datacenters", None, stale=False)
    if output is Output.json:
        emit_json(found)
    else:
        emit_lines(found)


def _get(
    cluster: ClusterAccess,
    route: str,
    node_meta: Sequence[str] | None,
    *,
    stale: bool,
    **options: str,
) -> Any:
    query = make_query("stale" if stale else "default")
    query += [(name, value) for name, value in options.items() if value]
    query += [("node-meta", f"{k}:{v}") for k, v in key_values("--node-meta", node_meta).items()]
    path = f"/v1/catalog/{route}"
    return cluster.call(lambda kv: kv.requester.request("GET", path, query, safe=True)).json()


def _pairs(values: Mapping[str, str] | None) -> str:
    return ", ".join(f"{key}={value}" for key, value in sorted((values or {}).items()))
