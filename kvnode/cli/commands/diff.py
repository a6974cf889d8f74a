"""``kvnode kv diff``: compares two revisions of a key, or two sources of many keys."""

from dataclasses import replace
from typing import Annotated

import typer

from kvnode.cli.archives.age_keys import IdentityFiles, IdentityOption
from kvnode.cli.connection import ClusterAccess
from kvnode.cli.formatting import counted_keys
from kvnode.cli.keys.masking import Masking, ShowSensitive, shown_document
from kvnode.cli.keys.moments import call_on_history, moment
from kvnode.cli.keys.plans import diff_lines, print_changes, print_omissions
from kvnode.cli.keys.sources import Location, OtherCredentials, read_location, with_cluster_marks
from kvnode.cli.output import Output, OutputOption, emit, emit_json, fail, print_message
from kvnode.cli.progress import progress
from kvnode.cli.streams import report
from kvnode.client import compare
from kvnode.client.run_markers import is_run_marker
from kvnode.common.sensitive import EVERYTHING, NO_MARKS
from kvnode.errors import KvnodeError


def diff(
    cluster: ClusterAccess,
    key: Annotated[str, typer.Argument(help="The key, or with --recurse the first source.")],
    old: Annotated[
        str | None,
        typer.Argument(
            help="Index or time of the old value, by default before the latest change. With "
            "--recurse, the second source, by default the first one's prefix as it is now."
        ),
    ] = None,
    new: Annotated[
        str | None,
        typer.Argument(help="Index or time of the new value. Default: the current value."),
    ] = None,
    recurse: Annotated[
        bool, typer.Option("--recurse", help="Compare the names and values of two sources.")
    ] = False,
    show_sensitive: ShowSensitive = False,
    identity: IdentityOption = None,
    *,
    other: OtherCredentials,
    output: OutputOption = Output.text,
) -> None:
    """Print the difference between two revisions of a key, or between two sources of many keys.

    Without an index it shows the latest change, and exits with 1 if the history does not have one.

    A source is a folder (shop/), a folder at an index or a time (shop/@1h), a file or directory
    (@shop.yaml), a folder in an export or a snapshot archive (@backup.snap#shop/), or a folder in another
    kvnode or Consul cluster (https://HOST:PORT#shop/), which gets only its own credentials. With
    --recurse, the exit code is 0 if the sources are equal, 1 if they differ, and 2 if that is not known.

    Examples: kvnode kv diff app/db · kvnode kv diff app/db 4711 4800 · kvnode kv diff --recurse shop/@1h ·
    kvnode kv diff --recurse staging/ prod/ · kvnode kv diff --recurse @backup.snap#shop/ shop/
    """
    if not recurse:
        _diff_key(cluster, key, old, new, output, Masking(show_sensitive=show_sensitive))
        return
    first = Location.parse(key)
    second = Location("", first.prefix, None, first.prefix) if old is None else Location.parse(old)
    is_present = not first.origin and first.as_of is None
    if new is not None or (old is None and (is_present or not (first.prefix or first.as_of))):
        fail("--recurse compares two sources, such as staging/ prod/ or shop/@1h shop/", code=2)
    if first.is_cluster and second.is_cluster and first.origin != second.origin:
        fail("only one source can be in another cluster; select the other with --http-addr", code=2)
    keys = IdentityFiles(identity)
    try:
        sources = [read_location(cluster, location, other, keys) for location in (first, second)]
        if bool(first.origin) != bool(second.origin):  # two foreign sources need no cluster
            at, foreign = (0, first) if first.origin else (1, second)
            sources[at] = with_cluster_marks(cluster, sources[at], foreign.prefix)
    except KvnodeError as error:
        report(error)
        raise typer.Exit(2) from error
    except typer.Exit as error:  # 1 would mean that the sources differ
        raise typer.Exit(2) from error
    with progress("comparing"):
        before, after = (
            replace(each, pairs={n: p for n, p in each.pairs.items() if not is_run_marker(p)})
            for each in sources
        )
        plan = compare(replace(before, prefix=""), after)
    first_marks, second_marks = (source.marks or EVERYTHING for source in sources)
    print_changes(plan, output, NO_MARKS if show_sensitive else first_marks | second_marks)
    print_omissions(plan, "cannot compare")
    print_message(f"{counted_keys(len(plan.changes))} different, {plan.unchanged} equal")
    raise typer.Exit(1 if plan.changes else 2 if plan.skipped or plan.incomplete_prefixes else 0)


def _diff_key(
    cluster: ClusterAccess,
    key: str,
    old: str | None,
    new: str | None,
    output: Output,
    masking: Masking,
) -> None:
    first, last = moment(old), moment(new)
    if first is None:
        revisions = cluster.call(lambda kv: kv.history(key, limit=1)).revisions
        if not revisions or not revisions[0].by:
            hint = "; --recurse compares prefixes" if key.endswith("/") else ""
            fail(f"the history has no change of {key}{hint}")
        first, last = revisions[0].index - 1, revisions[0].index
    before = call_on_history(cluster, key, lambda kv: kv.get_as_of(key, first))
    after = cluster.call(lambda kv: kv.get(key) if last is None else kv.get_as_of(key, last))
    if before is None and after is None:
        fail(f"{key} did not exist at either index")
    names = [f"{p.key}@{p.modify_index}" if p else "/dev/null" for p in (before, after)]
    marks = cluster.call(masking.read)
    is_masked = any(pair and marks.covers(pair.key) for pair in (before, after))
    text = "".join(diff_lines(before, after, names, is_masked=is_masked))
    if output is Output.json:
        sides = [shown_document(pair, is_masked=is_masked) for pair in (before, after)]
        emit_json({"old": sides[0], "new": sides[1], "diff": text})
    elif text:
        emit(text.encode())
    else:
        print_message("the values are identical")
