"""``kvnode kv export`` and ``import``: keys in files, in the forms that people keep configuration in."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from kvnode.cli.bulk import Plan, plan, read_all, write_all
from kvnode.cli.commands.kv import Stale, consistency
from kvnode.cli.connection import Cluster
from kvnode.cli.inputs import file_bytes, given_bytes, path, reason
from kvnode.cli.output import Output, OutputOption, emit, emit_json, fail, finish, say
from kvnode.formats import Form, Item, read, write
from kvnode.formats.folders import read_folder

DryRun = Annotated[
    bool, typer.Option("--dry-run", help="Only print which keys would be changed, and how.")
]
Prune = Annotated[
    bool, typer.Option("--prune", help="Remove the keys below the prefix that are not in it.")
]


def export(
    cluster: Cluster,
    prefix: Annotated[str, typer.Argument(help="What the keys begin with; empty: all.")] = "",
    form: Annotated[
        Form,
        typer.Option(
            "--format", help="Form of the file; in all but consul, names begin after PREFIX."
        ),
    ] = Form.consul,
    stale: Stale = False,
) -> None:
    """Print keys with values, as JSON in the format of consul kv export or in another form.

    It is the state of one moment, unless it is too large for one answer: then it is read page by page, which
    is said on stderr. A form that cannot hold a key or its value unchanged is refused; only Consul's has empty
    folders. Sessions and locks are not in it; kvnode snapshot save has everything. kvnode sync --once writes a folder.

    Examples: kvnode kv export app/ > app.json · kvnode kv export --format yaml app/ > app.yaml ·
    kvnode kv export --format configmap app/ | kubectl apply -f -
    """  # noqa: E501
    pairs = cluster.ask(lambda kv: read_all(kv, prefix, consistency(stale)))
    if form is Form.consul:
        emit(write([Item(p.key, p.value, p.flags) for p in pairs], form))
        if odd := sum("\ufffd" in pair.key for pair in pairs):
            say(
                f"keys with bytes that are no UTF-8 have other names in JSON: {odd}; see kvnode snapshot save"
            )
        return
    pairs = [pair for pair in pairs if pair.value or not pair.key.endswith("/")]
    if not pairs:
        fail(f"there are no keys below {prefix!r}")
    items = [Item(pair.key.removeprefix(prefix), pair.value) for pair in pairs]
    try:
        emit(write(items, form, name=prefix.strip("/").rpartition("/")[2]))
    except ValueError as error:
        fail(str(error))
    if flagged := sum(pair.flags != 0 for pair in pairs):
        say(f"flags are not in it: {flagged} keys have some")


def import_(
    cluster: Cluster,
    data: Annotated[
        list[str] | None,
        typer.Argument(
            help="Files, folders, key=value, or JSON itself; - reads stdin: the default."
        ),
    ] = None,
    prefix: Annotated[str, typer.Option("--prefix", help="Put this before every key.")] = "",
    form: Annotated[
        Form | None,
        typer.Option("--format", help="Form of the files. Not given: by their names and content."),
    ] = None,
    dry_run: DryRun = False,
    prune: Prune = False,
    output: OutputOption = Output.text,
) -> None:
    """Store the keys of an export, a folder, or a file of configuration. Other keys are left alone.

    Reads .env, .properties, .ini, YAML, TOML, JSON, ConfigMaps, Secrets and Consul's exports. Names within names
    are joined by slashes. All is read and checked before the first key is stored, in one transaction if it fits;
    if not, that is said, and what was stored before a failure stays.

    Examples: kvnode kv import @app.json · kvnode kv import --prefix app/ settings.yaml color=red ·
    kvnode kv import --prefix app/ --prune --dry-run ./config · consul kv export app/ | kvnode kv import
    """  # noqa: E501
    found = {item.key: item for given in data or ["-"] for item in _items(given, form)}
    store(cluster, list(found.values()), prefix, output, dry_run=dry_run, prune=prune)


def store(
    cluster: Cluster,
    items: Sequence[Item],
    prefix: str,
    output: Output,
    *,
    dry_run: bool,
    prune: bool,
) -> None:
    """Write items below a prefix, or say what that would change."""
    if prune and not (prefix.endswith("/") and items):
        # Without the slash, keys of other names would go, too: apple/ with app.
        fail("--prune needs a prefix that ends in a slash, and something to keep below it", code=2)
    items = [item._replace(key=prefix + item.key) for item in items]
    if not (dry_run or prune):
        cluster.ask(lambda kv: write_all(kv, items))
        finish(output, f"imported {len(items)} keys", written=len(items))
        return
    below = prefix if prune else _common_start([item.key for item in items])
    present = cluster.ask(lambda kv: read_all(kv, below, "default"))
    planned = plan(items, present, prune=prefix if prune else None)
    if dry_run:
        _show(planned, output)
        return
    say(f"removing {len(planned.removed)} keys below {prefix}")
    cluster.ask(lambda kv: write_all(kv, planned.written, planned.removed))
    finish(
        output,
        f"imported {len(planned.written)} keys; {planned.same} were the same",
        written=len(planned.written),
        removed=len(planned.removed),
        same=planned.same,
    )


def _common_start(keys: Sequence[str]) -> str:
    """Return what all keys begin with, as far as a path can name it."""
    first, last = min(keys, default=""), max(keys, default="")
    same = next((at for at, (a, b) in enumerate(zip(first, last, strict=False)) if a != b), None)
    return first[:same].rstrip(".")


def _show(planned: Plan, output: Output) -> None:
    if output is Output.json:
        emit_json({
            "add": [item.key for item in planned.added],
            "change": [item.key for item in planned.changed],
            "remove": [pair.key for pair in planned.removed],
            "same": planned.same,
        })  # fmt: skip
        return
    signs = (("+", planned.added), ("~", planned.changed), ("-", planned.removed))
    rows = sorted((each.key, sign) for sign, group in signs for each in group)
    emit("".join(f"{sign} {key}\n" for key, sign in rows).encode(errors="surrogateescape"))
    say(
        f"would add {len(planned.added)} keys, change {len(planned.changed)}, "
        f"remove {len(planned.removed)}; {planned.same} are the same"
    )


def _items(given: str, form: Form | None) -> Sequence[Item]:
    """Read what one argument stands for; a file is meant also when its @ is missing."""
    if given == "-" or given.strip()[:1] in ("", "[", "{"):
        return _parsed(given_bytes(given), "", form)
    name = given.removeprefix("@")
    place = path(name)
    key, equals, value = given.partition("=")
    try:
        # Not Path.exists: a long value is no name, and raises.
        if equals and key and name == given and not os.path.exists(place):
            return [Item(key, value.encode(errors="surrogateescape"))]
        if place.is_dir():
            return folder_items(place)
        return _parsed(file_bytes(name), name, form)
    except OSError as error:
        fail(f"{name}: {error.strerror}", code=2)


def _parsed(content: bytes, name: str, form: Form | None) -> Sequence[Item]:
    try:
        return read(content, name, form)
    except ValueError as error:
        fail(f"{name}: {error}" if name else f"this is no export: {error}", code=2)


def folder_items(folder: Path) -> Sequence[Item]:
    """Return a folder's files as keys."""
    try:
        return read_folder(folder)
    except (ValueError, OSError) as error:
        fail(reason(error), code=2)
