"""``kvnode session``: lists and destroys sessions."""

from __future__ import annotations

import dataclasses
from typing import Annotated

import typer

from kvnode.cli.connection import Cluster
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    fail,
    finish,
    print_message,
)
from kvnode.client import KvnodeClient

app = typer.Typer(help="List and destroy sessions, which hold locks.", no_args_is_help=True)

_PREFIX_MIN = 4


@app.command("list")
def list_(
    cluster: Cluster,
    node: Annotated[str, typer.Option(metavar="NAME", help="Only sessions of this node.")] = "",
    output: OutputOption = Output.text,
) -> None:
    """List the sessions. kvnode kv get --detailed shows the session that holds a key."""
    found = cluster.call(lambda kv: kv.sessions(node=node))
    if output is Output.json:
        emit_json([dataclasses.asdict(session) for session in found])
        return
    if not found:
        print_message("There are no sessions, or the token may not read them.")
    rows = [
        (s.session_id, s.node, s.ttl or "-", f"{s.lock_delay_s:g}s", s.behavior, s.name)
        for s in found
    ]
    emit_table(("id", "node", "ttl", "lock_delay", "behavior", "name"), rows)


@app.command("destroy")
def destroy(
    cluster: Cluster,
    session: Annotated[
        str, typer.Argument(help="ID, or a unique prefix of at least 4 characters.")
    ],
    output: OutputOption = Output.text,
) -> None:
    """Destroy a session, which releases its locks. Exits with 1 if it does not exist.

    Examples: kvnode session destroy adf4238a
    """
    prefix = session.strip().lower()
    if len(prefix) < _PREFIX_MIN:
        fail(f"pass at least {_PREFIX_MIN} characters of the session's ID", code=2)

    async def run(kv: KvnodeClient) -> str:
        ids = [s.session_id for s in await kv.sessions() if s.session_id.startswith(prefix)]
        if len(ids) != 1:
            fail(f"{session} matches {', '.join(ids)}" if ids else f"no such session: {session}")
        await kv.destroy_session(ids[0])
        return ids[0]

    destroyed = cluster.call(run)
    finish(output, f"destroyed {destroyed}", session_id=destroyed)
