"""``kvnode session``: lists and destroys sessions."""

from __future__ import annotations

import dataclasses
from typing import Annotated

import typer

from kvnode.cli.connection import Cluster
from kvnode.cli.hidden_sessions import may_hide_sessions
from kvnode.cli.lock_holders import keys_by_session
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
_KEYS_SHOWN_MAX = 3
_HIDDEN = 'ACLs may hide others from the token; use one with session_prefix "" { policy = "write" }'


@app.command("list")
def list_(
    cluster: Cluster,
    node: Annotated[str, typer.Option(metavar="NAME", help="Only sessions of this node.")] = "",
    output: OutputOption = Output.text,
) -> None:
    """List the sessions, with the keys that they hold and the number of sessions that wait for those."""
    found = cluster.call(lambda kv: kv.sessions(node=node))
    held, is_complete = cluster.call(keys_by_session) if found else ({}, True)
    if not is_complete:
        print_message(
            "Not all held keys are listed; kvnode kv get --detailed shows a key's holder."
        )
    listed = [(s, held.get(s.session_id, {})) for s in found]
    if output is Output.json:
        emit_json(
            [dataclasses.asdict(s) | {"keys": [*keys], "waiters": keys} for s, keys in listed]
        )
        return
    if not found:
        print_message("There are no sessions, or the token may not read them.")
    rows = [
        (
            s.session_id,
            s.node,
            s.ttl or "-",
            f"{s.lock_delay_s:g}s",
            s.behavior,
            s.name,
            _some([*keys]) or "-",
            str(sum(filter(None, keys.values()))) if keys and None not in keys.values() else "-",
        )
        for s, keys in listed
    ]
    emit_table(("id", "node", "ttl", "lock_delay", "behavior", "name", "keys", "waiters"), rows)


def _some(keys: list[str]) -> str:
    more = len(keys) - _KEYS_SHOWN_MAX
    return ", ".join(keys[:_KEYS_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")


async def _destroy_all(kv: KvnodeClient) -> list[str]:
    session_ids = [session.session_id for session in await kv.sessions()]
    for session_id in session_ids:
        await kv.destroy_session(session_id)
    return session_ids


@app.command("destroy")
def destroy(
    cluster: Cluster,
    session: Annotated[
        str, typer.Argument(help="ID, or a unique prefix of at least 4 characters.")
    ] = "",
    every: Annotated[
        bool, typer.Option("--all", help="Destroy all sessions. Stop their holders first.")
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Destroy a session, which releases its locks. Exits with 1 if it does not exist.

    With --all, exits with 2 if ACLs may have hidden a session from the token.

    Examples: kvnode session destroy adf4238a
    """
    if every:
        if session:
            fail("pass either a session's ID or --all", code=2)
        session_ids = cluster.call(_destroy_all)
        if cluster.call(may_hide_sessions):
            fail(f"destroyed {len(session_ids)} sessions, but {_HIDDEN}", code=2)
        finish(output, f"destroyed {len(session_ids)} sessions", session_ids=session_ids)
        return
    prefix = session.strip().lower()
    if len(prefix) < _PREFIX_MIN:
        fail(f"pass at least {_PREFIX_MIN} characters of the session's ID", code=2)

    async def run(kv: KvnodeClient) -> tuple[str, list[str], str]:
        behaviors = {s.session_id: s.behavior for s in await kv.sessions()}
        ids = [each for each in behaviors if each.startswith(prefix)]
        if not ids and await may_hide_sessions(kv):
            fail(f"no such session: {session}, or the token may not read it")
        if len(ids) != 1:
            fail(f"{session} matches {', '.join(ids)}" if ids else f"no such session: {session}")
        held, _ = await keys_by_session(kv)
        await kv.destroy_session(ids[0])
        return ids[0], [*held.get(ids[0], {})], behaviors[ids[0]]

    destroyed, keys, behavior = cluster.call(run)
    effect = f", which {behavior}d {_some(keys)}" if keys else ""
    finish(output, f"destroyed {destroyed}{effect}", session_id=destroyed, keys=keys)
