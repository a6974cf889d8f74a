"""Detects that a write's prefix lacks its slash. It imports little, so that ``fast_start`` can use it.

A prefix is literal, as in Consul. ``web`` therefore also selects its *neighbor* ``web-prod/``, and as a
target it is joined with ``port`` to ``webport``. Both may be intended, so the user can insist.
"""

import shlex
from collections.abc import Iterable, Sequence
from typing import Final

NEIGHBORS_MAX: Final = 1000
"""The number of names that are listed to find a neighbor."""


def describe_neighbor(prefix: str, keys: Sequence[str]) -> str:
    """Return a message if a prefix selects one of the keys only because it lacks a slash."""
    if prefix[-1:] in ("", "/"):
        return ""
    folder = prefix + "/"
    has_folder = any(key.startswith(folder) for key in keys)
    for key in keys:
        is_outside = key != prefix and not key.startswith(folder)
        is_in_folder = prefix[-1].isalnum() and "/" in key.removeprefix(prefix)
        if is_outside and (has_folder or is_in_folder):
            return f"the prefix {prefix} also selects {key}; write {shlex.quote(folder)} for only that folder"
    return ""


def describe_joined_names(prefix: str, names: Iterable[str]) -> str:
    """Return a message if nothing separates a prefix from a name. ``app/DB_`` has its own separator."""
    joined = next((name for name in names if name[:1].isalnum()), "")
    if not (joined and prefix[-1:].isalnum()):
        return ""
    return (
        f"the prefix {prefix} is joined to each name, as in {prefix}{joined}; "
        f"write {shlex.quote(prefix + '/')} for a folder"
    )
