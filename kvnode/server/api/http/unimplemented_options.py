"""Decides whether a parameter or a conditional header that a route does not implement is ignored or rejected.

As in Consul, such a parameter is normally ignored, because clients send the same options to many routes. The
response names it in ``X-Kvnode-Ignored-Parameters``. It is rejected if ignoring it would give a wrong result:

- A write rejects the ``PRECONDITIONS`` that it does not implement.
- A write that would change more than the client selected rejects ``SELECTORS``.
- A route rejects a parameter that Consul implements on that route.

A route declares the last two in ``Route.rejects``. Where they vary by request, the handler calls ``reject``.
"""

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote, unquote_plus

from multidict import istr

from kvnode.common.gocompat.go_text import FALSE
from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http.key_parameters import KEY_SELECTORS
from kvnode.server.api.http.query_options import QueryOptions, parse_options

IF_MATCH: Final = istr("If-Match")
IF_NONE_MATCH: Final = istr("If-None-Match")

PRECONDITIONS: Final = frozenset({"acquire", "cas", "filter", "if-index", "once", "release"})
"""Parameters that make a write conditional."""
REVISIONS: Final = frozenset({"as_of", "history"})
"""Parameters that select earlier values of a key instead of the current one."""
SELECTORS: Final = KEY_SELECTORS | frozenset(
    {
        "connect", "node", "node-meta", "passing", "peer", "sameness-group", "segment", "service", "sg",
        "tag", "address", "id", "name", "ns", "partition", "wan",
    }
)  # fmt: skip
"""Parameters that select keys, catalog entries or members on some route."""

_SWITCHES: Final = frozenset({"connect", "passing", "wan"})
"""Boolean parameters, which are on unless their value is false."""
_TENANTS: Final = frozenset({"authmethod-ns", "authmethod-partition", "ns", "partition"})
"""Parameters for which ``default`` selects everything."""
_EVERYWHERE: Final = frozenset({"ns", "partition", "token"})
"""Parameters that select the data or the caller without being declared by each route."""
_UNREPORTED: Final = _EVERYWHERE | {"consistent", "dc", "max_stale", "pretty", "seperator", "stale"}
"""Parameters that can take effect on a route that does not declare them."""
_FREE_TEXT: Final = frozenset({"note", "reason"})
_HINTS: Final = _FREE_TEXT | {"cached", "max_stale", "near", "pretty", "prune", "stale", "wait"}
"""Parameters without which a result is still correct."""
_MALFORMED: Final = re.compile(rb";|%(?![0-9A-Fa-f]{2})")
_REPORTED_MAX: Final = 16
_REPORTED_CHARACTERS_MAX: Final = 32


def check_query(
    query: bytes, declared: frozenset[str], rejected: frozenset[str], is_get: bool
) -> bytes:
    """Return the header line that names the ignored parameters, or nothing if there are none.

    Args:
        query: The query string as received.
        declared: The parameters that the route implements.
        rejected: The parameters that the route must not ignore.
        is_get: False if the request may be a write, whose handler may reject further parameters.

    Raises:
        ApiError: A parameter would be ignored although the result depends on it.
    """
    if query == b"stale" or query == b"consistent":  # the common case
        return b""
    options = parse_options(query)
    reject(options, rejected)
    ignored = [name for name in options.values if name not in declared and name not in _UNREPORTED]
    if _MALFORMED.search(query):
        essential = (declared | rejected | _EVERYWHERE) - _HINTS
        if not is_get:
            essential = essential | PRECONDITIONS | REVISIONS | SELECTORS
        ignored += _dropped(query, essential, declared & _FREE_TEXT)
    if not ignored:
        return b""
    names = [
        quote(name[:_REPORTED_CHARACTERS_MAX], safe="", errors="replace")
        for name in ignored[:_REPORTED_MAX]
    ]
    return b"X-Kvnode-Ignored-Parameters: %b\r\n" % ", ".join(names).encode()


def reject(options: QueryOptions, names: frozenset[str]) -> None:
    """Raise an ``ApiError`` if one of the named parameters restricts the request."""
    for name, values in options.values.items():
        if name in names and _restricts(name, values):
            raise _invalid(name, "not supported by this endpoint")


def reject_headers(headers: Mapping[str, str]) -> None:
    """Raise an ``ApiError`` if a write has a conditional header that may be false.

    The API has no entity tags, so ``If-None-Match`` is true for every value other than ``*``.
    """
    if headers.get(IF_MATCH):
        raise unsupported_header(IF_MATCH)
    if headers.get(IF_NONE_MATCH) == "*":
        raise unsupported_header(IF_NONE_MATCH)


def unsupported_header(name: str) -> ApiError:
    """Return the error for a conditional header that a write cannot evaluate."""
    return ApiError(400, f'Bad request: Invalid header: "{name}" - not supported by this operation')


def _restricts(name: str, values: list[str]) -> bool:
    if name in _SWITCHES:
        return not FALSE.issuperset(values)
    if name in _TENANTS:
        return not {"", "default"}.issuperset(values)
    if name == "end":  # an empty upper bound selects nothing
        return True
    if name in SELECTORS or name == "filter":  # some clients always send an empty value
        return any(values)
    return True


def _dropped(query: bytes, essential: frozenset[str], free_text: frozenset[str]) -> list[str]:
    """Return the names of the malformed pairs, which ``parse_query`` drops.

    Consul versions that were built before Go 1.17 treat a semicolon like ``&``, so each part is checked.

    Raises:
        ApiError: One of the parts is ``essential``, and does not continue a parameter in ``free_text``.
    """
    dropped = []
    for pair in filter(_MALFORMED.search, query.split(b"&")):
        names = [unquote_plus(part.partition("=")[0]) for part in pair.decode("latin-1").split(";")]
        for name in names:
            if name in essential and (names[0] not in free_text or name == "token"):
                raise _invalid(
                    name, "its value has a semicolon or an invalid % escape; percent-encode it"
                )
        dropped.append(names[0])
    return dropped


def _invalid(name: str, reason: str) -> ApiError:
    return ApiError(400, f'Bad request: Invalid query parameter: "{name}" - {reason}')
