"""Streams snapshot archives to and from the cluster, without holding them in memory."""

from __future__ import annotations

import json
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import IO, Any, Final

from kvnode.client import runtime
from kvnode.client.failures import error_from_response
from kvnode.client.origin import is_success, number_in
from kvnode.client.results import RestoreReport, Skipped
from kvnode.client.routes import Outgoing, Query, route_url
from kvnode.client.transport import PIECE_BYTES, Stream, Transport
from kvnode.errors import KvnodeError, PeerUnreachable, RemoteProtocolError

PATH: Final = "/v1/snapshot"


async def save(
    connections: Transport, query: Query, sink: Callable[[bytes], None], timeout_s: float
) -> int:
    """Download an archive, and return its index. See ``KvnodeClient.save_snapshot``."""

    async def receive(response: Stream) -> int:
        while piece := await response.read():
            sink(piece)
        return number_in(response.headers, "X-Consul-Index")

    return await _send_to_any(connections, "GET", query, lambda: None, receive, timeout_s)


async def restore(
    connections: Transport,
    query: Query,
    archive: IO[bytes],
    size: int,
    progress: Callable[[int], None],
    on_report: Callable[[RestoreReport], None] | None,
    timeout_s: float,
) -> int:
    """Upload an archive, and return the index of the restore. See ``KvnodeClient.restore_snapshot``."""
    options = tuple(name for name, _ in query if name in ("acls", "bump-index"))

    async def pieces() -> AsyncGenerator[bytes, None]:
        archive.seek(0)
        while data := await runtime.read_file(lambda: archive.read(PIECE_BYTES)):
            yield data
            progress(len(data))

    async def receive(response: Stream) -> int:
        body = await response.read_all()
        index = number_in(response.headers, "X-Kvnode-Index")
        report = _read_report(body) if body else _without_report(index, options)
        (on_report or _warn_if_incomplete)(report)
        return index

    length = {"Content-Length": str(size)}
    return await _send_to_any(connections, "PUT", query, pieces, receive, timeout_s, length)


def _read_report(body: bytes) -> RestoreReport:
    try:
        report = json.loads(body)
        skipped = [
            Skipped(one["Kind"], one["Reason"], one["Count"], tuple(one["Names"]))
            for one in report["Skipped"]
        ]
        messages = tuple(report["Warnings"])
        return RestoreReport(
            report["Index"], report["Atomic"], report["ACLs"], tuple(skipped), messages
        )
    except (ValueError, TypeError, KeyError) as error:
        raise RemoteProtocolError(
            f"the response is not the report of a restore: {body[:200]!r}"
        ) from error


def _without_report(index: int, options: tuple[str, ...]) -> RestoreReport:
    """Describe a restore by Consul or by kvnode before 0.3.0, which ignore parameters that they lack."""
    ignored = Skipped("option", "the server requires kvnode 0.3.0 for it", len(options), options)
    warning = "the server does not report what it restored or skipped"
    return RestoreReport(index, None, "unknown", (ignored,) if options else (), (warning,))


def _warn_if_incomplete(report: RestoreReport) -> None:
    for skipped in report.skipped:
        runtime.LOG.warning("the restore %s", skipped)


async def _send_to_any(
    connections: Transport,
    method: str,
    query: Query,
    body: Callable[[], Any],
    receive: Callable[[Stream], Awaitable[int]],
    timeout_s: float,
    headers: dict[str, str] | None = None,
) -> int:
    """Send the request once, to the first node that accepts a connection."""
    failure: KvnodeError = PeerUnreachable("no address given", took_effect="no")
    for base in connections.bases:
        request = Outgoing(method, route_url(base, PATH, query), None, headers or {})
        is_sent = False
        try:
            async with connections.stream(
                request, timeout_s or math.inf, upload=body()
            ) as response:
                is_sent = True
                if not is_success(response.status, response.headers):
                    text = await response.read_all()
                    raise error_from_response(request.url, response.status, response.headers, text)
                return await receive(response)
        except PeerUnreachable as error:
            if is_sent or error.took_effect != "no":
                raise
            failure = error
    raise failure
