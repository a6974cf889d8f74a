"""``consul watch``."""

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Any, Final

from kvnode.cli.children.user_command import command_line, run_handler
from kvnode.cli.consul.api import Api
from kvnode.cli.consul.flags import ConsulCommand, Line
from kvnode.cli.consul.text import go_json, print_lines
from kvnode.cli.streams import print_message
from kvnode.cli.watching.key_watcher import WAIT_S, exit_on_sigterm
from kvnode.client import KvnodeClient
from kvnode.client.origin import number_in
from kvnode.client.routes import Query, blocking_query, kv_path, make_query, path_segment
from kvnode.common.net.backoff import Backoff
from kvnode.errors import BadRequest, KvnodeError

_PARAMETERS: Final = {
    "key": {"key"},
    "keyprefix": {"prefix"},
    "services": {"filter"},
    "nodes": {"filter"},
    "service": {"service", "tag", "passingonly", "filter"},
    "checks": {"service", "state", "filter"},
    "event": {"name"},
}
"""The flags of each type of watch."""
_FLAGS: Final = sorted(set().union(*_PARAMETERS.values()))
_PAIR_FIELDS: Final = (
    "Key",
    "CreateIndex",
    "ModifyIndex",
    "LockIndex",
    "Flags",
    "Value",
    "Session",
)


def _watch(line: Line) -> int:
    kind, api = line.text("type"), Api(line)
    path, query = _route(kind, line)
    query = [*query, *make_query(stale=api.is_stale, filter=line.text("filter") or None)]
    if not line.arguments:
        result, _ = api.cluster.call(lambda kv: _read(kv, kind, path, query, None))
        return print_lines([go_json(result, "    ")])
    shell = line.is_on("shell", default=True)
    handler = command_line([" ".join(line.arguments)] if shell else line.arguments, shell=shell)

    async def run(kv: KvnodeClient) -> None:
        async for result, index in _changes(kv, kind, path, query):
            await _handle(handler, result, index)

    exit_on_sigterm()
    with suppress(KeyboardInterrupt):
        api.cluster.call(run)
    return 0


def _route(kind: str, line: Line) -> tuple[str, Query]:
    if kind not in _PARAMETERS:
        raise BadRequest(f"-type must be one of {', '.join(_PARAMETERS)}")
    for name in _FLAGS:
        if line.text(name) and name not in _PARAMETERS[kind]:
            raise BadRequest(f"-{name} does not apply to -type={kind}")

    def required(name: str) -> str:
        if not line.text(name):
            raise BadRequest(f"-type={kind} requires -{name}")
        return line.text(name)

    match kind:
        case "key":
            return kv_path(required("key").removeprefix("/")), []
        case "keyprefix":
            return kv_path(required("prefix").removeprefix("/")), [("recurse", "")]
        case "service":
            query = [("tag", tag) for tag in line.texts("tag")]
            query += make_query(passing=line.is_on("passingonly"))
            return f"/v1/health/service/{path_segment(required('service'), 'service')}", query
        case "checks" if line.text("service"):
            if line.text("state"):
                raise BadRequest("-service and -state are mutually exclusive")
            return f"/v1/health/checks/{path_segment(line.text('service'), 'service')}", []
        case "checks":
            return f"/v1/health/state/{path_segment(line.text('state') or 'any', 'state')}", []
        case "event":
            return "/v1/event/list", make_query(name=line.text("name") or None)
        case _:
            return f"/v1/catalog/{kind}", []


async def _read(
    kv: KvnodeClient, kind: str, path: str, query: Query, index: int | None
) -> tuple[Any, int]:
    """Return the result and its index; with ``index``, as a blocking query."""
    blocking, wait_s = blocking_query(index, WAIT_S)
    reply = await kv.requester.request(
        "GET", path, [*query, *blocking], safe=True, wait_s=wait_s, allow_missing=True
    )
    result = reply.json() if reply.status == 200 else None
    if result and kind in ("key", "keyprefix"):
        pairs = [{name: pair.get(name, "") for name in _PAIR_FIELDS} for pair in result]
        result = pairs[0] if kind == "key" else pairs
    return result, number_in(reply.headers, "X-Consul-Index")


async def _changes(
    kv: KvnodeClient, kind: str, path: str, query: Query
) -> AsyncIterator[tuple[Any, int]]:
    """Yield the result and its index now, and after each change. Of events, only new ones are yielded.

    Raises:
        KvnodeError: The first read failed. Later failures are retried.
    """
    previous, index = await _read(kv, kind, path, query, None)
    yield previous, index
    backoff = Backoff(0.2, 5.0)
    while True:
        try:
            result, index = await _read(kv, kind, path, query, max(index, 1))
        except KvnodeError as error:
            print_message(f"kvnode: {error}; retrying")
            await asyncio.sleep(backoff.next())
            index = 0  # the cluster may have been replaced, so do not wait for its old index
            continue
        backoff.reset()
        if result != previous:
            yield [e for e in result if e not in previous] if kind == "event" else result, index
        previous = result


async def _handle(handler: Sequence[str], result: Any, index: int) -> None:
    environment = {**os.environ, "CONSUL_INDEX": str(index)}
    if code := await run_handler(handler, environment, go_json(result).encode() + b"\n"):
        raise KvnodeError(f"the handler exited with {code}")


COMMANDS: Final = {
    "watch": ConsulCommand(
        _watch, " ".join(["type=", "shell", *(f"{n}=" for n in _FLAGS)]), "HANDLER..."
    )
}
