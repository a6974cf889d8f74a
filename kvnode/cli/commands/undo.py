"""``kvnode kv undo|rollback``: revert writes, or restore an earlier state."""

import re
import shlex
from dataclasses import replace
from datetime import datetime
from typing import Annotated, Any

import typer

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.hints import hint, warn
from kvnode.cli.keys.deletion import confirm_deletion, undo_warning
from kvnode.cli.keys.effects import DryRun, require_dry_run
from kvnode.cli.keys.masking import ShowSensitive, ShowValues
from kvnode.cli.keys.moments import (
    FORMS,
    call_on_history,
    describe,
    describe_index,
    moment,
)
from kvnode.cli.keys.plans import Choice, ChoiceOption, check_plan, print_changes, restore
from kvnode.cli.keys.undo_hint import common_folder, undo_command
from kvnode.cli.output import (
    Output,
    OutputOption,
    fail,
    finish,
)
from kvnode.cli.streams import is_interactive
from kvnode.client import Difference, KvnodeClient, KVPair, Plan
from kvnode.client.differences import is_same, lock_reason
from kvnode.client.planning.former_names import restored_marks
from kvnode.client.planning.sources import HIDDEN, sees_all
from kvnode.errors import BadRequest

Prefix = Annotated[str, typer.Argument(help="Key prefix. Default: all keys.")]
Force = Annotated[
    bool,
    typer.Option(
        "--force",
        help="Go on despite doubts, such as an erased value, half a move, or app selecting app-prod/.",
    ),
]
SkipExpired = Annotated[
    bool, typer.Option("--skip-expired", help="Do not revive keys whose TTL has expired.")
]


def undo(
    cluster: ClusterAccess,
    writes: Annotated[
        str,
        typer.Argument(
            help="Index of a write (see kvnode kv log), a range such as 4711..4720, or several of "
            "these with commas."
        ),
    ],
    prefix: Prefix = "",
    on_conflict: ChoiceOption = Choice.fail,
    skip_expired: SkipExpired = False,
    force: Force = False,
    dry_run: DryRun = False,
    show_sensitive: ShowSensitive = False,
    output: OutputOption = Output.text,
) -> None:
    """Revert writes, and keep later ones. Values, flags and TTLs are restored by a new write.

    A range includes the writes of all clients, so limit it with a prefix. If a key was changed again,
    the command writes nothing and exits with 1, unless you pass --on-conflict. Locks and keys that a session
    holds are skipped and named, and the exit code is then 3. So are erased values, but replacing or deleting
    other keys then requires --force. Up to 5,000 keys are
    written atomically. Above that, run an interrupted command again to resume it.

    Examples: kvnode kv undo 4711 · kvnode kv undo --dry-run 4711..4720 shop/ ·
    kvnode kv undo 4711,4715 --on-conflict skip
    """
    values = _shown_values(dry_run=dry_run, show_sensitive=show_sensitive)
    spans = [_span(part) for part in writes.split(",")]
    plan = call_on_history(cluster, prefix, lambda kv: kv.plan_undo(spans, prefix))
    if not (plan.changes or plan.conflicts or plan.skipped or plan.unchanged):
        keys = "key that this token can read" if plan.incomplete_prefixes else "key"
        where = f" under {prefix}" if prefix else ""
        fail(
            f"nothing to undo: the history shows no {keys}{where} as changed at {writes}; see kvnode kv log"
        )
    plan = _with_choices(plan, on_conflict, skip_expired=skip_expired)
    check_plan(plan, force=force, dry_run=dry_run)
    if plan.incomplete_prefixes.get(prefix) == HIDDEN:
        _suggest_prefix(cluster, plan, writes, prefix)
    restore(cluster, plan, prefix, on_conflict, output, dry_run=dry_run, values=values)


def _shown_values(*, dry_run: bool, show_sensitive: bool) -> ShowValues:
    """Return the values that a preview shows, or exit with 2 if the user expects one in vain."""
    require_dry_run(dry_run=dry_run, show_values=ShowValues(sensitive=show_sensitive))
    return ShowValues(plain=True, sensitive=show_sensitive)


def _with_choices(plan: Plan, choice: Choice, *, skip_expired: bool) -> Plan:
    """Return the plan that is checked, and then printed or applied."""
    plan = plan.without_expired() if skip_expired else plan
    return plan if choice is Choice.fail else plan.resolved(choice.on_conflict)


def _suggest_prefix(cluster: ClusterAccess, plan: Plan, writes: str, prefix: str) -> None:
    """Name a folder for which the token gets a complete result."""
    folder = common_folder(change.key for change in plan.changes + plan.conflicts)
    if len(folder) <= len(prefix) or not cluster.call(lambda kv: sees_all(kv.requester, folder)):
        folder = "PREFIX"
    hint(
        "this token cannot tell whether other keys were changed too; for a complete result, name a prefix "
        f"that it can read entirely: {undo_command(writes, folder)}"
    )


def _span(text: str) -> range:
    found = re.fullmatch(r"([0-9]{1,18})(?:(?:\.\.|-)([0-9]{1,18}))?", text.strip())
    if found is None:
        fail(f"{text!r} is not an index or a range such as 4711..4720; see kvnode kv log", code=2)
    first, last = sorted((int(found[1]), int(found[2] or found[1])))
    return range(first, last + 1)


def rollback(
    cluster: ClusterAccess,
    key: Annotated[str, typer.Argument(help="The key, or with --recurse a prefix.")],
    when: Annotated[Any, typer.Argument(parser=moment, help=f"The state to restore: {FORMS}.")],
    recurse: Annotated[
        bool, typer.Option("--recurse", help="Roll back all keys with the prefix KEY.")
    ] = False,
    on_conflict: ChoiceOption = Choice.fail,
    exclude: Annotated[
        list[str] | None,
        typer.Option(
            "--exclude",
            metavar="NAME",
            help="Subfolder, key or pattern to leave alone, such as jobs/ or '*.lock'. Repeatable.",
        ),
    ] = None,
    skip_expired: SkipExpired = False,
    force: Force = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    dry_run: DryRun = False,
    show_sensitive: ShowSensitive = False,
    output: OutputOption = Output.text,
) -> None:
    """Restore the value, flags and TTL that a key had earlier, or delete the key if it did not exist then.

    With --recurse, the prefix becomes what it was, and all later changes are discarded; kvnode kv undo
    keeps them. It skips the same keys as that command, and is atomic up to the same size. Exits with 1,
    and writes nothing, if a key is changed concurrently. A rollback that would empty the prefix asks for
    confirmation when it is typed at a shell, as kvnode kv delete --recurse does.

    Examples: kvnode kv rollback app/db 4711 · kvnode kv rollback --recurse --dry-run shop/ 1h ·
    kvnode kv rollback --recurse --exclude jobs/ shop/ '2026-03-09 14:30'
    """
    values = _shown_values(dry_run=dry_run, show_sensitive=show_sensitive)
    if recurse:
        plan = call_on_history(
            cluster, key, lambda kv: kv.plan_roll_back(key, when, exclude=exclude or ())
        )
        plan = _with_choices(plan, on_conflict, skip_expired=skip_expired)
        _print_time_of(cluster, when, key)
        check_plan(plan, force=force, dry_run=dry_run)
        _confirm_if_emptied(cluster, plan, key, may_ask=not (yes or dry_run))
        restore(cluster, plan, key, on_conflict, output, dry_run=dry_run, values=values)
        return
    if on_conflict is not Choice.fail:
        fail("--on-conflict requires --recurse", code=2)
    if exclude or skip_expired:
        fail("--exclude and --skip-expired require --recurse", code=2)
    then = call_on_history(cluster, key, lambda kv: kv.get_as_of(key, when, ttl=True))
    now = cluster.call(lambda kv: kv.get(key, ttl=True))
    is_unchanged = is_same(now, then)
    if key.endswith("/") or (then is None and now is None):
        _check_for_folder(cluster, key, when, then or now)
    if not is_unchanged:
        _print_time_of(cluster, when, key)
    if not is_unchanged and (reason := lock_reason(Difference(key, now, then))):
        warn(f"{key}: {reason}")
    if dry_run:
        plan = Plan(unchanged=1) if is_unchanged else Plan(changes=(Difference(key, now, then),))
        if marks := cluster.call(lambda kv: restored_marks(kv.requester, [key], key)):
            plan = replace(plan, marks=marks)
        print_changes(plan, output, cluster.call(lambda kv: values.marks(kv, plan)))
    elif is_unchanged:
        state = "is as it was" if now else "does not exist, and did not"
        finish(
            output, f"nothing changed: {key} {state} at {describe(when)}", changed=False, deleted=0
        )
    else:
        done = cluster.call(lambda kv: kv.roll_back(key, when))
        effect = "restored it" if then else "deleted it, because it did not exist then"
        failure = "" if done else f"{key} was changed concurrently"
        finish(
            output,
            f"rolled back {key} to {describe(when)}: {effect}",
            failure,
            changed=done,
            deleted=int(done and then is None),
        )


def _print_time_of(cluster: ClusterAccess, when: int | datetime, prefix: str) -> None:
    if isinstance(when, int):
        hint(cluster.call(lambda kv: describe_index(kv, when, prefix)))


def _confirm_if_emptied(cluster: ClusterAccess, plan: Plan, prefix: str, *, may_ask: bool) -> None:
    if not plan.changes or plan.unchanged or any(change.new for change in plan.changes):
        return
    count = len(plan.changes)
    warn(f"this empties {prefix or 'the store'}, whose keys did not exist then")
    if may_ask and is_interactive():
        confirm_deletion(prefix, count, cluster.call(lambda kv: undo_warning(kv, prefix, count)))


def _check_for_folder(
    cluster: ClusterAccess, key: str, when: int | datetime, pair: KVPair | None
) -> None:
    """Exit with 1 if the name is a folder and not a key. Warn if it is both."""
    folder = key.removesuffix("/") + "/"
    advice = f"pass --recurse {shlex.quote(folder)} to roll back the keys under it"
    if pair is not None:
        warn(f"this rolls back only the key {key} itself; {advice}")
    elif key == folder or cluster.call(lambda kv: _has_changed(kv, folder, when)):
        fail(f"nothing changed: {key} is not a key now, nor was it at {describe(when)}; {advice}")


async def _has_changed(kv: KvnodeClient, prefix: str, since: int | datetime) -> bool:
    try:
        return bool((await kv.log(prefix, since=since, limit=1)).writes)
    except BadRequest:  # a proxy that blocks /log/, or a token for only the key
        return False
