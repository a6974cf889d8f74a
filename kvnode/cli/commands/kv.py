"""``kvnode kv``: read and write keys."""

import shlex
from collections.abc import Sequence
from typing import Annotated, Any

import typer

from kvnode.cli.arguments import CliCommand
from kvnode.cli.connection import ClusterAccess, Stale
from kvnode.cli.durations import duration_option
from kvnode.cli.fast_start.key_api import KeyApi
from kvnode.cli.formatting import (
    document,
    index_mismatch,
    no_such_key,
    put_outcome,
    report_deleted_key,
    report_deleted_prefix,
)
from kvnode.cli.inputs import argument_bytes
from kvnode.cli.keys.copying import Transfer
from kvnode.cli.keys.deletion import confirm_deletion, preview_deletion, undo_warning
from kvnode.cli.keys.effects import DryRun, require_dry_run
from kvnode.cli.keys.masking import NO_VALUES, ShowValues
from kvnode.cli.keys.moments import call_on_history, moment_option
from kvnode.cli.keys.plans import require_force
from kvnode.cli.keys.tree import draw
from kvnode.cli.neighbors import Force, check_neighbors
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit,
    emit_json,
    emit_lines,
    emit_table,
    exit_unless_zero,
    fail,
    finish,
    print_message,
)
from kvnode.cli.streams import is_interactive
from kvnode.client import KvnodeClient, KVPair, Page
from kvnode.client.client import Consistency

app = typer.Typer(
    help="Read, write and watch keys, and undo mistakes.\n\n"
    "For the past, log lists the writes under a prefix, with the indexes that undo takes, and history shows "
    "the values of one key. For the future, changes streams every change under a prefix, and watch "
    "follows the latest value of one key, so it may skip some.",
    no_args_is_help=True,
    epilog="Examples: kvnode kv put app/db postgres · kvnode kv get app/db · kvnode kv list app/",
)

Key = Annotated[str, typer.Argument(help="Key, such as app/db/password, without a leading slash.")]
Cas = Annotated[
    int | None,
    typer.Option(
        "--cas",
        min=0,
        help="Compare-and-set: only if the key has this modify index. 0: only if it does not exist.",
    ),
]


@app.command("get")
def get(
    cluster: ClusterAccess,
    key: Key = "",
    raw: Annotated[
        bool, typer.Option("--raw", help="Print only the value's bytes (the default).")
    ] = False,
    detailed: Annotated[
        bool, typer.Option("--detailed", help="Also print the key's metadata.")
    ] = False,
    recurse: Annotated[
        bool, typer.Option("--recurse", help="Print all keys with the prefix KEY as a tree.")
    ] = False,
    stale: Stale = False,
    as_of: Annotated[Any, moment_option("--as-of", "Read an earlier state")] = None,
    output: OutputOption = Output.text,
) -> None:
    """Print the value of a key, byte for byte. Exits with 1 if the key does not exist.

    Examples: kvnode kv get app/db · kvnode kv get --detailed app/db · kvnode kv get cert > cert.pem ·
    kvnode kv get --as-of 1h app/db · kvnode kv get --recurse app/
    """
    if recurse:
        if as_of is None:
            pairs: Sequence[KVPair] = cluster.call(
                lambda kv: kv.list(key, consistency=consistency(stale))
            )
        else:
            from kvnode.cli.keys.bulk import read_as_of

            pairs = call_on_history(cluster, key, lambda kv: read_as_of(kv, key, as_of))
        _print_tree(key, pairs, output)
        return
    if not key:
        fail("missing key; use --recurse to print all keys", code=2)
    ttl = detailed or output is Output.json
    if as_of is None:
        pair = KeyApi(lambda: cluster).get(key, stale=stale, ttl=ttl)
    else:
        pair = call_on_history(cluster, key, lambda kv: kv.get_as_of(key, as_of, ttl=ttl))
    if pair is None:
        fail(no_such_key(key))
    if output is Output.json and not raw:
        emit_json(document(pair))
    elif detailed:
        shown = document(pair) | {
            "value": pair.value.decode(errors="backslashreplace"),
            "session": pair.session or "-",
        }
        del shown["value_base64"]
        emit_table(("field", "value"), shown.items())
    else:
        emit(pair.value, raw=True)


def _print_tree(prefix: str, pairs: Sequence[KVPair], output: Output) -> None:
    if output is Output.json:
        emit_json([document(pair) for pair in pairs])
    elif pairs:
        emit_lines(draw(prefix, pairs))
    if not pairs:
        fail(f"no key begins with {prefix}")


class _Put(CliCommand):
    """The ``put`` command, whose value may look like an option."""

    any_text = True
    enough = frozenset({"--add", "--cas"})


@app.command("put", cls=_Put)
def put(
    cluster: ClusterAccess,
    key: Key,
    value: Annotated[
        str | None,
        typer.Argument(
            help="Value; - reads stdin and @FILE reads a file. Put -- before a value that looks "
            "like an option of this command."
        ),
    ] = None,
    flags: Annotated[
        int, typer.Option("--flags", min=0, help="Unsigned integer to store with the value.")
    ] = 0,
    cas: Cas = None,
    ttl: Annotated[
        float | None,
        duration_option("--ttl", help="Delete the key after this time, such as 30s or 1h30m."),
    ] = None,
    add: Annotated[
        int | None,
        typer.Option(
            "--add", help="Atomically add this to the stored number, and print the result."
        ),
    ] = None,
    output: OutputOption = Output.text,
) -> None:
    """Store a value. Exits with 1 if the compare-and-set fails.

    Examples: kvnode kv put app/db postgres · kvnode kv put cert @cert.pem · date | kvnode kv put now - ·
    kvnode kv put --cas 0 app/lock me · kvnode kv put --ttl 60 app/up yes · kvnode kv put --add 1 app/visits
    """
    if add is not None:
        if value or flags:
            fail("--add cannot be combined with a value or --flags", code=2)
        number = cluster.call(lambda kv: kv.add(key, add, cas=cas, ttl_s=ttl))
        _print_number(number, index_mismatch("changed", key), output)
        return
    if value is None and key and not key.endswith("/"):
        fail("missing value; pass - to read it from stdin, or '' for an empty one", code=2)
    written = KeyApi(lambda: cluster).put(
        key, argument_bytes(value or ""), ttl, flags=flags or None, cas=cas
    )
    finish(output, *put_outcome(key, written))


@app.command("delete")
def delete(
    cluster: ClusterAccess,
    key: Key,
    recurse: Annotated[
        bool, typer.Option("--recurse", help="Delete all keys with the prefix KEY.")
    ] = False,
    cas: Cas = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Print the keys without deleting them.")
    ] = False,
    show_values: ShowValues = NO_VALUES,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    force: Force = False,
    output: OutputOption = Output.text,
) -> None:
    """Delete a key, or all keys with a prefix. Deleting a missing key succeeds.

    It reports the keys that it found just before the deletion. --recurse asks for confirmation when it is
    typed at a shell without redirection, but not in a script, and first warns if the history cannot keep
    so large a deletion. Afterwards, it prints the command that undoes it, or that it cannot be undone.

    Examples: kvnode kv delete app/db · kvnode kv delete --recurse --dry-run app/
    """
    if cas is not None and (recurse or dry_run):
        fail(f"--{'recurse' if recurse else 'dry-run'} and --cas are mutually exclusive", code=2)
    require_dry_run(dry_run=dry_run, show_values=show_values)
    api = KeyApi(lambda: cluster)
    if recurse:
        check_neighbors(cluster, key, stops=not force, dry_run=dry_run)
    if dry_run:
        cluster.call(
            lambda kv: preview_deletion(kv, key, output, recurse=recurse, show_values=show_values)
        )
    elif recurse:
        count = api.count(key)
        if count != 0 and not yes and is_interactive():
            confirm_deletion(key, count, cluster.call(lambda kv: undo_warning(kv, key, count)))
            count = api.count(key)  # the user may have taken a while
        undo = api.undo_if_logged(api.delete_tree(key), key)
        exit_unless_zero(report_deleted_prefix(output is Output.json, key, count, undo))
    else:
        existed = api.exists(key)
        written = api.delete(key, cas=cas)
        exit_unless_zero(report_deleted_key(output is Output.json, key, written, existed))


@app.command("list")
def list_(
    cluster: ClusterAccess,
    prefix: Annotated[str, typer.Argument(help="Key prefix. Default: all keys.")] = "",
    separator: Annotated[
        str,
        typer.Option(
            "--separator",
            help="Group keys by truncating them after the first separator that follows the prefix.",
        ),
    ] = "",
    detailed: Annotated[
        bool, typer.Option("--detailed", help="Also print sizes, flags, indexes and sessions.")
    ] = False,
    limit: Annotated[
        int | None,
        typer.Option(
            "--limit",
            min=1,
            help="Maximum number of keys. If more exist, stderr shows how to continue.",
        ),
    ] = None,
    after: Annotated[
        str | None,
        typer.Option("--after", help="Start after this key, in the listing order."),
    ] = None,
    reverse: Annotated[bool, typer.Option("--reverse", help="List in descending order.")] = False,
    count: Annotated[bool, typer.Option("--count", help="Print only the number of keys.")] = False,
    stale: Stale = False,
    output: OutputOption = Output.text,
) -> None:
    """List the keys under a prefix, one per line. With --output json, include the values.

    Examples: kvnode kv list · kvnode kv list app/ --separator / · kvnode kv list app/ --output json ·
    kvnode kv list app/ --limit 100 --after app/key17 · kvnode kv list app/ --count
    """
    mode = consistency(stale)
    if count:
        number = cluster.call(lambda kv: kv.count(prefix, separator=separator, consistency=mode))
        _print_number(number, "", output)
        return
    only_keys = bool(separator) or not (detailed or output is Output.json)
    is_paged = bool(limit) or after is not None or reverse

    async def read(kv: KvnodeClient) -> Sequence[Any]:
        if not is_paged:
            if only_keys:
                return await kv.keys(prefix, separator=separator, consistency=mode)
            return await kv.list(prefix, consistency=mode)
        part: dict[str, Any] = {
            "limit": limit or _NO_LIMIT, "after": after, "reverse": reverse, "consistency": mode,
        }  # fmt: skip
        page: Page[Any] = (
            await kv.key_page(prefix, separator=separator, **part)
            if only_keys
            else await kv.page(prefix, **part)
        )
        if page.next_after is not None:
            print_message(f"more keys follow: --after {shlex.quote(page.next_after)}")
        return page.items

    found = cluster.call(read)
    if output is Output.json:
        emit_json(found if only_keys else [document(pair) for pair in found])
    elif only_keys:
        emit_lines(found)
    else:
        rows = [(p.key, len(p.value), p.flags, p.modify_index, p.session or "") for p in found]
        emit_table(("key", "bytes", "flags", "modify_index", "session"), rows)


_NO_LIMIT = 2**32

Source = Annotated[str, typer.Argument(help="Source key, or source prefix with --recurse.")]
Target = Annotated[str, typer.Argument(help="Target key, or target prefix with --recurse.")]
Recurse = Annotated[
    bool, typer.Option("--recurse", help="Apply to all keys with the prefix SOURCE.")
]
Overwrite = Annotated[
    bool,
    typer.Option(
        "--overwrite", help="Overwrite existing keys. Without it, the command fails if one exists."
    ),
]


@app.command("cp")
def copy(
    cluster: ClusterAccess,
    source: Source,
    target: Target,
    recurse: Recurse = False,
    overwrite: Overwrite = False,
    dry_run: DryRun = False,
    show_values: ShowValues = NO_VALUES,
    force: Force = False,
    output: OutputOption = Output.text,
) -> None:
    """Atomically copy a key, or all keys with a prefix.

    Examples: kvnode kv cp app/db app/db.bak · kvnode kv cp --recurse live/ staging/
    """
    transfer = Transfer("copy", source, target, recurse, overwrite)
    _transfer(cluster, transfer, output, force=force, dry_run=dry_run, show_values=show_values)


@app.command("mv")
def move(
    cluster: ClusterAccess,
    source: Source,
    target: Target,
    recurse: Recurse = False,
    overwrite: Overwrite = False,
    dry_run: DryRun = False,
    show_values: ShowValues = NO_VALUES,
    force: Force = False,
    output: OutputOption = Output.text,
) -> None:
    """Atomically move a key, or all keys with a prefix. Locked keys cannot be moved.

    Examples: kvnode kv mv app/db app/database · kvnode kv mv --recurse live/ old/
    """
    transfer = Transfer("move", source, target, recurse, overwrite)
    _transfer(cluster, transfer, output, force=force, dry_run=dry_run, show_values=show_values)


def _transfer(
    cluster: ClusterAccess,
    transfer: Transfer,
    output: Output,
    *,
    dry_run: bool,
    show_values: ShowValues,
    force: bool,
) -> None:
    require_dry_run(dry_run=dry_run, show_values=show_values)
    require_force(cluster.call(transfer.doubts), dry_run=dry_run, force=force)
    cluster.call(lambda kv: transfer.run(kv, output, dry_run=dry_run, show_values=show_values))


def _print_number(number: int | None, failure: str, output: Output) -> None:
    """Print a number. None means that the write was not applied: print the reason and exit with 1."""
    if output is Output.json:
        emit_json({"success": number is not None, "value": number})
    elif number is not None:
        emit(b"%d\n" % number)
    else:
        print_message(f"kvnode: {failure}")
    if number is None:
        raise typer.Exit(1)


def consistency(stale: bool) -> Consistency:
    """Return the consistency mode for the ``--stale`` option."""
    return "stale" if stale else "default"
