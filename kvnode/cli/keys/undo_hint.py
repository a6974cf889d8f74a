"""Builds the command that undoes a write. It imports little, so that ``fast_start`` can use it."""

import shlex
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import groupby, pairwise
from os.path import commonprefix
from typing import Any, Final

from kvnode.cli.hints import hint, warn
from kvnode.cli.streams import print_message

_LISTED_MAX: Final = 100


def common_folder(names: Iterable[str]) -> str:
    """Return the deepest folder that contains some keys or prefixes, and that a URL can address."""
    folder = ""
    for segment in commonprefix(list(names)).split("/")[:-1]:  # noqa: RUF071  # keys are not paths
        if segment in ("", ".", "..") or not segment.isprintable():
            break
        folder += segment + "/"
    return folder


def command_line(name: str, *words: str) -> str:
    """Return a command, such as ``kv undo``, for the cluster that this command uses."""
    return shlex.join(["kvnode", *name.split(), *_address_options(sys.argv[1:]), *words])


def undo_command(writes: str, prefix: str) -> str:
    """Return the ``kvnode kv undo`` command with these arguments."""
    words = [writes]
    if prefix:
        words += ["--", prefix] if prefix.startswith("-") else [prefix]
    return command_line("kv undo", *words)


def _address_options(arguments: Sequence[str]) -> list[str]:
    """Repeat ``--http-addr`` without a password, because in another cluster an index is another write."""
    options = []
    for argument, following in pairwise([*arguments, ""]):
        name, equals, value = argument.partition("=")
        if name in ("--http-addr", "-http-addr"):
            address = value if equals else following
            options += ["--http-addr", "ADDRESS" if "@" in address else address]
    return options


def undo_of(indexes: Iterable[int], prefix: str, caution: Callable[[str], None] = hint) -> str:
    """Return the command that reverts exactly some writes, or an empty string if there are none.

    If there are too many to list, it reverts their range, and ``caution`` receives a message about that.
    """
    ordered = sorted(indexes)
    parts = list(map(str, ordered)) if len(ordered) <= _LISTED_MAX else _ranges(ordered)
    if len(parts) > _LISTED_MAX:
        caution("the range to undo includes the writes of other clients, so try --dry-run first")
        return undo_command(f"{ordered[0]}..{ordered[-1]}", prefix)
    # The indexes select the keys. The folder only shows that ACLs hide none of them.
    return undo_command(",".join(parts), common_folder([prefix])) if parts else ""


def undoable(pages: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]] | None:
    """Return a command's writes that have changed keys, or None unless the history keeps all of them.

    Each page of ``/log/`` covers the index of one write. Writes that together exceed ``Undoable`` may still
    be listed, but only until the next trim. A warning reports that, unless the history is off or unavailable.
    """
    writes = [write for page in pages for write in page.get("Writes") or ()]
    limits = pages[0].get("Undoable") or {}
    has_all = all(page.get("Writes") or page.get("IsComplete") for page in pages)
    fits = all(sum(write.get(unit, 0) for write in writes) <= limits[unit] for unit in limits)
    if has_all and fits:
        return writes
    if all(pages) and limits.get("Keys") and limits.get("Bytes"):
        warn(
            "this cannot be undone: the history keeps writes of up to "
            f"{limits['Keys']} keys and {limits['Bytes']} bytes"
        )
    return None


def print_undo_hint(indexes: Iterable[int], prefix: str) -> None:
    """Print on stderr how to revert the writes of a command that has failed, and therefore has no result."""
    if command := undo_of(indexes, prefix, print_message):
        print_message(f"to undo: {command}")


def _ranges(indexes: Sequence[int]) -> list[str]:
    groups = groupby(enumerate(indexes), key=lambda pair: pair[1] - pair[0])
    runs = ([index for _, index in group] for _, group in groups)
    return [f"{run[0]}..{run[-1]}" if len(run) > 1 else str(run[0]) for run in runs]
