"""Reads configuration files for ``Source.from_files``."""

import os
import warnings
from collections.abc import Sequence
from pathlib import Path

from kvnode.common.formats import FileFormat, Item
from kvnode.common.formats.consul import unknown_ttls
from kvnode.common.formats.inputs import check_scopes, read_layers, read_path
from kvnode.common.formats.options import IniDialect, ReadOptions, Variables
from kvnode.common.formats.trees import combine


def read_files(
    paths: Sequence[str | os.PathLike[str]],
    form: str | None,
    document: str,
    variables: str | None,
    ini_dialect: str | None,
) -> tuple[list[Item], set[str]]:
    """Return the combined items of files and directories, and their ``unknown_ttls``."""
    messages: dict[str, None] = {}
    options = ReadOptions(
        documents=document,
        variables=Variables(variables) if variables else None,
        environment=os.environ,
        ini_dialect=IniDialect(ini_dialect) if ini_dialect else None,
        warn=messages.setdefault,
    )
    file_format = FileFormat(form) if form else None
    inputs = read_layers(paths, lambda path, own: read_path(Path(path), file_format, own), options)
    for message in filter(None, [*messages, check_scopes(inputs)]):
        warnings.warn(message, stacklevel=3)
    return combine(inputs), unknown_ttls(inputs)
