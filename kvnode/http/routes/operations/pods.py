"""``GET /pods``: discovers all pods, queries each one, and shows one line per pod."""

from __future__ import annotations

import asyncio
from collections import Counter
from functools import partial
from typing import cast

import structlog

from kvnode.acl.filtered_store import authorizer_of
from kvnode.acl.rules import Access
from kvnode.catalog.findings import Finding
from kvnode.http.context import HttpContext
from kvnode.http.messages import JSON_TYPE, TEXT_TYPE, Response, dump_json
from kvnode.http.operations import Request
from kvnode.http.parameters import Parameter
from kvnode.http.route_permissions import OPERATOR_READ
from kvnode.http.router import Route, every_request, operator_route
from kvnode.http.routes.operations.pod_comparison import with_differences
from kvnode.net.documents.pods import PodJson
from kvnode.replica.facade import PodStatus
from kvnode.replica.futures import wait_for

_LOG = structlog.get_logger("kvnode.http")

_FORMAT = Parameter("format", "`json` selects JSON, like Accept: application/json.")
_COLUMNS = ("NAME", "ADDRESS", "ROLE", "TERM", "APPLIED", "LAG", "KEYS", "DIGEST", "VERSION")
_DIGEST_SHOWN = 12
"""The number of digest digits in the table. The JSON output has all of them."""


def routes(context: HttpContext) -> tuple[Route, ...]:
    """Return the ``/pods`` route."""
    handler = partial(_list_pods, context)
    route = operator_route("GET", "/pods", handler, (_FORMAT,), needs=OPERATOR_READ)
    # ``kvnode status`` must work through a balancer whose address is limited.
    return (route._replace(is_never_delayed=every_request),)


async def _list_pods(context: HttpContext, request: Request) -> Response:
    """Query every pod for its status and show a table."""
    pods, note = await query_pods(context)
    format_ = _FORMAT.text(request.options)
    if _wants_json(request.headers.get("Accept", "")) or format_ == "json":
        body = dump_json(pods_json(pods, request))
        return Response(200, JSON_TYPE, body + b"\n")
    return Response(200, TEXT_TYPE, table(pods, note).encode())


def pods_json(pods: list[PodStatus], request: Request) -> list[PodJson]:
    """Describe the pods for a client. Each finding becomes a line in the warning of the first pod with it."""
    counts: Counter[Finding] = Counter()
    for pod in pods:
        counts.update(dict(pod.findings))
    documents = []
    for pod in with_differences(pods):
        lines = pod.warning.splitlines()
        for finding, _ in pod.findings:
            if counts.pop(finding, 0) >= finding.threshold:
                lines.append(finding.message(is_readable=_is_readable(finding, request)))
        documents.append(as_document(pod) | {"warning": "\n".join(dict.fromkeys(lines))})
    return documents


def as_document(pod: PodStatus) -> PodJson:
    """Describe one pod, without its findings, its settings and the fields that it has not reported."""
    document = {name: value for name, value in pod._asdict().items() if value is not None}
    del document["findings"], document["acl_mode"], document["settings"]
    document["conditions"] = [each._asdict() | {"remedy": each.remedy} for each in pod.conditions]
    return cast(PodJson, document)


def _is_readable(finding: Finding, request: Request) -> bool:
    rules = authorizer_of(request.store())
    if rules is None or not finding.resource:
        return True
    reveals_key = finding.resource == "key" and rules.requires_list
    access = Access.LIST if reveals_key else Access.READ
    return rules.unaudited().allows(finding.resource, access, finding.name)


async def find_pods(context: HttpContext) -> tuple[tuple[str, ...], str]:
    """Return the discovered addresses of all pods, and a note for the user if discovery failed."""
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


def table(pods: list[PodStatus], note: str = "") -> str:
    """Format the pods as a table. An unreachable pod shows its error."""
    rows: list[tuple[str, ...]] = [_COLUMNS]
    for pod in pods:
        if not pod.reachable:
            rows.append((pod.name or "?", pod.address, f"unreachable: {pod.error}"))
            continue
        digest = f"{pod.digest[:_DIGEST_SHOWN]}@{pod.digest_index}" if pod.digest else "-"
        numbers = (pod.term, pod.applied_index, pod.lag, pod.keys)
        rows.append((pod.name, pod.address, pod.role, *map(str, numbers), digest, pod.version))
    full = [row for row in rows if len(row) == len(_COLUMNS)]
    widths = [max(len(row[i]) for row in (full if i > 1 else rows)) for i in range(len(_COLUMNS))]
    lines = ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=False)).rstrip()
             for row in rows]  # fmt: skip
    reachable = [pod for pod in pods if pod.reachable]
    lines.append(f"{len(reachable)} of {len(pods)} pods reachable; {_comparison(reachable)}")
    if note:
        lines.append(note)
    return "\n".join(lines) + "\n"


def _comparison(pods: list[PodStatus]) -> str:
    """State whether the data digests of the reachable pods agree (RC-74)."""
    digests = {pod.digest for pod in pods if pod.digest}
    if len({pod.cluster_id for pod in pods if pod.cluster_id}) > 1:
        return "THEY FORM DIFFERENT CLUSTERS"
    if len(digests) > 1:
        return "THE DATA DIFFERS"
    if not digests:
        return "no common index to compare"
    if missing := ", ".join(pod.name for pod in pods if pod.cluster_id and not pod.digest):
        return f"no common index to compare {missing}"
    return f"data equal at index {max(pod.digest_index for pod in pods)}"


async def query_pods(context: HttpContext) -> tuple[list[PodStatus], str]:
    """Return the status of every pod, reachable ones first, and the note of ``find_pods``."""
    addresses, note = await find_pods(context)
    pods: list[PodStatus] = await wait_for(partial(context.replica.pods, addresses))
    pods.sort(key=lambda pod: (not pod.reachable, pod.name, pod.address))
    return pods, note
