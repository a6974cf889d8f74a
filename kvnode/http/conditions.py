"""Rejects query parameters that would narrow a request or make it conditional, but would have no effect.

Ignoring ``?filter`` returns more than the client asked for, and ignoring ``?cas`` overwrites data. A route
accepts such a parameter only if it declares it. Other unknown parameters are ignored, as in Consul, because
clients add cache busters and send options such as ``?dc`` and ``?wait`` with every request.
"""

from __future__ import annotations

import re
from collections.abc import Set as AbstractSet
from typing import Final
from urllib.parse import unquote_plus

from kvnode.gocompat.go_text import FALSE
from kvnode.http.query_options import parse_options

_SELECTORS: Final = frozenset(
    {"filter", "node", "node-meta", "peer", "sameness-group", "segment", "service", "sg", "tag"}
)
"""Parameters that narrow a result. An empty value selects everything, and some clients always send one."""
_SWITCHES: Final = frozenset({"connect", "passing", "wan"})
"""Boolean parameters, which are on unless their value is false."""
_PRECONDITIONS: Final = frozenset({"acquire", "cas", "if-index", "release"})
"""Parameters that make a write conditional. They are ignored on GET and HEAD."""
_CONDITIONS: Final = _SELECTORS | _SWITCHES | _PRECONDITIONS
_EVERYWHERE: Final = frozenset({"dc", "ns", "partition", "token"})
"""Parameters that select the data or the caller without being declared by each route."""
_MALFORMED: Final = re.compile(rb";|%(?![0-9A-Fa-f]{2})")


def ineffective_condition(method: str, query: bytes, declared: AbstractSet[str]) -> str:
    """Return the error for the first parameter that would be ignored, or an empty string.

    Args:
        method: The request's method.
        query: The query string as received.
        declared: The names of the route's parameters.
    """
    if query == b"stale" or query == b"consistent":  # the common case
        return ""
    if _MALFORMED.search(query) and (name := _dropped(query, declared)):
        return _error(name, "its value has a semicolon or an invalid % escape; percent-encode it")
    values = parse_options(query).values
    for name in values:
        if name in _CONDITIONS and name not in declared and _is_set(method, name, values[name]):
            return _error(name, "not supported by this endpoint")
    return ""


def _is_set(method: str, name: str, values: list[str]) -> bool:
    if name in _SELECTORS:
        return any(values)
    if name in _SWITCHES:
        return not FALSE.issuperset(values)
    return method not in ("GET", "HEAD")


def _dropped(query: bytes, declared: AbstractSet[str]) -> str:
    """Return the name of a meaningful parameter that ``parse_query`` drops because it is malformed."""
    for pair in filter(_MALFORMED.search, query.split(b"&")):
        for part in pair.split(b";"):
            name = unquote_plus(part.partition(b"=")[0].decode("latin-1"))
            if name in declared or name in _CONDITIONS or name in _EVERYWHERE:
                return name
    return ""


def _error(name: str, reason: str) -> str:
    return f'Bad request: Invalid query parameter: "{name}" - {reason}'
