"""Ids of sessions, as Consul reads them: any case, and with its own words for what is none."""

from __future__ import annotations

import re

from kvnode.http.query_options import Options
from kvnode.net.api_error import Refusal
from kvnode.store.encoding.records import SESSION_ID_CHARACTERS

_NOT_HEX = re.compile("[^0-9a-fA-F]")
_LOOK_UP = "failed session lookup: index error: "


def canonical(shown: str) -> str:
    """Return an id as sessions have it.

    Raises:
        Refusal: It cannot be one.
    """
    if len(shown.encode("utf-8", "surrogateescape")) != SESSION_ID_CHARACTERS:
        raise Refusal(500, _LOOK_UP + "UUID must be 36 characters")
    hyphens = shown.count("-")
    if hyphens > 4:
        raise Refusal(500, f'{_LOOK_UP}UUID should have maximum of 4 "-"; got {hyphens}')
    digits = shown.replace("-", "")
    if len(digits) % 2:
        raise Refusal(500, _LOOK_UP + "Input (without hyphens) must be even length")
    bad = _NOT_HEX.search(digits)
    if bad is not None:
        shown_bad = f"U+{ord(bad.group()):04X}"
        if bad.group().isprintable():
            shown_bad += f" '{bad.group()}'"
        raise Refusal(500, f"{_LOOK_UP}Invalid UUID: encoding/hex: invalid byte: {shown_bad}")
    return shown.lower()


def wanted(options: Options, name: str) -> str:
    """Return the session that a parameter names.

    Raises:
        Refusal: It names none.
    """
    shown = options.first(name)
    if not shown:
        raise Refusal(500, "missing session")
    return canonical(shown)
