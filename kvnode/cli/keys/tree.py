"""Draws keys and their values as a tree."""

import re
from collections.abc import Iterator, Sequence
from itertools import groupby

from kvnode.cli.output import preview_value
from kvnode.client import KVPair

_PARTS = re.compile(r"[^/]*/|[^/]+$")


def draw(prefix: str, pairs: Sequence[KVPair]) -> Iterator[str]:
    """Yield the lines of the tree for sorted pairs under a prefix, beginning with the prefix's folder."""
    folder = prefix[: prefix.rfind("/") + 1]
    if folder:
        yield folder
    entries = [
        (_PARTS.findall(pair.key, len(folder)) or [""], preview_value(pair.value)) for pair in pairs
    ]
    yield from _branches(entries, "")


def _branches(entries: list[tuple[list[str], str]], indent: str) -> Iterator[str]:
    groups = [(name, list(group)) for name, group in groupby(entries, lambda entry: entry[0][0])]
    for number, (name, group) in enumerate(groups, 1):
        branch, below = ("└── ", "    ") if number == len(groups) else ("├── ", "│   ")
        values = [f" = {value}" for parts, value in group if len(parts) == 1]
        yield "".join((indent, branch, name, *values))
        deeper = [(parts[1:], value) for parts, value in group if len(parts) > 1]
        yield from _branches(deeper, indent + below)
