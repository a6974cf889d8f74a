"""Reads keys from the files, directories and inline data that a command's arguments name."""

import errno
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from kvnode.cli.hints import warn
from kvnode.cli.inputs import argument_bytes, file_bytes, path, reason
from kvnode.cli.output import fail, print_message
from kvnode.cli.progress import progress
from kvnode.common.formats import FileFormat, Item, read
from kvnode.common.formats.folders import read_folder
from kvnode.common.formats.inputs import check_scopes, read_layers
from kvnode.common.formats.options import ReadOptions
from kvnode.common.paths import exists, is_directory

_WARNINGS_MAX: Final = 20


def read_inputs(
    arguments: Sequence[str], form: FileFormat | None, options: ReadOptions, prefix: str = ""
) -> list[Sequence[Item]]:
    """Return the items of each argument, or exit with 2.

    The keys under ``prefix`` must not conflict between the namespaces and partitions of the exports. Within
    one of those, a later argument overrides an earlier one.
    """
    try:
        inputs = read_layers(
            arguments, lambda given, own: _read_items(given, form, own), replace(options, warn=warn)
        )
        if warning := check_scopes(inputs, prefix):
            warn(warning)
    except ValueError as error:
        fail(str(error), code=2)
    return inputs


def _read_items(given: str, form: FileFormat | None, options: ReadOptions) -> Sequence[Item]:
    """Read the items of one argument. The @ before a file name is optional."""
    if given == "-" or given.strip()[:1] in ("", "[", "{"):
        return _parsed(argument_bytes(given), "", form, options)
    name = given.removeprefix("@")
    location = path(name)
    key, equals, value = given.partition("=")
    try:
        if equals and key and name == given and not _names_file(location):
            return [Item(key, value.encode(errors="surrogateescape"))]
        if is_directory(location):
            return folder_items(location)
        return _parsed(file_bytes(name), name, form, options)
    except OSError as error:
        fail(f"{name}: {error.strerror}", code=2)


def _parsed(
    content: bytes, name: str, form: FileFormat | None, options: ReadOptions
) -> Sequence[Item]:
    warnings: dict[str, None] = {}
    try:
        with progress("parsing"):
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
        with progress("reading files"):
            return read_folder(folder)
    except (ValueError, OSError) as error:
        fail(reason(error), code=2)


def _names_file(location: Path) -> bool:
    """Whether an argument of the form ``KEY=VALUE`` is the name of a file."""
    try:
        return exists(location)
    except OSError as error:
        if error.errno in (
            errno.ENAMETOOLONG,
            errno.ENOTDIR,
            errno.EACCES,
        ):  # any key may cause these
            return False
        raise
