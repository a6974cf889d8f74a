"""``kvnode kv sensitive``: marks the keys whose values are not displayed."""

from contextlib import suppress
from typing import Annotated

import typer

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.formatting import counted_keys
from kvnode.cli.output import Output, OutputOption, emit_json, emit_lines, finish, finish_effect
from kvnode.client.planning.former_names import mark_former_names
from kvnode.client.sensitive import write_mark
from kvnode.common.sensitive import Marks
from kvnode.errors import KvnodeError

app = typer.Typer(
    help="Keep values out of plans, diffs, histories, searches and the web UI.",
    no_args_is_help=True,
)

_Name = Annotated[str, typer.Argument(help="A key or a folder, such as app/secrets/.")]


@app.command("add")
def add(cluster: ClusterAccess, name: _Name, output: OutputOption = Output.text) -> None:
    """Mark a key or a folder, which need not exist yet. Copies and former names inherit the mark.

    kv get, exports and the API still return the values.

    Examples: kvnode kv sensitive add app/db/password · kvnode kv sensitive add app/secrets/
    """
    if "*" in name and not cluster.call(lambda kv: kv.keys(name, separator="/")):
        finish(output, "", f"{name} matches no key; a mark names a key or a folder, not a pattern")
    is_new = cluster.call(lambda kv: write_mark(kv.requester, "PUT", name))
    former = cluster.call(lambda kv: mark_former_names(kv.requester, name))
    also = f", also under the former names {', '.join(former)}" if former else ""
    count, covers = None, ""
    with suppress(KvnodeError):  # the mark is stored, even if the token may not list keys
        count = sum(map(Marks(frozenset({name})).covers, cluster.call(lambda kv: kv.keys(name))))
        covers = f"; it covers {counted_keys(count) if count else 'no key yet'}"
    done, known = f"marked {name} as sensitive{also}{covers}", f"{name} is marked{covers}"
    finish_effect(output, is_new or bool(former), done, known, name=name, former=former, keys=count)


@app.command("list")
def list_(cluster: ClusterAccess, output: OutputOption = Output.text) -> None:
    """List the marks of the keys that you may read.

    Examples: kvnode kv sensitive list
    """
    names = cluster.call(lambda kv: kv.sensitive_marks())
    (emit_json if output is Output.json else emit_lines)(names)


@app.command("remove")
def remove(cluster: ClusterAccess, name: _Name, output: OutputOption = Output.text) -> None:
    """Remove a mark, which also reveals earlier values. Exits with 1 if only another mark covers the name.

    Examples: kvnode kv sensitive remove app/secrets/
    """
    existed = cluster.call(lambda kv: kv.unmark_sensitive(name))
    for other in () if existed else cluster.call(lambda kv: kv.sensitive_marks()):
        if Marks(frozenset({other})).covers(name.removesuffix("/") + "/"):
            finish(output, "", f"{name} has no mark of its own; the mark is on {other}")
    finish_effect(output, existed, f"removed the mark of {name}", f"{name} has no mark", name=name)
