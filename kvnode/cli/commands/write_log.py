"""``kvnode kv log``: list the recent writes."""

import sys
from dataclasses import asdict
from datetime import datetime
from functools import partial
from typing import Annotated, Any

import typer

from kvnode.cli.authors import AuthorLabels, accessor_of, author_names
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.keys.moments import (
    describe_reach,
    local_time,
    moment_option,
)
from kvnode.cli.keys.undo_hint import undo_command
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    print_message,
)
from kvnode.client import KvnodeClient, Write, WriteLog

Prefix = Annotated[str, typer.Argument(help="Key prefix. Default: all keys.")]


def log(
    cluster: ClusterAccess,
    prefix: Prefix = "",
    since: Annotated[Any, moment_option("--since", "List only later writes")] = None,
    until: Annotated[Any, moment_option("--until", "List no later writes")] = None,
    author: Annotated[
        str,
        typer.Option(
            "--author",
            help="List only the writes of a person, or of a token by its description or "
            "the start of its accessor ID.",
        ),
    ] = "",
    kind: Annotated[
        list[str] | None,
        typer.Option(
            "--kind",
            help="List only writes that create, change or delete keys, or only an operation such as "
            "move or expire. Repeatable.",
        ),
    ] = None,
    fold: Annotated[
        bool | None,
        typer.Option(
            "--fold/--no-fold",
            help="Merge repetitive writes into one row. Default: only in a table on a terminal.",
        ),
    ] = None,
    limit: Annotated[
        int, typer.Option("--limit", "-n", min=1, help="Maximum number of rows.")
    ] = 100,
    output: OutputOption = Output.text,
) -> None:
    """List the recent writes under a prefix, newest first, and show how far back the history reaches.

    The author is a person's name with the start of the token's accessor ID. For other tokens, it is the
    description. The accessor ID is added if two tokens have the same description, and is shown alone if you
    may not read the description. To see the values of a write, run kvnode kv undo --dry-run with its index.

    Examples: kvnode kv log · kvnode kv log shop/ --kind delete --since 2h ·
    kvnode kv log shop/ --author Ada --since yesterday --until 9am
    """
    is_folded = output is Output.text and sys.stdout.isatty() if fold is None else fold

    async def read(kv: KvnodeClient) -> WriteLog:
        query = partial(
            kv.log,
            prefix,
            since=since,
            until=until,
            kind=",".join(kind or ()),
            fold=is_folded,
            limit=limit,
        )
        result = await query(author=author)
        if author and not result.writes and (accessor := await accessor_of(kv, author)):
            return await query(author=accessor)
        return result

    found = cluster.call(read)
    authors = {write.author for write in found.writes if not write.author_name} - {""}
    names = cluster.call(lambda kv: author_names(kv, authors)) if authors else {}
    if output is Output.json:
        writes = [_document(write, names.get(write.author)) for write in found.writes]
        times = {"oldest": _utc(found.oldest), "all_since": _utc(found.all_since)}
        emit_json(asdict(found) | times | {"writes": writes})
        return
    if found.writes:
        labels = AuthorLabels(names)
        rows = (_row(write, labels) for write in found.writes)
        emit_table(("index", "time", "author", "by", "effect", "keys"), rows)
    else:
        print_message("no writes found")
    _print_notes(found, prefix, limit, is_folded=is_folded)


def _print_notes(found: WriteLog, prefix: str, limit: int, *, is_folded: bool) -> None:
    """State on stderr what the table may lack, and how to undo a row."""
    if found.has_more:
        advice = "" if is_folded else "; --fold merges repetitive writes"
        print_message(f"older writes may exist; --limit is {limit}{advice}")
    if any(write.folded for write in found.writes):
        print_message("a row of several writes has the index of the newest; --no-fold lists each")
    if found.is_filtered:
        print_message("ACLs may hide keys from this token")
    print_message(describe_reach(found, prefix))
    if not found.is_complete:
        print_message(
            "this list may be incomplete: the history does not have every write of the period"
        )
    if found.writes:
        print_message(f"to undo a write: {undo_command('INDEX', prefix)}")


def _document(write: Write, description: str | None) -> dict[str, Any]:
    fields = asdict(write) | {
        "time": _utc(write.time),
        "author_name": write.author_name or description,
    }
    if write.folded:
        fields["folded"] = asdict(write.folded) | {"time": _utc(write.folded.time)}
    else:
        del fields["folded"]
    return fields


def _utc(time: datetime | None) -> str | None:
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z") if time else None


def _row(write: Write, labels: AuthorLabels) -> tuple[object, ...]:
    counts = {"created": write.created, "changed": write.changed, "deleted": write.deleted}
    effect = ", ".join(f"{name} {count}" for name, count in counts.items() if count)
    is_whole = sum(counts.values()) == len(write.names)
    keys = (
        " ".join(write.names)
        if is_whole
        else f"{write.prefix}…"
        if write.prefix
        else f"{write.names[0]} …"
    )
    if folded := write.folded:
        effect = f"{folded.writes} writes"
        subject = folded.prefix if write.names == (folded.prefix,) else f"{folded.prefix}…"
        keys = f"{subject} (since {local_time(folded.time)})"
    return (
        write.index,
        local_time(write.time),
        labels.of(write.author, write.author_name or "") or "-",
        ",".join(write.by) or "?",
        effect,
        keys,
    )
