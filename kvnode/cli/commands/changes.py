"""``kvnode kv history|purge|changes``: earlier values of keys, and a feed of changes."""

from collections.abc import Iterator
from datetime import datetime
from typing import Annotated, Any

import typer

from kvnode.cli.commands.kv import Key
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.keys.masking import MASK, Masking, ShowSensitive, shown_document
from kvnode.cli.neighbors import Force, check_neighbors
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_line,
    emit_lines,
    emit_table,
    fail,
    finish,
    preview_value,
    print_message,
)
from kvnode.cli.watching.key_watcher import exit_on_sigterm
from kvnode.client import Change, KvnodeClient, KVPair, Purged, Revision
from kvnode.client.concurrency import runtime
from kvnode.common.net.backoff import Backoff
from kvnode.common.sensitive import Marks
from kvnode.errors import BadRequest, KvnodeError, NotNow

_INCOMPLETE = 3
_REPORTS_MAX = 20
"""Distinct errors that ``changes`` prints during one outage."""


def history(
    cluster: ClusterAccess,
    key: Key,
    limit: Annotated[
        int, typer.Option("--limit", "-n", min=1, max=1000, help="Maximum number of revisions.")
    ] = 20,
    show_sensitive: ShowSensitive = False,
    output: OutputOption = Output.text,
) -> None:
    """Print the revisions of a key, newest first. Exits with 1 if there are none.

    The author is the accessor ID of the ACL token that made the change. If a person signed in to get that
    token, the last column has the person's name.

    Examples: kvnode kv history app/db · kvnode kv history -n 1000 -o json app/db
    """
    found = cluster.call(lambda kv: kv.history(key, limit=limit))
    marks = cluster.call(Masking(show_sensitive=show_sensitive).read)
    is_masked = any(each.pair and marks.covers(each.pair.key) for each in found.revisions)
    if output is Output.json:
        emit_json([
            {
                "index": revision.index,
                "by": revision.by,
                "entry": shown_document(revision.pair, is_masked=is_masked),
                "time": _time(revision.time),
                "author": revision.author or None,
                "author_name": revision.author_name or None,
                "purged": revision.purged,
            }
            for revision in found.revisions
        ])  # fmt: skip
    elif found.revisions:
        headers = ("index", "by", "flags", "session", "value", "time", "author")
        if any(revision.author_name for revision in found.revisions):
            rows = [(*_row(each, is_masked), each.author_name or "-") for each in found.revisions]
            emit_table((*headers, "name"), rows)
        else:
            emit_table(headers, (_row(each, is_masked) for each in found.revisions))
        if not found.complete:
            print_message(f"older revisions exist; --limit is {limit}")
    if not found.revisions:
        fail(f"no history for {key}; the history starts at index {found.oldest_index}")


def _row(revision: Revision, is_masked: bool) -> tuple[object, ...]:
    flags, session, value = _columns(revision.pair, is_masked)
    shown = "(purged)" if revision.purged else value
    time, author = _time(revision.time) or "-", revision.author or "-"
    return revision.index, revision.by or "?", flags, session, shown, time, author


def _time(time: datetime | None) -> str | None:
    return None if time is None else time.strftime("%Y-%m-%dT%H:%M:%SZ")


def purge(
    cluster: ClusterAccess,
    key: Annotated[str, typer.Argument(help="The key, or with --recurse a prefix.")],
    recurse: Annotated[
        bool, typer.Option("--recurse", help="Purge all keys under the prefix.")
    ] = False,
    force: Force = False,
    output: OutputOption = Output.text,
) -> None:
    """Erase the earlier values of a key from the history, such as a leaked secret. This cannot be undone.

    The current value stays, so overwrite or delete the key first. The purge follows moves to the key's former
    and new names. Times and authors stay, and backups are not changed. Exits with 3 and names the keys that
    still contain an erased value, as a URL may. Otherwise exits with 1 if there was no earlier value.

    Examples: kvnode kv purge app/password · kvnode kv purge --recurse app/secrets/
    """
    if recurse:
        check_neighbors(cluster, key, stops=not force)
    purged = cluster.call(lambda kv: kv.purge_history(key, recurse=recurse))
    name = key or "all keys"
    hint = "" if recurse else ", and pass --recurse for a prefix"
    failure = f"no earlier value of {name} to purge; overwrite or delete a key first{hint}"
    done = f"purged {purged} earlier value{'' if purged == 1 else 's'} of {name}"
    if purged.moved:
        done += f", also under the moved names {', '.join(purged.moved)}"
    finish(
        output,
        "\n".join([f"{done}; current values stay", *_remaining(purged)]),
        failure if not purged and purged.is_complete else "",
        purged=int(purged),
        complete=purged.is_complete,
        moved=purged.moved,
        still_current=purged.still_current,
        still_in_history=purged.still_in_history,
        still_hidden=purged.still_hidden,
        truncated=purged.is_truncated,
        filtered=purged.is_filtered,
    )
    if not purged.is_complete:
        raise typer.Exit(_INCOMPLETE)


def _remaining(purged: Purged) -> Iterator[str]:
    """Describe where the erased values remain, and what to do about each."""
    for key in purged.still_current:
        yield (
            f"the current value of {key} equals or contains one of the erased values; "
            "only if that one is the secret, overwrite or delete the key, then purge it"
        )
    for key in purged.still_in_history:
        yield f"an earlier value of {key} equals or contains one of the erased values; purge it too"
    if purged.is_truncated:
        yield "further keys are not listed"
    if purged.still_hidden:
        yield (
            "a move left such a value in a key that this token may not read; "
            "purge again with a token that may write that key"
        )
    elif purged.is_filtered:
        yield "keys that this token may not read were not searched for copies"


def changes(
    cluster: ClusterAccess,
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
    show_sensitive: ShowSensitive = False,
    output: OutputOption = Output.text,
) -> None:
    """Stream the changes under a prefix, in order and exactly once, until Ctrl-C.

    After a disconnect it resumes at any of the given addresses, and reports the outage on stderr. With
    --output json it prints one document per line. Exits with 2 if --since is compacted.

    Examples: kvnode kv changes app/ · kvnode kv changes --initial -o json | jq .key
    """
    reported: set[str] = set()
    has_connected = False
    masking = Masking(show_sensitive=show_sensitive)

    def report(error: KvnodeError | None) -> None:
        """Print each distinct error once per outage, and the end of the outage."""
        nonlocal has_connected
        if isinstance(error, BadRequest) and not has_connected:
            raise error  # another server has responded, so the address is probably wrong
        if error is None:
            has_connected = True
            if reported:
                print_message("kvnode: the change feed is connected")
            reported.clear()
        elif str(error) not in reported and len(reported) < _REPORTS_MAX:
            reported.add(str(error))
            print_message(f"kvnode: {error}; retrying")

    async def read_marks(client: KvnodeClient, change: Change) -> Marks:
        """Wait for the marks, because a consumer cannot get a needlessly masked event again."""
        backoff = Backoff(0.2, 5.0)
        while True:
            try:
                marks = await masking.require(client, written_at=change.index)
            except NotNow as error:
                report(error)
                await runtime.sleep(backoff.next())
            except KvnodeError as error:
                if output is Output.text:
                    return await masking.read(client)
                raise BadRequest(
                    f"the sensitive marks cannot be read: {error}; pass --show-sensitive to do without them"
                ) from error
            else:
                report(None)
                return marks

    async def follow(client: KvnodeClient) -> None:
        number = 0
        feed = client.changes(prefix, since=since or None, initial=initial, on_status=report)
        async with feed:
            async for change in feed:
                marks = await read_marks(client, change)
                _show(change, output, is_masked=marks.covers(change.key))
                number += 1
                if number == count:
                    return

    exit_on_sigterm()
    cluster.call(follow)


def _show(change: Change, output: Output, *, is_masked: bool) -> None:
    if output is Output.json:
        emit_line(_change_document(change, is_masked))
        return
    flags, session, value = _columns(change.new, is_masked)
    sign = "-" if change.new is None else "+" if change.old is None else "~"
    holder = f" held by {session}" if session != "-" else ""
    marked = f" flags {flags}" if flags not in {"0", "-"} else ""
    shown = f" = {value}" if change.new is not None else ""
    where = change.event_id or change.index
    emit_lines([f"{where} {sign} {change.key} ({change.by}){shown}{marked}{holder}"])


def _change_document(change: Change, is_masked: bool) -> dict[str, Any]:
    return {
        "id": change.event_id,
        "index": change.index,
        "by": change.by,
        "key": change.key,
        "new": shown_document(change.new, is_masked=is_masked),
        "old": shown_document(change.old, is_masked=is_masked),
        "time": _time(change.time),
        "author": change.author or None,
        "author_name": change.author_name or None,
    }


def _columns(pair: KVPair | None, is_masked: bool) -> tuple[str, str, str]:
    if pair is None:
        return "-", "-", "(deleted)"
    return str(pair.flags), pair.session or "-", MASK if is_masked else preview_value(pair.value)
