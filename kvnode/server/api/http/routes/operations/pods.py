"""``GET /pods``: discovers all nodes, queries each one, and shows one line per node."""

import asyncio
from collections import Counter
from functools import partial

import structlog

from kvnode.common.net.documents.nodes import NodeStatus
from kvnode.server.api.http.context import HttpContext
from kvnode.server.api.http.messages import JSON_TYPE, TEXT_TYPE, Response, dump_json
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.parameters import Parameter
from kvnode.server.api.http.route_permissions import OPERATOR_READ
from kvnode.server.api.http.router import Route, every_request, operator_route
from kvnode.server.api.http.routes.operations.node_comparison import with_differences
from kvnode.server.core.acl.filtered_store import authorizer_of
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.catalog.findings import Finding
from kvnode.server.replication.replica.futures import wait_for

_LOG = structlog.get_logger("kvnode.http")

_FORMAT = Parameter("format", "`json` selects JSON, like Accept: application/json.")
_COLUMNS = ("NAME", "ADDRESS", "ROLE", "TERM", "APPLIED", "LAG", "KEYS", "DIGEST", "VERSION")
_DIGEST_SHOWN = 12
"""The number of digest digits in the table. The JSON output has all of them."""


def routes(context: HttpContext) -> tuple[Route, ...]:
    """Return the ``/pods`` route."""
    handler = partial(_list_nodes, context)
    route = operator_route("GET", "/pods", handler, (_FORMAT,), needs=OPERATOR_READ)
    # ``kvnode status`` must work through a balancer whose address is limited.
    return (route._replace(is_never_delayed=every_request),)


async def _list_nodes(context: HttpContext, request: Request) -> Response:
    """Query every pod for its status and show a table."""
    nodes, note = await query_nodes(context)
    format_ = _FORMAT.text(request.options)
    if _wants_json(request.headers.get("Accept", "")) or format_ == "json":
        body = dump_json([node.as_json() for node in as_seen_by(request, nodes)])
        return Response(200, JSON_TYPE, body + b"\n")
    return Response(200, TEXT_TYPE, table(nodes, note).encode())


def as_seen_by(request: Request, nodes: list[NodeStatus]) -> list[NodeStatus]:
    """Complete the warnings for a client. Each finding becomes a line of the first node that has it."""
    counts: Counter[Finding] = Counter()
    for node in nodes:
        counts.update(_findings_of(node))
    completed = []
    for node in with_differences(nodes):
        lines = node.warning.splitlines()
        for finding in _findings_of(node):
            if counts.pop(finding, 0) >= finding.threshold:
                lines.append(finding.message(is_readable=_is_readable(finding, request)))
        completed.append(node._replace(warning="\n".join(dict.fromkeys(lines))))
    return completed


def _findings_of(node: NodeStatus) -> dict[Finding, int]:
    return {Finding(*each[1:]): each.occurrences for each in node.findings}


def _is_readable(finding: Finding, request: Request) -> bool:
    rules = authorizer_of(request.store())
    if rules is None or not finding.resource:
        return True
    reveals_key = finding.resource == "key" and rules.requires_list
    access = Access.LIST if reveals_key else Access.READ
    return rules.unaudited().allows(finding.resource, access, finding.name)


async def find_nodes(context: HttpContext) -> tuple[tuple[str, ...], str]:
    """Return the discovered addresses of all nodes, and a note for the user if discovery failed."""
    try:
        async with asyncio.timeout(context.settings.pods_timeout_s):
            return tuple(dict.fromkeys(await context.pod_addresses())), ""
    except TimeoutError:
        return (), "discovery timed out; only known members were queried"
    except Exception as error:  # noqa: BLE001  # known members can still be queried
        _LOG.warning("pods_discovery_failed", error=repr(error))
        return (), "discovery failed; only known members were queried"


def _wants_json(accept: str) -> bool:
    """Whether ``Accept`` lists JSON before any text type. curl's default ``*/*`` selects the table."""
    for part in accept.split(","):
        kind = part.partition(";")[0].strip().lower()
        if kind == "application/json":
            return True
        if kind in {"text/plain", "text/html", "text/*", "*/*"}:
            return False
    return False


def table(nodes: list[NodeStatus], note: str = "") -> str:
    """Format the nodes as a table. An unreachable node shows its error."""
    rows: list[tuple[str, ...]] = [_COLUMNS]
    for node in nodes:
        if not node.reachable:
            rows.append((node.name or "?", node.address, f"unreachable: {node.error}"))
            continue
        digest = f"{node.digest[:_DIGEST_SHOWN]}@{node.digest_index}" if node.digest else "-"
        numbers = (node.term, node.applied_index, node.lag, node.keys)
        rows.append((node.name, node.address, node.role, *map(str, numbers), digest, node.version))
    full = [row for row in rows if len(row) == len(_COLUMNS)]
    widths = [max(len(row[i]) for row in (full if i > 1 else rows)) for i in range(len(_COLUMNS))]
    lines = ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=False)).rstrip()
             for row in rows]  # fmt: skip
    reachable = [node for node in nodes if node.reachable]
    lines.append(f"{len(reachable)} of {len(nodes)} pods reachable; {_comparison(reachable)}")
    if note:
        lines.append(note)
    return "\n".join(lines) + "\n"


def _comparison(nodes: list[NodeStatus]) -> str:
    """State whether the data digests of the reachable nodes agree (RC-74)."""
    digests = {node.digest for node in nodes if node.digest}
    if len({node.cluster_id for node in nodes if node.cluster_id}) > 1:
        return "THEY FORM DIFFERENT CLUSTERS"
    if len(digests) > 1:
        return "THE DATA DIFFERS"
    if not digests:
        return "no common index to compare"
    if missing := ", ".join(node.name for node in nodes if node.cluster_id and not node.digest):
        return f"no common index to compare {missing}"
    return f"data equal at index {max(node.digest_index for node in nodes)}"


async def query_nodes(context: HttpContext) -> tuple[list[NodeStatus], str]:
    """Return the status of every node, reachable ones first, and the note of ``find_nodes``."""
    addresses, note = await find_nodes(context)
    nodes: list[NodeStatus] = await wait_for(partial(context.replica.query_nodes, addresses))
    nodes.sort(key=lambda node: (not node.reachable, node.name, node.address))
    return nodes, note
