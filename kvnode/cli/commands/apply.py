"""``kvnode kv apply``: applies a plan that ``kv import --out`` has saved."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated, Final, NoReturn

import typer

from kvnode.cli.authors import AuthorLabels, author_names
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.formatting import counted_keys
from kvnode.cli.hints import warn
from kvnode.cli.inputs import path, reason
from kvnode.cli.keys.drift import describe_drift, drift_document, with_authors
from kvnode.cli.keys.effects import DryRun, require_dry_run
from kvnode.cli.keys.masking import NO_VALUES, ShowValues
from kvnode.cli.keys.plans import (
    DIFFERENT,
    omissions,
    print_omissions,
    print_saved,
    undo_of_applied,
)
from kvnode.cli.keys.undo_hint import command_line, common_folder
from kvnode.cli.output import Output, OutputOption, emit_json, fail, finish, print_message
from kvnode.cli.streams import is_outcome_unknown, one_line
from kvnode.client import Applied, Drift, KvnodeClient, Revision
from kvnode.client.planning.drift import with_drift
from kvnode.client.planning.saved import SavedPlan
from kvnode.client.promoting import SavedPlanWriter, check_quotas
from kvnode.errors import DoubtfulChange, KvnodeError, StalePlan

_DESCRIBED_MAX: Final = 100
"""Each key's author takes a request."""


def apply(
    cluster: ClusterAccess,
    file: Annotated[str, typer.Argument(help="A plan from kvnode kv import --out.")],
    dry_run: DryRun = False,
    show_values: ShowValues = NO_VALUES,
    force: Annotated[
        bool,
        typer.Option("--force", help="Go on even if the history since the plan is incomplete."),
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Apply a saved plan in one atomic write, and print the command that undoes it.

    If the target has changed since the plan, the command writes nothing, names the keys with their
    authors and times, and exits with 4. Writes elsewhere, excluded keys and skipped locks do not count.
    If all changes are already in place, it exits with 0, so it can be repeated after a timeout.
    --dry-run makes the same checks, and prints the plan.

    Examples: kvnode kv apply shop.plan · kvnode kv apply --dry-run --show-values shop.plan
    """
    require_dry_run(dry_run=dry_run, show_values=show_values)
    try:
        saved = SavedPlan.read(path(file.removeprefix("@")))
    except OSError as error:
        fail(reason(error), code=2)
    try:
        if dry_run:
            plan = cluster.call(
                lambda kv: SavedPlanWriter(kv.requester, saved, force=force).check()
            )
            cluster.call(lambda kv: check_quotas(kv.requester, plan, saved.prefix))
            plan = cluster.call(lambda kv: with_drift(kv.requester, plan))
            plan = cluster.call(lambda kv: with_authors(kv, plan))
            print_saved(saved, plan, output, cluster.call(lambda kv: show_values.marks(kv, plan)))
        else:
            _write(cluster, saved, output, force=force)
    except StalePlan as error:
        _report_stale(cluster, saved, error, output)
    except DoubtfulChange as error:
        fail(f"{error}, or pass --force", code=DIFFERENT)


def _write(cluster: ClusterAccess, saved: SavedPlan, output: Output, *, force: bool) -> None:
    async def write(kv: KvnodeClient) -> tuple[Applied, list[str]]:
        writer = SavedPlanWriter(kv.requester, saved, force=force)
        return await writer.run(), writer.stale_keys()

    try:
        applied, stale = cluster.call(write)
    except KvnodeError as error:
        if is_outcome_unknown(error):
            print_message("to find out whether the plan was applied, repeat this command")
        raise
    print_omissions(applied)
    written = applied.created + applied.changed
    counts = f"wrote {counted_keys(written)}, removed {applied.deleted}"
    done = f"applied plan {saved.id}: {counts}; {applied.unchanged} unchanged"
    is_repeated = bool(saved.changes) and not applied.indexes
    if is_repeated:
        log = command_line("kv log", common_folder(saved.changes))
        done = f"nothing changed: plan {saved.id} is already applied; to find the write, run: {log}"
    if stale:
        warn(f"{counted_keys(len(stale))} changed apart from the plan, such as {stale[0]!r}")
    finish(
        output,
        done,
        plan=saved.id,
        already_applied=is_repeated,
        written=written,
        removed=applied.deleted,
        same=applied.unchanged,
        **omissions(applied),
        undo=undo_of_applied(cluster, applied, saved.prefix),
    )


async def _last_changes(
    kv: KvnodeClient, keys: Sequence[str]
) -> tuple[dict[str, Revision], AuthorLabels]:
    """Return the newest revision of each key that the history has, and the labels of the authors."""
    revisions: dict[str, Revision] = {}
    names: dict[str, str] = {}
    with suppress(KvnodeError):  # the exit code must report the stale plan in any case
        for key in keys:
            if newest := (await kv.history(key, limit=1)).revisions:
                revisions[key] = newest[0]
        accessors = {each.author for each in revisions.values() if not each.author_name} - {""}
        names = await author_names(kv, accessors, explains=True)
    return revisions, AuthorLabels(names)


def _report_stale(
    cluster: ClusterAccess, saved: SavedPlan, error: StalePlan, output: Output
) -> NoReturn:
    in_place = set(error.in_place)
    keys = sorted(error.keys, key=in_place.__contains__)
    revisions, labels = cluster.call(lambda kv: _last_changes(kv, keys[:_DESCRIBED_MAX]))
    rows = []
    for key in keys:
        last = revisions.get(key)
        existed = key in saved.equal or (key in saved.changes and saved.changes[key].modify_index)
        drift = Drift(
            key=key,
            change="deleted" if last and not last.pair else "changed" if existed else "added",
            author=labels.of(last.author, last.author_name) if last else "",
            time=last.time if last else None,
        )
        rows.append(
            drift_document(drift) | {"as_planned": key in in_place, "index": last and last.index}
        )
        if output is Output.text and len(rows) <= _DESCRIBED_MAX:
            line = f"{key} was {describe_drift(drift)}{', as planned' * (key in in_place)}"
            print_message(one_line(line))
    if output is Output.json:
        emit_json({"success": False, "plan": saved.id, "stale": rows})
    elif len(keys) > _DESCRIBED_MAX:
        print_message(f"{len(keys) - _DESCRIBED_MAX} more; --output json names all")
    fail(
        f"nothing was written: {counted_keys(len(keys))} changed since plan {saved.id}; to keep those "
        "changes, add them to the input or pass --exclude, and plan again",
        code=DIFFERENT,
    )
