"""``kvnode kv log|undo|rollback``: list recent writes, and take them back."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import asdict
from datetime import datetime
from typing import Annotated, Any

import typer

from kvnode.cli.connection import Cluster
from kvnode.cli.effects import DryRun
from kvnode.cli.moments import (
    FORMS,
    call_on_history,
    describe,
    describe_reach,
    local_time,
    moment,
    moment_option,
)
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit_json,
    emit_table,
    fail,
    finish,
    print_message,
)
from kvnode.cli.plans import Choice, ChoiceOption, print_changes, restore
from kvnode.client import Difference, KvnodeClient, KVPair, Plan, Write
from kvnode.client.differences import is_same, lock_reason
from kvnode.errors import BadRequest

Prefix = Annotated[str, typer.Argument(help="Key prefix. Default: all keys.")]


def log(
    cluster: Cluster,
    prefix: Prefix = "",
    since: Annotated[Any, moment_option("--since", "List only later writes")] = None,
    limit: Annotated[
        int, typer.Option("--limit", "-n", min=1, help="Maximum number of writes.")
    ] = 100,
    output: OutputOption = Output.text,
) -> None:
    """List the recent writes under a prefix, newest first, and show how far back the history reaches.

    The author is a person's name with the start of the token's accessor ID. For other tokens, it is the
    description, or the accessor ID if you may not read that. To see the values of a write, run
    kvnode kv undo --dry-run with its index.

    Examples: kvnode kv log · kvnode kv log shop/ --since 1h · kvnode kv log shop/ --since 14:30 -n 1000
    """
    found = cluster.call(lambda kv: kv.log(prefix, since=since, limit=limit))
    authors = {write.author for write in found.writes if not write.author_name} - {""}
    names = cluster.call(lambda kv: _author_names(kv, authors)) if authors else {}
    if output is Output.json:
        writes = [
            asdict(write)
            | {
                "time": _utc(write.time),
                "author_name": write.author_name or names.get(write.author),
            }
            for write in found.writes
        ]
        times = {"oldest": _utc(found.oldest), "all_since": _utc(found.all_since)}
        emit_json(asdict(found) | times | {"writes": writes})
        return
    if found.writes:
        rows = (_row(write, names.get(write.author) or write.author) for write in found.writes)
        emit_table(("index", "time", "author", "by", "effect", "keys"), rows)
    else:
        print_message("no writes found")
    if found.has_more:
        print_message(f"older writes may exist; --limit is {limit}")
    if found.is_filtered:
        print_message("ACLs may hide keys from this token")
    print_message(describe_reach(found))


def _utc(time: datetime | None) -> str | None:
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z") if time else None


async def _author_names(kv: KvnodeClient, accessors: Iterable[str]) -> dict[str, str]:
    """Return the descriptions of the tokens that exist and that the caller may read."""
    tokens = []
    with suppress(BadRequest):
        tokens.append(await kv.acl_self())
    for accessor in set(accessors) - {token.get("AccessorID") for token in tokens}:
        with suppress(BadRequest):
            tokens.append(await kv.acl_get("token", accessor) or {})
    return {
        token["AccessorID"]: token["Description"] for token in tokens if token.get("Description")
    }


def _row(write: Write, author: str) -> tuple[object, ...]:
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
    return (
        write.index,
        local_time(write.time),
        f"{write.author_name} ({write.author[:8]})" if write.author_name else author or "-",
        ",".join(write.by) or "?",
        effect,
        keys,
    )


def undo(
    cluster: Cluster,
    writes: Annotated[
        str,
        typer.Argument(
            help="Index of a write (see kvnode kv log), a range such as 4711..4720, or several of "
            "these with commas."
        ),
    ],
    prefix: Prefix = "",
    on_conflict: ChoiceOption = Choice.fail,
    dry_run: DryRun = False,
    output: OutputOption = Output.text,
) -> None:
    """Revert writes, and keep later ones. Values, flags and TTLs are restored by a new write.

    A range includes the writes of all clients, so limit it with a prefix. If a key was changed again,
    the command writes nothing and exits with 1, unless you pass --on-conflict. Locks, keys that a session
    holds and purged values are skipped and named, and the exit code is then 3. Up to 5,000 keys are
    written atomically. Above that, run an interrupted command again to resume it.

    Examples: kvnode kv undo 4711 · kvnode kv undo --dry-run 4711..4720 shop/ ·
    kvnode kv undo 4711,4715 --on-conflict skip
    """
    spans = [_span(part) for part in writes.split(",")]
    plan = call_on_history(cluster, lambda kv: kv.plan_undo(spans, prefix))
    if not (plan.changes or plan.conflicts or plan.skipped or plan.unchanged):
        keys = "key that this token can read" if plan.gaps else "key"
        where = f" under {prefix}" if prefix else ""
        fail(
            f"nothing to undo: the history shows no {keys}{where} as changed at {writes}; see kvnode kv log"
        )
    restore(cluster, plan, prefix, on_conflict, output, dry_run=dry_run)


def _span(text: str) -> range:
    found = re.fullmatch(r"([0-9]{1,18})(?:(?:\.\.|-)([0-9]{1,18}))?", text.strip())
    if found is None:
        fail(f"{text!r} is not an index or a range such as 4711..4720; see kvnode kv log", code=2)
    first, last = sorted((int(found[1]), int(found[2] or found[1])))
    return range(first, last + 1)


def rollback(
    cluster: Cluster,
    key: Annotated[str, typer.Argument(help="The key, or with --recurse a prefix.")],
    when: Annotated[Any, typer.Argument(parser=moment, help=f"The state to restore: {FORMS}.")],
    recurse: Annotated[
        bool, typer.Option("--recurse", help="Roll back all keys with the prefix KEY.")
    ] = False,
    on_conflict: ChoiceOption = Choice.fail,
    dry_run: DryRun = False,
    output: OutputOption = Output.text,
) -> None:
    """Restore the value, flags and TTL that a key had earlier, or delete the key if it did not exist then.

    With --recurse, the prefix becomes what it was, and all later changes are discarded; kvnode kv undo
    keeps them. It skips the same keys as that command, and is atomic up to the same size. Exits with 1,
    and writes nothing, if a key is changed concurrently.

    Examples: kvnode kv rollback app/db 4711 · kvnode kv rollback --recurse --dry-run shop/ 1h ·
    kvnode kv rollback --recurse shop/ '2026-03-09 14:30'
    """
    if recurse:
        if isinstance(when, datetime):  # a duration would mean another time when it is resumed
            print_message(f"the state to restore is that of {describe(when)}")
        plan = call_on_history(cluster, lambda kv: kv.plan_roll_back(key, when))
        restore(cluster, plan, key, on_conflict, output, dry_run=dry_run)
        return
    if on_conflict is not Choice.fail:
        fail("--on-conflict requires --recurse", code=2)
    then = call_on_history(cluster, lambda kv: kv.get_as_of(key, when, ttl=True))
    now = cluster.call(lambda kv: kv.get(key, ttl=True))
    is_unchanged = is_same(now, then)
    if key.endswith("/") or (then is None and now is None):
        _check_for_folder(cluster, key, when, then or now)
    if not is_unchanged and (reason := lock_reason(Difference(key, now, then))):
        print_message(f"kvnode: warning: {key}: {reason}")
    if dry_run:
        print_changes(
            Plan(unchanged=1) if is_unchanged else Plan(changes=(Difference(key, now, then),)),
            output,
        )
    elif is_unchanged:
        state = "is as it was" if now else "does not exist, and did not"
        finish(output, f"nothing changed: {key} {state} at {describe(when)}", changed=False)
    else:
        done = cluster.call(lambda kv: kv.roll_back(key, when))
        effect = "restored it" if then else "deleted it, because it did not exist then"
        failure = "" if done else f"{key} was changed concurrently"
        finish(output, f"rolled back {key} to {describe(when)}: {effect}", failure, changed=done)


def _check_for_folder(
    cluster: Cluster, key: str, when: int | datetime, pair: KVPair | None
) -> None:
    """Exit with 1 if the name is a folder and not a key. Warn if it is both."""
    folder = key.removesuffix("/") + "/"
    hint = f"pass --recurse {shlex.quote(folder)} to roll back the keys under it"
    if pair is not None:
        print_message(f"kvnode: warning: this rolls back only the key {key} itself; {hint}")
    elif key == folder or cluster.call(lambda kv: _has_changed(kv, folder, when)):
        fail(f"nothing changed: {key} is not a key now, nor was it at {describe(when)}; {hint}")


async def _has_changed(kv: KvnodeClient, prefix: str, since: int | datetime) -> bool:
    try:
        return bool((await kv.log(prefix, since=since, limit=1)).writes)
    except BadRequest:  # an older version, or a token for only the key
        return False
