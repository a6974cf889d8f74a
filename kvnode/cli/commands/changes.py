"""``kvnode kv history|rollback|changes``: earlier values of keys, and a feed of changes."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from kvnode.cli.commands.kv import Key
from kvnode.cli.connection import Cluster
from kvnode.cli.formatting import document
from kvnode.cli.key_watcher import exit_on_sigterm
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit,
    emit_json,
    emit_line,
    emit_table,
    fail,
    finish,
    preview_value,
    print_message,
)
from kvnode.client import Change, KvnodeClient, KVPair
from kvnode.errors import NotNow

_REPORTS_MAX = 20
"""Distinct errors that ``changes`` prints during one outage."""


def history(
    cluster: Cluster,
    key: Key,
    limit: Annotated[
        int, typer.Option("--limit", "-n", min=1, max=1000, help="Maximum number of revisions.")
    ] = 20,
    output: OutputOption = Output.text,
) -> None:
    """Print the revisions of a key, newest first. Exits with 1 if there are none.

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
            print_message(f"older revisions exist; --limit is {limit}")
    if not found.revisions:
        fail(f"no history for {key}; the history starts at index {found.oldest_index}")


def rollback(
    cluster: Cluster,
    key: Key,
    index: Annotated[
        int, typer.Argument(min=0, help="Index to roll back to; see kvnode kv history.")
    ],
    output: OutputOption = Output.text,
) -> None:
    """Restore the value and flags that a key had at an index, or delete the key if it did not exist
    then.

    Exits with 1, and writes nothing, if the key is changed concurrently.

    Examples: kvnode kv rollback app/db 4711
    """
    done = cluster.ask(lambda kv: kv.roll_back(key, index))
    failure = "" if done else f"{key} was changed concurrently"
    finish(output, f"rolled back {key} to index {index}", failure)


def changes(
    cluster: Cluster,
    prefix: Annotated[str, typer.Argument(help="Key prefix. Default: all keys.")] = "",
    since: Annotated[
        str,
        typer.Option(
            "--since", help="Resume after this index or event ID. Default: only new changes."
        ),
    ] = "",
    initial: Annotated[
        bool, typer.Option("--initial", help="Print the existing keys first.")
    ] = False,
    count: Annotated[
        int,
        typer.Option("--count", "-n", min=0, help="Exit after this many changes. 0 means never."),
    ] = 0,
    output: OutputOption = Output.text,
) -> None:
    """Stream the changes under a prefix, in order and exactly once, until Ctrl-C.

    After a disconnect it resumes at any of the given addresses, and reports the outage on stderr. With
    --output json it prints one document per line. Exits with 2 if --since is compacted.

    Examples: kvnode kv changes app/ · kvnode kv changes --initial -o json | jq .key
    """
    reported: set[str] = set()

    def report(error: NotNow | None) -> None:
        """Print each distinct error once per outage, and the end of the outage."""
        if error is None:
            if reported:
                print_message("kvnode: the change feed is connected")
            reported.clear()
        elif str(error) not in reported and len(reported) < _REPORTS_MAX:
            reported.add(str(error))
            print_message(f"kvnode: {error}; retrying")

    async def follow(client: KvnodeClient) -> None:
        number = 0
        feed = client.changes(prefix, since=since or None, initial=initial, on_status=report)
        async with feed:
            async for change in feed:
                _show(change, output)
                number += 1
                if number == count:
                    return

    exit_on_sigterm()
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
    return str(pair.flags), pair.session or "-", preview_value(pair.value)
