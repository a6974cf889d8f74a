"""``kvnode kv history|rollback|changes``: earlier values of keys, and a feed of changes."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from kvnode.cli.commands.kv import Key
from kvnode.cli.connection import Cluster
from kvnode.cli.formatting import document
from kvnode.cli.key_watcher import end_by_signal
from kvnode.cli.output import (
    Output,
    OutputOption,
    brief,
    emit,
    emit_json,
    emit_line,
    emit_table,
    fail,
    finish,
    say,
)
from kvnode.client import Change, KvnodeClient, KVPair
from kvnode.errors import NotNow

_REPORTS_MAX = 20
"""Distinct errors that ``changes`` prints during one outage."""


def history(
    cluster: Cluster,
    key: Key,
    limit: Annotated[
        int, typer.Option("--limit", "-n", min=1, max=1000, help="At most so many revisions.")
    ] = 20,
    output: OutputOption = Output.text,
) -> None:
    """Print what a key was, the newest first. Exit code 1 when nothing is known of it.

    Examples: kvnode kv history app/db · kvnode kv history -n 1000 -o json app/db
    """
    found = cluster.ask(lambda kv: kv.history(key, limit=limit))
    if output is Output.json:
        emit_json([
            {
                "index": revision.index,
                "by": revision.by,
                "entry": document(revision.pair),
            }
            for revision in found.revisions
        ])  # fmt: skip
    elif found.revisions:
        emit_table(
            ("index", "by", "flags", "session", "value"),
            [
                (r.index, r.by or "?", *_columns(r.pair))
                for r in found.revisions
            ],
        )  # fmt: skip
        if not found.complete:
            say(f"there are older ones: --limit is {limit}")
    if not found.revisions:
        fail(f"nothing is known of {key}; changes are kept from index {found.oldest_index} on")


def rollback(
    cluster: Cluster,
    key: Key,
    index: Annotated[
        int, typer.Argument(min=0, help="The index to go back to, see kvnode kv history.")
    ],
    output: OutputOption = Output.text,
) -> None:
    """Write what a key was at an index, value and flags; delete it if there was none then.

    Exit code 1 when somebody else changed the key at the same time: nothing was written then.

    Examples: kvnode kv rollback app/db 4711
    """
    done = cluster.ask(lambda kv: kv.roll_back(key, index))
    refused = "" if done else f"{key} was changed meanwhile"
    finish(output, f"{key} is as it was at {index}", refused)


def changes(
    cluster: Cluster,
    prefix: Annotated[str, typer.Argument(help="What the keys begin with; empty: all.")] = "",
    since: Annotated[
        str,
        typer.Option("--since", help="Go on behind this index or event id; empty: from now on."),
    ] = "",
    initial: Annotated[bool, typer.Option("--initial", help="First print what there is.")] = False,
    count: Annotated[
        int, typer.Option("--count", "-n", min=0, help="End after so many; 0: never.")
    ] = 0,
    output: OutputOption = Output.text,
) -> None:
    """Print every change under a prefix as it happens, each once, in order, until Ctrl-C.

    After a disconnect it resumes at any of the given addresses, and reports the outage on stderr. With
    --output json it prints one document per line. Exits with 2 if --since is compacted.

    Examples: kvnode kv changes app/ · kvnode kv changes --initial -o json | jq .key
    """
    reported: set[str] = set()

    def report(error: NotNow | None) -> None:
        """Print each distinct error once per outage, and the end of the outage."""
        if error is None:
            if reported:
                say("kvnode: the change feed is connected")
            reported.clear()
        elif str(error) not in reported and len(reported) < _REPORTS_MAX:
            reported.add(str(error))
            say(f"kvnode: {error}; retrying")

    async def follow(client: KvnodeClient) -> None:
        number = 0
        feed = client.changes(prefix, since=since or None, initial=initial, on_status=report)
        async with feed:
            async for change in feed:
                _show(change, output)
                number += 1
                if number == count:
                    return

    end_by_signal()
    cluster.ask(follow)


def _show(change: Change, output: Output) -> None:
    if output is Output.json:
        emit_line(_change_document(change))
        return
    flags, session, value = _columns(change.new)
    sign = "-" if change.new is None else "+" if change.old is None else "~"
    holder = f" held by {session}" if session != "-" else ""
    marked = f" flags {flags}" if flags not in {"0", "-"} else ""
    shown = f" = {value}" if change.new is not None else ""
    where = change.event_id or change.index
    emit(f"{where} {sign} {change.key} ({change.by}){shown}{marked}{holder}\n".encode())


def _change_document(change: Change) -> dict[str, Any]:
    return {
        "id": change.event_id,
        "index": change.index,
        "by": change.by,
        "key": change.key,
        "new": document(change.new),
        "old": document(change.old),
    }


def _columns(pair: KVPair | None) -> tuple[str, str, str]:
    if pair is None:
        return "-", "-", "(deleted)"
    return str(pair.flags), pair.session or "-", brief(pair.value)
