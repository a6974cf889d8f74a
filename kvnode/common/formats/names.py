"""Escapes the names in a file that cannot be part of a key, such as ``/health``.

A key is addressed by a URL path, from which servers and proxies remove empty, ``.`` and ``..`` segments.
"""

import re
from typing import Final
from urllib.parse import quote, unquote

_REMOVED_SEGMENT: Final = re.compile(r"//|/\.\.?(/|\Z)")
_WHOLE_NAMES: Final = {"": "%00", ".": "%2E", "..": "%2E%2E"}


def is_addressable(key: str) -> bool:
    """Whether a key or prefix can be used in a URL path. Bytes that are not UTF-8 can."""
    printable = key.isprintable() or re.sub("[\udc80-\udcff]", "", key).isprintable()
    return printable and not _REMOVED_SEGMENT.search(f"/{key}")


def escape(name: str, *, is_last: bool) -> str:
    """Percent-encode a name if a key with it would not be addressable.

    Args:
        name: The name in the file.
        is_last: Whether the name ends the key. Only then may it be empty or end in a slash.

    Raises:
        ValueError: The name contains a lone surrogate, which JSON allows.
    """
    if re.search("[\ud800-\udfff]", name):
        raise ValueError(f"the name {name!a} is not valid Unicode")
    if is_addressable(name if is_last else f"{name}/"):
        return name
    return _WHOLE_NAMES.get(name) or "".join(
        quote(each, safe="") if each in "/%" or not each.isprintable() else each for each in name
    )


def unescape(name: str) -> str:
    """Reverse ``escape``. A name that ``escape`` cannot have produced is returned unchanged."""
    if "%" not in name:
        return name
    original = "" if name == _WHOLE_NAMES[""] else unquote(name)
    return original if escape(original, is_last=False) == name else name
