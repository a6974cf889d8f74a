"""``kvnode bench-clean`` removes the data that a killed benchmark left."""

import asyncio
import re
from base64 import b64decode
from collections import defaultdict
from dataclasses import dataclass, field
from time import sleep
from typing import Annotated, Final
from urllib.parse import quote

import typer

from kvnode.cli.bench.fixtures import NAME_PREFIX
from kvnode.cli.bench.keys import writer_of
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.output import Output, OutputOption, emit_json, emit_table, fail, print_message
from kvnode.client import KvnodeClient

_NAME: Final = re.compile(NAME_PREFIX + "([0-9a-f]{8})")
_CONCURRENCY: Final = 16
_QUIET_S: Final = 2.0
"""A run counts as ended if its data does not change for this long."""
_COLUMNS: Final = ("run", "keys", "sessions", "nodes")


@dataclass(slots=True)
class _RunData:
    keys: dict[str, int] = field(default_factory=dict)
    """The modify index of each key."""
    sessions: list[str] = field(default_factory=list)
    nodes: list[str] = field(default_factory=list)


def bench_clean(
    cluster: ClusterAccess,
    run_id: Annotated[
        str | None, typer.Argument(help="The ID that the run printed when it started.")
    ] = None,
    prefix: Annotated[str, typer.Option("--prefix", help="The run's --prefix.")] = "kvnode-bench/",
    output: OutputOption = Output.text,
) -> None:
    """Remove the data that a killed benchmark left.

    Removes the run's session, its catalog node with its services, and the keys that still hold its values.
    Other keys under the prefix stay. Exits with 1 if the run has no data, or writes a key within two seconds.
    Without an ID, lists the runs that have data, including those in progress, and removes nothing.

    Examples: kvnode bench-clean · kvnode bench-clean 5f3a9c01
    """
    runs = cluster.call(lambda client: _find(client, prefix))
    if run_id:
        if run_id not in runs:
            fail(f"found no data of run {run_id}; check the ID, --prefix and the token")
        data = runs[run_id]
        sleep(_QUIET_S)
        if cluster.call(lambda client: _find(client, prefix)).get(run_id) != data:
            fail(f"run {run_id} is still writing, so nothing was removed; stop it first")
        if not data.keys:
            print_message(
                f"kvnode: warning: found no keys of run {run_id} under {prefix}; "
                "if it left any, repeat the command with its exact --prefix"
            )
        cluster.call(lambda client: _remove(client, data))
        runs = {run_id: data}
        print_message(f"removed the data of run {run_id}; looked for its keys under {prefix}")
    elif runs:
        print_message("nothing was removed; repeat the command with the ID of a run that has ended")
    rows = [
        (run, len(each.keys), len(each.sessions), len(each.nodes)) for run, each in runs.items()
    ]
    if output is Output.json:
        emit_json([dict(zip(_COLUMNS, row, strict=True)) for row in rows])
    else:
        emit_table(_COLUMNS, rows)


async def _find(client: KvnodeClient, prefix: str) -> dict[str, _RunData]:
    runs: defaultdict[str, _RunData] = defaultdict(_RunData)
    listing = await client.request("GET", f"/v1/kv/{quote(prefix)}?recurse")
    for entry in listing.json() if listing.status == 200 else ():
        writer = writer_of(b64decode(entry["Value"] or ""))
        if writer and re.fullmatch("[0-9]{8}", entry["Key"].removeprefix(prefix)):
            runs[writer].keys[entry["Key"]] = entry["ModifyIndex"]
    for session in (await client.request("GET", "/v1/session/list")).json():
        if match := _NAME.fullmatch(session["Name"]):
            runs[match[1]].sessions.append(session["ID"])
    for node in (await client.request("GET", "/v1/catalog/nodes")).json():
        if match := _NAME.fullmatch(node["Node"]):
            runs[match[1]].nodes.append(node["Node"])
    return dict(runs)


async def _remove(client: KvnodeClient, data: _RunData) -> None:
    """Remove the data, and drop from it the keys that have changed since it was listed."""
    pending = list(data.keys.items())

    async def delete_keys() -> None:
        while pending:
            key, index = pending.pop()
            reply = await client.request("DELETE", f"/v1/kv/{quote(key)}?cas={index}")
            if not reply.json():
                del data.keys[key]
                print_message(f"kvnode: warning: {key} has just changed, and was not deleted")

    # The keys come first, because destroying a session changes the index of the keys that it holds.
    await asyncio.gather(*(delete_keys() for _ in range(_CONCURRENCY)))
    for session in data.sessions:
        await client.request("PUT", f"/v1/session/destroy/{session}")
    for node in data.nodes:
        await client.request("PUT", "/v1/catalog/deregister", json={"Node": node})
