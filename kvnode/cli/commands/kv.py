"""``kvnode kv``: read and write keys."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import Annotated, Any

import typer

from kvnode.cli.arguments import Command
from kvnode.cli.connection import Cluster
from kvnode.cli.durations import duration_option
from kvnode.cli.formatting import deleted, document, no_such_key
from kvnode.cli.inputs import given_bytes
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit,
    emit_json,
    emit_table,
    fail,
    finish,
    say,
)
from kvnode.cli.tree import draw
from kvnode.client import KvnodeClient, KVPair, Page
from kvnode.client.client import Consistency

app = typer.Typer(
    help="Read and write keys.",
    no_args_is_help=True,
    epilog="Examples: kvnode kv put app/db postgres · kvnode kv get app/db · kvnode kv list app/",
)

Key = Annotated[str, typer.Argument(help="The key, such as app/db/password; no leading slash.")]
Stale = Annotated[
    bool, typer.Option("--stale", help="Ask this node's own state, even without a leader.")
]
Cas = Annotated[
    int | None,
    typer.Option(
        "--cas", min=0, help="Only if the key's modify index is this; 0: only if missing."
    ),
]


@app.command("get")
def get(
    cluster: Cluster,
    key: Key = "",
    raw: Annotated[
        bool, typer.Option("--raw", help="Print the value's bytes: the default.")
    ] = False,
    detailed: Annotated[bool, typer.Option("--detailed", help="Print everything known.")] = False,
    recurse: Annotated[
        bool, typer.Option("--recurse", help="Print all keys that begin with KEY, as a tree.")
    ] = False,
    stale: Stale = False,
    as_of: Annotated[
        int | None,
        typer.Option("--as-of", min=0, help="As it was at this index, see kvnode kv history."),
    ] = None,
    output: OutputOption = Output.text,
) -> None:
    """Print a key's value, byte for byte. Exit code 1 when there is no such key.

    Examples: kvnode kv get app/db · kvnode kv get --detailed app/db · kvnode kv get cert > cert.pem ·
    kvnode kv get --as-of 4711 app/db · kvnode kv get --recurse app/
    """
    if recurse:
        if as_of is not None:
            fail("--recurse and --as-of exclude each other", code=2)
        _print_tree(
            key, cluster.ask(lambda kv: kv.list(key, consistency=consistency(stale))), output
        )
        return
    if not key:
        fail("a key is missing; --recurse shows all", code=2)
    pair = cluster.ask(
        lambda kv: (
            kv.get(key, consistency=consistency(stale), ttl=detailed or output is Output.json)
            if as_of is None
            else kv.get_as_of(key, as_of)
        )
    )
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
        emit(pair.value)


def _print_tree(prefix: str, pairs: Sequence[KVPair], output: Output) -> None:
    if output is Output.json:
        emit_json([document(pair) for pair in pairs])
    elif pairs:
        emit("".join(f"{line}\n" for line in draw(prefix, pairs)).encode())
    if not pairs:
        fail(f"no key begins with {prefix}")


class _Put(Command):
    """``put``: the value may be any text."""

    any_text = True
    enough = frozenset({"--add", "--cas"})


@app.command("put", cls=_Put)
def put(
    cluster: Cluster,
    key: Key,
    value: Annotated[
        str,
        typer.Argument(
            help="The value; - reads it from stdin, @FILE from a file. One that looks like an option of this "
            "command goes behind --."
        ),
    ] = "",
    flags: Annotated[int, typer.Option("--flags", min=0, help="A number kept beside it.")] = 0,
    cas: Cas = None,
    ttl: Annotated[
        float | None,
        duration_option("--ttl", help="Delete the key after so long: 30s, 1h30m."),
    ] = None,
    add: Annotated[
        int | None,
        typer.Option("--add", help="Add this to the number that is stored, and print the result."),
    ] = None,
    output: OutputOption = Output.text,
) -> None:
    """Store a value. Exit code 1 when --cas did not fit.

    Examples: kvnode kv put app/db postgres · kvnode kv put cert @cert.pem · date | kvnode kv put now - ·
    kvnode kv put --cas 0 app/lock me · kvnode kv put --ttl 60 app/up yes · kvnode kv put --add 1 app/visits
    """
    if add is not None:
        if value or flags:
            fail("--add takes neither a value nor --flags", code=2)
        number = cluster.ask(lambda kv: kv.add(key, add, cas=cas, ttl_s=ttl))
        _counted(number, f"not changed: {key} has another modify index", output)
        return
    data = given_bytes(value)
    written = cluster.ask(lambda kv: kv.put(key, data, flags=flags, cas=cas, ttl_s=ttl))
    refused = "" if written else f"not stored: {key} has another modify index"
    finish(output, f"stored {key}", refused)


@app.command("delete")
def delete(
    cluster: Cluster,
    key: Key,
    recurse: Annotated[
        bool, typer.Option("--recurse", help="Delete every key that begins with KEY.")
    ] = False,
    cas: Cas = None,
    output: OutputOption = Output.text,
) -> None:
    """Delete a key, or all keys with a prefix. Deleting what is not there is a success.

    Examples: kvnode kv delete app/db · kvnode kv delete --recurse app/
    """
    if recurse and cas is not None:
        fail("--recurse and --cas exclude each other", code=2)
    written = cluster.ask(lambda kv: kv.delete_tree(key) if recurse else kv.delete(key, cas=cas))
    refused = "" if written else f"not deleted: {key} has another modify index"
    finish(output, deleted(key, recurse=recurse), refused)


@app.command("list")
def list_(
    cluster: Cluster,
    prefix: Annotated[str, typer.Argument(help="What the keys begin with; empty: all.")] = "",
    separator: Annotated[
        str,
        typer.Option("--separator", help="Cut keys after the first one that follows the prefix."),
    ] = "",
    detailed: Annotated[
        bool, typer.Option("--detailed", help="Print sizes and indexes beside the keys.")
    ] = False,
    limit: Annotated[
        int | None,
        typer.Option("--limit", min=1, help="At most so many; says on stderr when there are more."),
    ] = None,
    after: Annotated[
        str | None,
        typer.Option("--after", help="Only what follows this key, in the order asked for."),
    ] = None,
    reverse: Annotated[bool, typer.Option("--reverse", help="From the last to the first.")] = False,
    count: Annotated[bool, typer.Option("--count", help="Print only how many there are.")] = False,
    stale: Stale = False,
    output: OutputOption = Output.text,
) -> None:
    """Print the keys under a prefix, one per line; with --output json the values too.

    Examples: kvnode kv list · kvnode kv list app/ --separator / · kvnode kv list app/ --output json ·
    kvnode kv list app/ --limit 100 --after app/key17 · kvnode kv list app/ --count
    """
    mode = consistency(stale)
    if count:
        number = cluster.ask(lambda kv: kv.count(prefix, separator=separator, consistency=mode))
        _counted(number, "", output)
        return
    only_keys = bool(separator) or not (detailed or output is Output.json)
    is_paged = bool(limit) or after is not None or reverse

    async def read(kv: KvnodeClient) -> Sequence[Any]:
        if not is_paged:
            if only_keys:
                return await kv.keys(prefix, separator=separator, consistency=mode)
            return await kv.list(prefix, consistency=mode)
        part: dict[str, Any] = {
            "limit": limit or _EVERYTHING, "after": after, "reverse": reverse, "consistency": mode,
        }  # fmt: skip
        page: Page[Any] = (
            await kv.key_page(prefix, separator=separator, **part)
            if only_keys
            else await kv.page(prefix, **part)
        )
        if page.next_after is not None:
            say(f"there is more: --after {shlex.quote(page.next_after)}")
        return page.items

    found = cluster.ask(read)
    if output is Output.json:
        emit_json(found if only_keys else [document(pair) for pair in found])
    elif only_keys:
        emit(b"".join(key.encode() + b"\n" for key in found))
    else:
        rows = [(p.key, len(p.value), p.flags, p.modify_index, p.session or "") for p in found]
        emit_table(("key", "bytes", "flags", "modify_index", "session"), rows)


_EVERYTHING = 2**32

Source = Annotated[str, typer.Argument(help="The key, or with --recurse the prefix.")]
Target = Annotated[str, typer.Argument(help="Its new name; with --recurse the new prefix.")]
Recurse = Annotated[
    bool, typer.Option("--recurse", help="Every key that begins with SOURCE, in one step.")
]
Overwrite = Annotated[
    bool,
    typer.Option("--overwrite", help="Also where there are keys already; else nothing is done."),
]


@app.command("cp")
def copy(
    cluster: Cluster,
    source: Source,
    target: Target,
    recurse: Recurse = False,
    overwrite: Overwrite = False,
    output: OutputOption = Output.text,
) -> None:
    """Copy a key, or all keys with a prefix: all of them, or none.

    Examples: kvnode kv cp app/db app/db.bak · kvnode kv cp --recurse live/ staging/
    """
    count = cluster.ask(lambda kv: kv.copy(source, target, recurse=recurse, overwrite=overwrite))
    finish(output, f"copied {_keys(count)}", keys=count)


@app.command("mv")
def move(
    cluster: Cluster,
    source: Source,
    target: Target,
    recurse: Recurse = False,
    overwrite: Overwrite = False,
    output: OutputOption = Output.text,
) -> None:
    """Move a key, or all keys with a prefix: all of them, or none. Locked keys are not moved.

    Examples: kvnode kv mv app/db app/database · kvnode kv mv --recurse live/ old/
    """
    count = cluster.ask(lambda kv: kv.move(source, target, recurse=recurse, overwrite=overwrite))
    finish(output, f"moved {_keys(count)}", keys=count)


def _keys(count: int) -> str:
    return f"{count} key{'' if count == 1 else 's'}"


def _counted(number: int | None, refused: str, output: Output) -> None:
    """Print the new number; None: it was not changed."""
    if output is Output.json:
        emit_json({"success": number is not None, "value": number})
    elif number is not None:
        emit(b"%d\n" % number)
    else:
        say(f"kvnode: {refused}")
    if number is None:
        raise typer.Exit(1)


def consistency(stale: bool) -> Consistency:
    """Return how fresh a read must be."""
    return "stale" if stale else "default"
