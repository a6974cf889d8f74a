"""Streams snapshot archives to and from the cluster, without holding them in memory."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import AsyncGenerator, Callable
from typing import IO, Any, Final

import aiohttp

from kvnode.client.connections import Connections, from_exception
from kvnode.client.failures import error_from_response
from kvnode.client.origin import is_success, number_in
from kvnode.client.results import RestoreReport, Skipped
from kvnode.client.routes import display_url, route_url
from kvnode.errors import KvnodeError, PeerUnreachable, RemoteProtocolError

PIECE_BYTES: Final = 256 << 10
PATH: Final = "/v1/snapshot"


async def save(
    connections: Connections,
    sink: Callable[[bytes], None],
    *,
    stale: bool,
    unconfirmed: bool,
    timeout_s: float,
) -> int:
    """Download an archive, and return its index. See ``KvnodeClient.save_snapshot``."""
    query = {
        name: "" for name, is_set in (("stale", stale), ("unconfirmed", unconfirmed)) if is_set
    }

    async def receive(response: aiohttp.ClientResponse) -> int:
        async for piece in response.content.iter_chunked(PIECE_BYTES):
            sink(piece)
        return number_in(response.headers, "X-Consul-Index")

    return await _send_to_any(connections, "GET", query, lambda: None, receive, timeout_s)


async def restore(
    connections: Connections,
    archive: IO[bytes],
    size: int,
    progress: Callable[[int], None],
    *,
    once: str | None,
    timeout_s: float,
    replace_acls: bool = False,
    bump_index: int = 0,
    on_report: Callable[[RestoreReport], None] | None = None,
) -> int:
    """Upload an archive, and return the index of the restore. See ``KvnodeClient.restore_snapshot``."""
    options = {"acls": "replace"} if replace_acls else {}
    if bump_index:
        options["bump-index"] = str(bump_index)

    async def pieces() -> AsyncGenerator[bytes, None]:
        archive.seek(0)
        while data := await asyncio.to_thread(archive.read, PIECE_BYTES):
            yield data
            progress(len(data))

    async def receive(response: aiohttp.ClientResponse) -> int:
        body = await response.read()
        index = number_in(response.headers, "X-Kvnode-Index")
        report = _read_report(body) if body else _without_report(index, tuple(options))
        (on_report or _warn_if_incomplete)(report)
        return index

    length = {"Content-Length": str(size)}
    query = {"report": "", **options} | ({} if once is None else {"once": once})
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
        logging.getLogger("kvnode.client").warning("the restore %s", skipped)


async def _send_to_any(
    connections: Connections,
    method: str,
    query: dict[str, str],
    body: Callable[[], Any],
    receive: Callable[[aiohttp.ClientResponse], Any],
    timeout_s: float,
    headers: dict[str, str] | None = None,
) -> int:
    """Send the request once, to the first node that accepts a connection."""
    failure: KvnodeError = PeerUnreachable("no address given", took_effect="no")
    for base in connections.bases:
        try:
            async with connections.request(
                method,
                route_url(base, PATH, list(query.items())),
                timeout_s=timeout_s,
                body=body(),
                headers=headers,
            ) as response:
                if not is_success(response.status, response.headers):
                    text = await response.read()
                    raise error_from_response(response.url, response.status, response.headers, text)
                index: int = await receive(response)
                return index
        except (aiohttp.ClientError, TimeoutError) as error:
            failure = from_exception(error, display_url(base))
            if not isinstance(failure, PeerUnreachable) or failure.took_effect != "no":
                raise failure from error
    raise failure
