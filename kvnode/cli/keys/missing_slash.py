"""Tells a partial name from a folder whose prefix lacks its slash."""

import re
from typing import Final

_NUMBERED: Final = re.compile(r"[\W_]\d+|\d+([\W_].*)?", re.DOTALL)
"""The rest of a folder's name that only numbers it, as in ``web-2``, ``web1`` and ``web1.example``."""


def is_in_other_folder(prefix: str, key: str) -> bool:
    """Whether a key is in a folder whose name continues the prefix with more than a number."""
    rest, slash, _ = key.removeprefix(prefix).partition("/")
    if not (slash and prefix[-1:].isalnum()):
        return False
    if prefix[-1].isdigit() and rest[:1].isalnum():
        return len(rest) > 1 or rest.isdigit()  # web1 selects web1a, but not web10 or web1backup
    return not _NUMBERED.fullmatch(rest)
