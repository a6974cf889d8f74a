"""Detects that a write's prefix lacks its slash. It imports little, so that ``fast_start`` can use it.

A prefix is literal, as in Consul. ``web`` therefore also selects its *neighbor* ``web-prod/``, and as a
target it is joined with ``port`` to ``webport``. Both may be intended, so the user can insist.
"""

import re
import shlex
from collections.abc import Iterable, Sequence
from typing import Final

from kvnode.cli.hints import warn

_NUMBERED: Final = re.compile(r"[\W_]\d+|\d+([\W_].*)?", re.DOTALL)
"""The rest of a folder's name that only numbers it, as in ``web-2``, ``web1`` and ``web1.example``."""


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


def warn_of_joined_names(prefix: str, names: Iterable[str]) -> None:
    """Warn if nothing separates a prefix from a name. A prefix such as ``app/DB_`` has its own separator."""
    joined = next((name for name in names if name[:1] not in ("", "/")), "")
    if joined and prefix[-1:].isalnum():
        warn(
            f"the prefix {prefix} is joined to each name, as in {prefix}{joined}; "
            f"write {shlex.quote(prefix + '/')} for a folder"
        )


def is_in_other_folder(prefix: str, key: str) -> bool:
    """Whether a key is in a folder whose name continues the prefix with more than a number."""
    rest, slash, _ = key.removeprefix(prefix).partition("/")
    if not (slash and prefix[-1:].isalnum()):
        return False
    if prefix[-1].isdigit() and rest[:1].isalnum():
        return len(rest) > 1 or rest.isdigit()  # web1 selects web1a, but not web10 or web1backup
    return not _NUMBERED.fullmatch(rest)
