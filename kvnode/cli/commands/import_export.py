"""``kvnode kv export`` and ``import``: move keys to and from common configuration file formats."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import typer

from kvnode.cli.bulk import ImportPlan, plan, read_all, write_all
from kvnode.cli.commands.kv import consistency
from kvnode.cli.connection import Cluster, Stale
from kvnode.cli.inputs import argument_bytes, file_bytes, path, reason
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit,
    emit_json,
    emit_lines,
    fail,
    finish,
    print_message,
)
from kvnode.cli.prefixes import relative_items, resolve_prefix
from kvnode.client import KvnodeClient, KVPair
from kvnode.client.client import Consistency
from kvnode.formats import FileFormat, Item, read, write
from kvnode.formats.conversion import TREE_FORMATS, export_warnings
from kvnode.formats.folders import read_folder
from kvnode.formats.names import is_addressable
from kvnode.formats.options import IniDialect, ReadOptions, Variables

_WARNINGS_MAX: Final = 20

DryRun = Annotated[bool, typer.Option("--dry-run", help="Print the changes without applying them.")]
Prune = Annotated[
    bool,
    typer.Option("--prune", help="Delete the keys under the prefix that are not in the input."),
]


def export(
    cluster: Cluster,
    prefix: Annotated[str, typer.Argument(help="Key prefix. Default: all keys.")] = "",
    form: Annotated[
        FileFormat,
        typer.Option(
            "--format", help="Output format. All formats except consul strip PREFIX from the keys."
        ),
    ] = FileFormat.consul,
    typed: Annotated[
        bool,
        typer.Option(
            "--typed", help="Write numbers and booleans without quotes, in json, yaml and toml."
        ),
    ] = False,
    no_lists: Annotated[
        bool,
        typer.Option(
            "--no-lists", help="Write keys that are numbered from 0 as a mapping, not as a list."
        ),
    ] = False,
    stale: Stale = False,
) -> None:
    """Export keys and values, in the JSON format of consul kv export or in another format.

    The export is a point-in-time view. If it is too large for one response, it is read page by page,
    with a warning on stderr. The command fails if the format cannot represent a key or value exactly.
    Only the consul format includes empty folders. Sessions and locks are not exported; use kvnode
    snapshot save for a full backup. To write a directory, use kvnode sync --once.

    Examples: kvnode kv export app/ > app.json · kvnode kv export --format yaml app/ > app.yaml ·
    kvnode kv export --format configmap app/ | kubectl apply -f -
    """
    if typed and form not in TREE_FORMATS:
        fail("--typed requires --format json, yaml or toml", code=2)
    mode = consistency(stale)
    if form is FileFormat.consul:
        _export_pairs(prefix, cluster.call(lambda kv: read_all(kv, prefix, mode)))
        return
    try:
        items = cluster.call(lambda kv: _read_relative(kv, prefix, mode))
        if not items:
            fail(f"no keys under {prefix!r}")
        emit(
            write(
                items,
                form,
                name=prefix.strip("/").rpartition("/")[2],
                typed=typed,
                lists=not no_lists,
            )
        )
    except ValueError as error:
        fail(str(error))
    for warning in export_warnings(items, form):
        print_message(warning)


async def _read_relative(kv: KvnodeClient, given: str, mode: Consistency) -> list[Item]:
    prefix = await resolve_prefix(kv, given, mode)
    return relative_items(prefix, await read_all(kv, prefix, mode))


def _export_pairs(prefix: str, pairs: Sequence[KVPair]) -> None:
    """Write Consul's format. As in Consul the prefix is literal, so that a backup loses no keys."""
    emit(write([Item(p.key, p.value, p.flags) for p in pairs], FileFormat.consul))
    inside = sum(pair.key.startswith(f"{prefix}/") for pair in pairs)
    if prefix[-1:] != "/" and 0 < inside < len(pairs):
        print_message(
            f"keys outside {prefix}/ are included: {len(pairs) - inside}; add the slash to omit them"
        )
    if renamed := sum("\ufffd" in pair.key for pair in pairs):
        print_message(
            f"keys that are not valid UTF-8 were renamed in the JSON: {renamed}; see kvnode "
            "snapshot save"
        )


def import_(
    cluster: Cluster,
    data: Annotated[
        list[str] | None,
        typer.Argument(
            help="Files, directories, key=value pairs or inline JSON. Default: - (stdin)."
        ),
    ] = None,
    prefix: Annotated[str, typer.Option("--prefix", help="Prefix to add to every key.")] = "",
    form: Annotated[
        FileFormat | None,
        typer.Option(
            "--format", help="Input format. Default: detected from the file name and content."
        ),
    ] = None,
    document: Annotated[
        str,
        typer.Option(
            "--document",
            help="Documents of a YAML or .properties file to merge, in order: 2, 1,3 or all.",
        ),
    ] = "",
    variables: Annotated[
        Variables | None,
        typer.Option(
            "--variables",
            help="Keep $NAME in a .env file as written, or expand it from earlier lines and the "
            "environment.",
        ),
    ] = None,
    ini_dialect: Annotated[
        IniDialect | None,
        typer.Option(
            "--ini-dialect",
            help="python: values are literal, and indented lines continue them. php: quotes and "
            "inline comments are removed, and indentation is ignored.",
        ),
    ] = None,
    dry_run: DryRun = False,
    prune: Prune = False,
    output: OutputOption = Output.text,
) -> None:
    """Import keys from an export, a directory or a configuration file. Other keys are left unchanged.

    Reads .env, .properties, .ini, YAML, TOML, JSON, ConfigMaps, Secrets and Consul exports. Nested
    names are joined with slashes. All input is validated first, and then written in one transaction if
    it fits. Otherwise the command warns and writes the keys in batches, so a failure leaves a partial
    import.

    Examples: kvnode kv import @app.json · kvnode kv import --prefix app/ settings.yaml color=red ·
    kvnode kv import --prefix app/ --prune --dry-run ./config · consul kv export app/ | kvnode kv import
    """
    options = ReadOptions(
        documents=document, variables=variables, environment=os.environ, ini_dialect=ini_dialect
    )
    found = {item.key: item for given in data or ["-"] for item in read_items(given, form, options)}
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
    """Write items under a prefix, or print the changes of a dry run."""
    if prune and not (prefix.endswith("/") and items):
        # Without the slash, pruning app would also delete apple/.
        fail("--prune requires a prefix that ends in a slash, and at least one key to keep", code=2)
    if prefix:
        items = [Item(prefix + key, value, flags) for key, value, flags in items]
    for item in items:
        if not (item.key and is_addressable(item.key)):
            fail(
                f"nothing was written: {item.key!r} cannot be a key, because it has an empty, . or "
                ".. segment or a non-printable character; rename it, or change the prefix",
                code=2,
            )
    if not (dry_run or prune):
        cluster.call(lambda kv: write_all(kv, items))
        finish(output, f"imported {len(items)} keys", written=len(items))
        return
    below = prefix if prune else _common_prefix([item.key for item in items])
    present = cluster.call(lambda kv: read_all(kv, below, "default"))
    planned = plan(items, present, prune=prefix if prune else None)
    if dry_run:
        _show(planned, output)
        return
    print_message(f"removing {len(planned.removed)} keys under {prefix}")
    cluster.call(lambda kv: write_all(kv, planned.written, planned.removed))
    finish(
        output,
        f"imported {len(planned.written)} keys; {planned.same} unchanged",
        written=len(planned.written),
        removed=len(planned.removed),
        same=planned.same,
    )


def _common_prefix(keys: Sequence[str]) -> str:
    """Return the common prefix of the keys, without trailing dots, which a URL path cannot end in."""
    first, last = min(keys, default=""), max(keys, default="")
    same = next((at for at, (a, b) in enumerate(zip(first, last, strict=False)) if a != b), None)
    return first[:same].rstrip(".")


def _show(planned: ImportPlan, output: Output) -> None:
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
    emit_lines(f"{sign} {key}" for key, sign in rows)
    print_message(
        f"would add {len(planned.added)} keys, change {len(planned.changed)}, "
        f"remove {len(planned.removed)}; {planned.same} unchanged"
    )


def read_items(given: str, form: FileFormat | None, options: ReadOptions) -> Sequence[Item]:
    """Read the items of one argument. The @ before a file name is optional."""
    if given == "-" or given.strip()[:1] in ("", "[", "{"):
        return _parsed(argument_bytes(given), "", form, options)
    name = given.removeprefix("@")
    location = path(name)
    key, equals, value = given.partition("=")
    try:
        # Path.exists would raise for a value that is too long for a file name.
        if equals and key and name == given and not os.path.exists(location):
            return [Item(key, value.encode(errors="surrogateescape"))]
        if location.is_dir():
            return folder_items(location)
        return _parsed(file_bytes(name), name, form, options)
    except OSError as error:
        fail(f"{name}: {error.strerror}", code=2)


def _parsed(
    content: bytes, name: str, form: FileFormat | None, options: ReadOptions
) -> Sequence[Item]:
    warnings: dict[str, None] = {}
    try:
        items = read(content, name, form, replace(options, warn=warnings.setdefault))
    except ValueError as error:
        fail(f"{name}: {error}" if name else f"not a valid export: {error}", code=2)
    for warning in list(warnings)[:_WARNINGS_MAX]:
        print_message(f"kvnode: warning: {name or 'input'}: {warning}")
    if len(warnings) > _WARNINGS_MAX:
        print_message(f"kvnode: {len(warnings) - _WARNINGS_MAX} more warnings")
    return items


def folder_items(folder: Path) -> Sequence[Item]:
    """Return the files in a directory as keys, or exit with 2."""
    try:
        return read_folder(folder)
    except (ValueError, OSError) as error:
        fail(reason(error), code=2)
