"""Parses session IDs as Consul does: case-insensitively, and with Consul's error messages."""

import re
from typing import Final

from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http.query_options import QueryOptions
from kvnode.server.core.store.encoding.records import SESSION_ID_CHARACTERS

_CANONICAL: Final = re.compile("-".join([f"[0-9a-f]{{{n}}}" for n in (8, 4, 4, 4, 12)])).fullmatch
_NOT_HEX = re.compile("[^0-9a-fA-F]")
_LOOKUP_ERROR = "failed session lookup: index error: "


def canonical(shown: str) -> str:
    """Return a session ID in its stored, lower-case form.

    Raises:
        ApiError: The string is not a UUID.
    """
    if _CANONICAL(shown):
        return shown
    if len(shown.encode("utf-8", "surrogateescape")) != SESSION_ID_CHARACTERS:
        raise ApiError(500, _LOOKUP_ERROR + "UUID must be 36 characters")
    hyphens = shown.count("-")
    if hyphens > 4:
        raise ApiError(500, f'{_LOOKUP_ERROR}UUID should have maximum of 4 "-"; got {hyphens}')
    digits = shown.replace("-", "")
    if len(digits) % 2:
        raise ApiError(500, _LOOKUP_ERROR + "Input (without hyphens) must be even length")
    bad = _NOT_HEX.search(digits)
    if bad is not None:
        description = f"U+{ord(bad.group()):04X}"
        if bad.group().isprintable():
            description += f" '{bad.group()}'"
        raise ApiError(
            500, f"{_LOOKUP_ERROR}Invalid UUID: encoding/hex: invalid byte: {description}"
        )
    return shown.lower()


def session_in_query(options: QueryOptions, name: str) -> str:
    """Return the session ID in the query parameter ``name``.

    Raises:
        ApiError: The parameter is empty or not a UUID.
    """
    raw = options.values.get(name, [""])[0]
    if not raw:
        raise ApiError(500, "missing session")
    return canonical(raw)
