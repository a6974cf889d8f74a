"""Prints the differences between two sources, and applies them with reports of progress and effect."""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from enum import StrEnum
from typing import Annotated, Any, Final

import typer

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.formatting import NOTHING_CHANGED, counted_keys
from kvnode.cli.hints import hint, hint_fields, hint_undo, warn
from kvnode.cli.keys.drift import DRIFT_UNKNOWN, describe_drift, drift_document
from kvnode.cli.keys.effects import undoable_writes
from kvnode.cli.keys.line_diff import unified_lines
from kvnode.cli.keys.masking import CONTAINS_SECRET, ShowValues, keys_with_secrets, shown_document
from kvnode.cli.keys.undo_hint import print_undo_hint, undo_command, undo_of
from kvnode.cli.output import Output, emit_json, emit_lines, fail, print_message
from kvnode.cli.progress import progress
from kvnode.cli.streams import one_line
from kvnode.client import Applied, KVPair, Plan
from kvnode.client.differences import CHANGED_AGAIN, EXPIRED, OnConflict
from kvnode.client.planning.prefixes import describe_neighbor
from kvnode.client.planning.saved import SavedPlan
from kvnode.common.sensitive import NO_MARKS, Marks
from kvnode.errors import Conflict

INCOMPLETE: Final = 3
"""The exit code if keys were skipped, as for a restore."""
HIDDEN_KEYS_STAY: Final = "ACLs may hide keys from the token, and --prune does not delete those"
DIFFERENT: Final = 4
"""The exit code if the target differs from what a plan or the input expects."""
_NAMES_MAX: Final = 20


class Choice(StrEnum):
    """The values of ``--on-conflict``."""

    fail = "fail"
    skip = "skip"
    overwrite = "overwrite"

    @property
    def on_conflict(self) -> OnConflict:
        """The value for the client."""
        return self.value


ChoiceOption = Annotated[
    Choice, typer.Option("--on-conflict", help="What to do with keys that were changed again.")
]


def diff_lines(
    before: KVPair | None, after: KVPair | None, names: list[str], *, is_masked: bool, why: str = ""
) -> Iterator[str]:
    """Yield a unified diff. Control characters are escaped, so that a value cannot drive the terminal."""
    names = [_escaped(name) for name in names]
    old, new = (pair.value if pair else b"" for pair in (before, after))
    if before and after and before.flags != after.flags:
        yield f"flags: {before.flags} -> {after.flags}\n"
    if is_masked and (old != new or before is None or after is None):
        yield f"(sensitive value{' changed' if before and after else ''}{why})\n"
        return
    if old == new:
        if before is None or after is None:
            yield f"--- {names[0]}\n+++ {names[1]}\n"
        return
    try:
        texts = [re.findall(r"[^\n]*\n|[^\n]+", value.decode()) for value in (old, new)]
    except UnicodeDecodeError:
        yield f"Binary values {names[0]} and {names[1]} differ\n"
        return
    # A missing final newline is usual in values, so it is reported only if it is a difference.
    marks_end = bool(old and new) and old.endswith(b"\n") != new.endswith(b"\n")
    for line in unified_lines(texts[0], texts[1], names):
        yield _escaped(line.removesuffix("\n")) + "\n"
        if marks_end and not line.endswith("\n"):
            yield "\\ No newline at end of value\n"


def _escaped(line: str) -> str:
    return "".join(c if c.isprintable() or c == "\t" else repr(c)[1:-1] for c in line)


def _details(old: KVPair | None, new: KVPair | None, *, is_masked: bool, why: str) -> Iterator[str]:
    """Yield the lines that show how the flags, the TTL and the value of a key differ."""
    for name in ("flags", "ttl"):
        before, after = (getattr(pair, name, None) or "none" for pair in (old, new))
        if before != after and new is not None:
            yield f"{name}: {before} -> {after}\n"
    lines = list(diff_lines(old, new, ["old", "new"], is_masked=is_masked, why=why))
    lines = lines[bool(old and new and old.flags != new.flags) :]
    lines = ["(empty)\n"] if lines == ["--- old\n+++ new\n"] else lines
    lines = lines[2:] if lines[:1] == ["--- old\n"] else lines
    is_short = sum(line.startswith("@@") for line in lines) == 1
    yield from lines[is_short:]


def _signs(plan: Plan) -> dict[str, str]:
    signs = {each.key: "-" if not each.new else "~" if each.old else "+" for each in plan.changes}
    return signs | {each.key: "!" for each in plan.conflicts}


def _change_lines(plan: Plan, marks: Marks | None) -> Iterator[str]:
    signs = _signs(plan)
    drift = {each.key: f"  # drift: {describe_drift(each)}" for each in plan.drift}
    with_secrets = keys_with_secrets(plan, marks or NO_MARKS)
    for key, old, new in sorted(plan.changes + plan.conflicts):
        yield f"{signs[key]} {key}{drift.get(key, '')}"
        if marks is not None:
            why = f"; {CONTAINS_SECRET}" * (key in with_secrets)
            details = _details(old, new, is_masked=marks.covers(key) or bool(why), why=why)
            yield from ("    " + line.removesuffix("\n") for line in details)


def print_changes(plan: Plan, output: Output, marks: Marks | None, /, **facts: object) -> None:
    """Print the keys that a plan adds (+), changes (~) and removes (-), and its conflicts (!).

    Values are masked by ``marks``, and omitted if that is None. ``facts`` are further fields for JSON.
    """
    if output is Output.text:
        with progress("comparing"):
            lines = list(_change_lines(plan, marks))
        emit_lines(lines)
        return
    signs, changes = _signs(plan), sorted(plan.changes + plan.conflicts)
    groups = {"add": "+", "change": "~", "remove": "-"} | (
        {"conflicts": "!"} if plan.conflicts else {}
    )
    result: dict[str, Any] = {
        name: [key for key in signs if signs[key] == sign] for name, sign in groups.items()
    }
    result["same"] = plan.unchanged
    if marks is not None:
        masked = keys_with_secrets(plan, marks) | set(filter(marks.covers, signs))
        result["values"] = {
            key: {
                "old": shown_document(old, is_masked=key in masked),
                "new": shown_document(new, is_masked=key in masked),
            }
            for key, old, new in changes
        }
    hazards = {
        "expired": plan.expired,
        "neighbors": plan.neighbors,
        "split_moves": plan.split_moves,
        "doubts": plan.doubts,
        "marks": sorted(plan.marks.names - {""}),
        "drift": list(map(drift_document, plan.drift)),
    }
    result |= omissions(plan) | {name: items for name, items in hazards.items() if items}
    emit_json(result | facts | hint_fields())


def print_dry_run(plan: Plan, output: Output, marks: Marks | None) -> None:
    """Print the changes of a plan, and on stderr their numbers."""
    facts = {"drift_known": plan.is_drift_known} if plan.basis else {}
    print_changes(plan, output, marks, **facts)
    print_omissions(plan, "would skip")
    if output is Output.text:
        if plan.basis and not plan.is_drift_known:
            print_message(DRIFT_UNKNOWN)
        print_message(_summary(plan))


def _summary(plan: Plan) -> str:
    added = sum(change.old is None for change in plan.changes)
    removed = sum(change.new is None for change in plan.changes)
    return (
        f"would add {counted_keys(added)}, change {len(plan.changes) - added - removed}, "
        f"remove {removed}; {plan.unchanged} unchanged"
    ) + f"; reverts {counted_keys(len(plan.drift))} changed outside the last apply" * bool(
        plan.drift
    )


def print_saved(saved: SavedPlan, plan: Plan, output: Output, marks: Marks | None) -> None:
    """Print a saved plan for its reviewer. Everything is on stdout, which a CI job posts."""
    if output is Output.json:
        names = ("cluster", "prefix", "prune", "excluded", "unmatched")
        scope = {name: getattr(saved, name) for name in names}
        print_changes(plan, output, marks, plan=saved.id, drift_known=plan.is_drift_known, **scope)
        return
    target = f"{saved.prefix or 'all keys'} in the cluster {saved.cluster}"
    title = f"# plan {saved.id} for {target}{', with pruning' * saved.prune}"
    notes = [
        f"excluded {name}{', which matches no key' * (name in saved.unmatched)}"
        for name in saved.excluded
    ]
    notes += [f"warning: {name} has no keys" for name in saved.empty_inputs]
    notes += [f"marks {name} as sensitive" for name in saved.marks if name]
    notes += [HIDDEN_KEYS_STAY] * saved.is_filtered + [DRIFT_UNKNOWN] * (not plan.is_drift_known)
    notes += [f"would skip {key}: {why}" for key, why in sorted(plan.skipped.items())]
    notes += [f"incomplete under {key or 'the root'}: {why}" for key, why in plan.gaps.items()]
    footer = [f"# {note}" for note in [*notes, _summary(plan)]]
    # The text is saved and shown later, so control characters are escaped in a pipe too.
    emit_lines(map(_escaped, [title, *_change_lines(plan, marks), *footer]))


def omissions(outcome: Plan | Applied) -> dict[str, Any]:
    """Return the JSON fields for what was left out, if anything."""
    return {name: found for name in ("skipped", "gaps") if (found := getattr(outcome, name))}


def print_omissions(outcome: Plan | Applied, verb: str = "skipped") -> None:
    """Name on stderr the keys and prefixes that were left out."""
    lines = [f"{verb} {key}: {reason}" for key, reason in sorted(outcome.skipped.items())]
    _print_some(lines, f"{verb} {{}} more; --output json names all")
    incomplete = [
        f"incomplete under {key or 'the root'}: {why}"
        for key, why in outcome.incomplete_prefixes.items()
    ]
    _print_some(incomplete, "incomplete under {} more prefixes; --output json names all")
    if isinstance(outcome, Applied) and outcome.warning:
        warn(outcome.warning)


def _print_some(lines: list[str], more: str, show: Callable[[str], None] = print_message) -> None:
    for line in lines[:_NAMES_MAX]:
        show(one_line(line))
    if len(lines) > _NAMES_MAX:
        show(more.format(len(lines) - _NAMES_MAX))


class _Progress:
    """Reports on a plan that takes several writes: with a bar on a terminal, and otherwise in lines."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack
        self._advance: Callable[[int], None] | None = None
        self._left = 0
        self.applied: Applied | None = None

    def __call__(self, applied: Applied, left: int) -> None:
        if self._advance is None:
            self._left = left
            print_message(f"{counted_keys(left)} do not fit one write, so this is not atomic")
            self._advance = self._stack.enter_context(progress("writing", left, logs_keys=True))
        self._advance(self._left - left)
        self.applied, self._left = applied, left


def apply_plan(cluster: ClusterAccess, plan: Plan, prefix: str, choice: Choice) -> Applied:
    """Apply a checked plan, or exit with 1 at a conflict. After a partial failure, report how to go on."""
    on_conflict = choice.on_conflict
    stack = ExitStack()
    report = _Progress(stack)
    try:
        with stack:
            return cluster.call(
                lambda kv: kv.apply(plan, on_conflict=on_conflict, progress=report, force=True)
            )
    except BaseException as error:
        so_far = report.applied
        is_partial = so_far is not None and _written(so_far) > 0
        if so_far is not None and is_partial:
            print_message(f"stopped early: {_effect(so_far, 'wrote')}; the same command resumes")
            indexes = so_far.indexes
            kept = cluster.call(lambda kv: undoable_writes(kv, indexes, prefix, has_failed=True))
            print_undo_hint(kept, prefix)
        if not isinstance(error, Conflict):
            raise
        _print_some(
            [f"conflict: {key} was changed again" for key in error.keys], "{} more conflicts"
        )
        fail(
            f"nothing {'more ' * is_partial}was written; pass --on-conflict skip to keep the later "
            "changes, or --on-conflict overwrite to discard them"
        )


def _written(applied: Applied) -> int:
    return applied.created + applied.changed + applied.deleted


def _effect(applied: Applied, verb: str) -> str:
    stored = counted_keys(applied.created + applied.changed)
    done = f"{verb} {stored}, deleted {applied.deleted}" if _written(applied) else NOTHING_CHANGED
    counts = ((applied.unchanged, "unchanged"), (len(applied.skipped), "skipped"))
    return "; ".join([done, *(f"{count} {name}" for count, name in counts if count)])


def check_plan(plan: Plan, *, force: bool, dry_run: bool) -> None:
    """Warn of a plan's harmless surprises, and pass its doubts to ``require_force``."""
    for name in plan.unmatched:
        warn(f"--exclude {name} matches no key")
    require_force(list(plan.doubts), dry_run=dry_run, force=force)


def _warn_of_scope(plan: Plan) -> None:
    """Warn if an undo or a rollback has a partial name as its prefix, or leaves two copies of a key."""
    written = {change.key for change in plan.changes + plan.conflicts}
    if not plan.neighbors and (message := describe_neighbor(plan.prefix, sorted(written))):
        warn(message)
    split = plan.split_moves
    duplicated = [
        f"write {move.index} is a move, and this reverts only one half of it, so its target stays "
        f"too; to see all of it, run: {undo_command(str(move.index), '')} --dry-run"
        for move in plan.moves
        if move.index in split and written.isdisjoint(move.created | move.overwritten)
    ]
    _print_some(duplicated, "{} more moves", warn)


def require_force(problems: list[str], *, dry_run: bool, force: bool = False) -> None:
    """Print the problems of a plan, if any, and exit with 1. A dry run and a forced one only warn."""
    if force:
        _print_some(problems, "{} more problems", warn)
        return
    _print_some(problems, "{} more problems", hint if dry_run else print_message)
    if problems and dry_run:
        warn("applying this plan requires --force")
    elif problems:
        fail("nothing was written; pass --force to go on anyway")


def print_reverted(plan: Plan) -> None:
    """Name the drift that an applied plan has reverted."""
    lines = [f"reverted {each.key}, which was {describe_drift(each)}" for each in plan.drift]
    _print_some(lines, "reverted {} more changes outside the last apply", hint)


def _print_revived(keys: Sequence[str], verb: str) -> None:
    lines = [f"{verb} {key}: {EXPIRED}" for key in keys]
    _print_some(lines, f"{verb} {{}} more; --output json names all", hint)
    if keys:
        hint("--skip-expired leaves such keys deleted")


def restore(
    cluster: ClusterAccess,
    plan: Plan,
    prefix: str,
    choice: Choice,
    output: Output,
    *,
    dry_run: bool,
    values: ShowValues,
) -> None:
    """Apply or print the plan of an undo or a rollback. Exit with 3 if anything was left out."""
    _warn_of_scope(plan)
    if dry_run:
        print_changes(plan, output, cluster.call(lambda kv: values.marks(kv, plan)))
        print_omissions(plan, "would skip")
        _print_revived(plan.expired, "would revive")
        deleted = sum(change.new is None for change in plan.changes)
        stored = counted_keys(len(plan.changes) - deleted)
        hint(f"would restore {stored}, delete {deleted}; {plan.unchanged} unchanged")
        if plan.conflicts:
            changed = counted_keys(len(plan.conflicts))
            fail(f"changed again, and marked with !: {changed}; choose with --on-conflict")
        return
    applied = apply_plan(cluster, plan, prefix, choice)
    print_omissions(applied)
    revived = [key for key in plan.expired if key not in applied.skipped]
    _print_revived(revived, "revived")
    undo = undo_of_applied(cluster, applied, prefix)
    if output is Output.json:
        facts = {
            name: getattr(applied, name) for name in ("created", "changed", "deleted", "unchanged")
        }
        if revived:
            facts["expired"] = revived
        facts |= {"indexes": applied.indexes, **omissions(applied), **hint_fields(undo)}
        emit_json({"success": True, **facts})
    else:
        print_message(_effect(applied, "restored"))
        hint_undo(undo)
    exit_if_incomplete(applied)


def undo_of_applied(cluster: ClusterAccess, applied: Applied, prefix: str) -> str:
    """Return the command that reverts an applied plan, or an empty string if the history lacks a part."""
    return undo_of(cluster.call(lambda kv: undoable_writes(kv, applied.indexes, prefix)), prefix)


def exit_if_incomplete(applied: Applied) -> None:
    """Exit with 3 if anything was left out, except for the keys that the user has chosen to skip."""
    if applied.incomplete_prefixes or any(
        reason not in (CHANGED_AGAIN, EXPIRED) for reason in applied.skipped.values()
    ):
        raise typer.Exit(INCOMPLETE)
