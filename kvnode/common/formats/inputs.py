"""Reads and combines the inputs of an import, for the command line and the Python client."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import repeat
from pathlib import Path

from kvnode.common.formats.consul import Export
from kvnode.common.formats.conversion import FileFormat, read
from kvnode.common.formats.folders import read_folder
from kvnode.common.formats.items import Item
from kvnode.common.formats.options import ReadOptions, Variables
from kvnode.common.formats.spellings import check_spellings
from kvnode.common.formats.trees import combine
from kvnode.common.gocompat.scopes import DEFAULT_SCOPE, MergedScopes, require_mergeable
from kvnode.common.limits import INPUT_FILE, LimitError
from kvnode.common.paths import is_directory


def read_layers[T](
    names: Sequence[T], read_one: Callable[[T, ReadOptions], Sequence[Item]], options: ReadOptions
) -> list[Sequence[Item]]:
    """Return the items of each input. As in a shell, a layer sees the variables of the earlier ones.

    Raises:
        ValueError: No layer has the chosen documents, or two spell one setting differently.
    """
    if len(names) == 1:
        return [read_one(names[0], options)]
    counts: list[int] = []
    environment = dict(options.environment)
    layered = replace(options, environment=environment, document_counts=counts)
    layers = []
    for name in names:
        layers.append(items := read_one(name, layered))
        if not items:
            options.warn(f"{name} has no keys, so it overrides nothing")
        if options.variables is Variables.expand:
            environment |= {item.key: item.value.decode(errors="surrogateescape") for item in items}
    if max(counts, default=None) in (0, 1):
        options.select(range(max(counts)))  # raises if a later document was chosen
    files = [items for items in layers if not isinstance(items, Export)]
    if len(files) > 1 and not options.force:
        check_spellings(combine(files), files)
    return layers


def read_path(path: Path, form: FileFormat | None, options: ReadOptions) -> Sequence[Item]:
    """Return the items of a file or a directory. Raise ``ValueError`` with its name, or ``OSError``."""
    if is_directory(path):
        return read_folder(path)
    named = replace(options, warn=lambda message: options.warn(f"{path}: {message}"))
    try:
        with path.open("rb") as file:
            return read(INPUT_FILE.read(file), str(path), form, named)
    except (ValueError, LimitError) as error:
        raise ValueError(f"{path}: {error}") from None


def check_scopes(inputs: Sequence[Sequence[Item]], prefix: str = "") -> str:
    """Return a warning if exports merge namespaces or partitions, or else an empty string.

    Raises:
        ValueError: Their keys under ``prefix`` conflict.
    """
    exports = [items for items in inputs if isinstance(items, Export)]
    merged = MergedScopes()
    if any(export.scoped for export in exports):
        scoped = [
            (item.key, scope, item)
            for export in exports
            for scope, item in export.scoped or zip(repeat(DEFAULT_SCOPE), export)
            if item.key.startswith(prefix)
        ]
        require_mergeable(scoped)
        for _, scope, _ in scoped:
            merged.add(scope)
    return merged.warning()
