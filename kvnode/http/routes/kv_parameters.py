"""Parses the KV parameters that Consul lacks: TTLs, counters, copy and move, pagination and history.

A request without these parameters behaves as it does in Consul.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from typing import Final
from urllib.parse import quote_from_bytes

from kvnode.gocompat.go_text import INT64_MAX, format_duration, parse_duration_ns, parse_uint, quote
from kvnode.http.conditions import REVISIONS, SELECTORS, reject
from kvnode.http.context import HttpSettings
from kvnode.http.parameters import FLAG, INTEGER, NUMBER, Parameter
from kvnode.http.query_options import QueryOptions
from kvnode.http.query_string import encode_query
from kvnode.http.routes.session_ids import session_in_query
from kvnode.net.api_error import ApiError
from kvnode.store.commands.base import Command
from kvnode.store.commands.kv_copy import KvCopy
from kvnode.store.commands.kv_counter import KvAdd
from kvnode.store.commands.sessions import KvPut, PutMode
from kvnode.store.encoding.validation import INT64_MIN
from kvnode.store.paging import PageRequest

WRITE_PARAMETERS: Final = (
    Parameter("if-index", "Like cas, but for acquire and release."),
    Parameter(
        "keep", "With acquire or release: keep the current value and flags. Takes no body.", FLAG
    ),
    Parameter(
        "ttl", "Delete the key after this duration, such as 30s. By default it never expires."
    ),
    Parameter(
        "add",
        "Atomically add this to the stored decimal integer and return the result. Takes no body.",
        INTEGER,
    ),
    Parameter(
        "copy",
        "Copy this key (with recurse, this prefix) to the key in the path. Takes no body.",
    ),
    Parameter("move", "Like copy, but also delete the source atomically."),
)
COPY_PARAMETERS: Final = (
    Parameter("recurse", "With copy or move: treat the source and the target as prefixes.", FLAG),
    Parameter(
        "overwrite",
        "With copy or move: replace existing keys instead of rejecting the request.",
        FLAG,
    ),
)
PAGE_PARAMETERS: Final = (
    Parameter(
        "limit",
        "With keys or recurse: the page size. With history: the number of revisions, 20 by "
        "default and 1000 at most.",
        {"type": "integer", "minimum": 1},
    ),
    Parameter(
        "after",
        "With keys or recurse: start after this key. To get the next page, pass the value of "
        "X-Kvnode-Next-After.",
    ),
    Parameter("reverse", "With keys or recurse: list in descending order.", FLAG),
    Parameter("start", "With keys or recurse: the lower bound of the key range (inclusive)."),
    Parameter("end", "With keys or recurse: the upper bound of the key range (exclusive)."),
    Parameter("count", "With keys or recurse: return only the number of keys.", FLAG),
)
LIMIT_DEFAULT: Final = 20
LIMIT_MAX: Final = 1000
"""The maximum number of revisions in one response."""
HISTORY_BYTES_MAX: Final = 4 * 1024 * 1024
"""The approximate limit on the value bytes in one history response."""

PAST_PARAMETERS: Final = (
    Parameter("history", "Return the key's recent revisions, newest first.", FLAG),
    Parameter(
        "as_of",
        "Read the key as it was at this index. An index outside the retained history gets 410.",
        NUMBER,
    ),
)
WRITES: Final = frozenset(parameter.name for parameter in WRITE_PARAMETERS)
LISTS: Final = frozenset(parameter.name for parameter in PAGE_PARAMETERS)
TTL_MAX_NS: Final = 10 * 365 * 86_400 * 10**9
NEXT_AFTER: Final = b"X-Kvnode-Next-After: %b\r\n"
_HEADER_VALUE_MAX: Final = 8_000
"""Some clients limit a header line to 8,190 bytes."""
_BASE64_CURSOR: Final = b"\0base64:"
"""The prefix of a base64 ``after`` cursor, which is used if the percent-encoded key would be too long
for a header. Clients treat the cursor as opaque.
"""

_VERBS: Final = ("acquire", "add", "copy", "move", "release")
"""The mutually exclusive variants of a PUT."""
_CONDITIONS: Final = ("cas", "if-index")
_NOT_WITH: Final = {
    "add": ("flags", "if-index", "keep", "overwrite", "recurse"),
    "copy": ("flags", "if-index", "keep", "ttl"),
    "move": ("flags", "if-index", "keep", "ttl"),
    "keep": ("flags",),
    "acquire": ("cas",),
    "release": ("cas",),
}
_INTEGER: Final = re.compile(r"[-+]?[0-9]{1,25}").fullmatch


def parse_page(options: QueryOptions) -> PageRequest | None:
    """Parse the pagination and range parameters. Return None if there are none.

    Raises:
        ApiError: A parameter is invalid.
    """
    values = options.values
    if LISTS.isdisjoint(values):
        return None
    limit = None
    if "limit" in values:
        try:
            limit = parse_uint(values["limit"][0])
        except ValueError:
            limit = 0
        if not limit:
            raise ApiError(400, "Invalid limit: must be a positive integer")
    after = _bytes(options, "after")
    if after is not None and after.startswith(_BASE64_CURSOR):
        try:
            after = b64decode(after[len(_BASE64_CURSOR) :], validate=True)
        except Base64Error as error:
            message = "Invalid after: pass the unchanged value of X-Kvnode-Next-After"
            raise ApiError(400, message) from error
    return PageRequest(
        limit,
        after,
        "reverse" in values,
        _bytes(options, "start"),
        _bytes(options, "end"),
    )


def _bytes(options: QueryOptions, name: str) -> bytes | None:
    value = options.first(name)
    return None if value is None else value.encode("utf-8", "surrogateescape")


def next_after(name: bytes | None) -> bytes:
    """Return the ``X-Kvnode-Next-After`` header line, or nothing for the last page."""
    if name is None:
        return b""
    quoted = quote_from_bytes(name, safe="/")
    if len(quoted) > _HEADER_VALUE_MAX or name.startswith(_BASE64_CURSOR):
        quoted = quote_from_bytes(_BASE64_CURSOR + b64encode(name), safe="/")
    return NEXT_AFTER % quoted.encode()


def parse_put(key: bytes, options: QueryOptions, body: bytes, settings: HttpSettings) -> Command:
    """Parse a PUT that has one of ``WRITE_PARAMETERS``.

    Raises:
        ApiError: A parameter is invalid, or the parameters conflict.
    """
    values = options.values
    verbs = [name for name in _VERBS if name in values]
    conditions = [name for name in _CONDITIONS if name in values]
    conflicts = len(verbs) > 1 or len(conditions) > 1
    for name in (*verbs, "keep"):
        if name in values:
            conflicts = conflicts or any(other in values for other in _NOT_WITH.get(name, ()))
    if conflicts:
        raise ApiError(400, f"Conflicting flags: {encode_query(values)}\n")
    verb = verbs[0] if verbs else ""
    if verb in ("copy", "move"):
        return _parse_copy(key, verb, options, body, settings)
    if not key:
        raise ApiError(400, "Missing key name")
    if verb == "add":
        return _parse_add(key, options, body, settings)
    return _parse_general(key, verb, options, body, settings)


def _parse_general(
    key: bytes, verb: str, options: QueryOptions, body: bytes, settings: HttpSettings
) -> KvPut:
    values = options.values
    keep = "keep" in values
    if keep and not verb:
        raise ApiError(400, "?keep requires ?acquire or ?release")
    if keep and body:
        raise ApiError(400, "?keep preserves the stored value, so the request takes no body")
    condition = "if-index" if "if-index" in values else "cas"
    put = KvPut(
        key,
        body,
        options.number("flags") or 0,
        options.number(condition),
        keep=keep,
        ttl_ns=_ttl_ns(options, settings),
    )
    if not verb:
        return put
    return put._replace(
        session=session_in_query(options, verb),
        mode=PutMode.LOCK if verb == "acquire" else PutMode.UNLOCK,
    )


def _ttl_ns(options: QueryOptions, settings: HttpSettings) -> int:
    raw = options.first("ttl")
    if raw is None:
        return 0
    try:
        ttl_ns = parse_duration_ns(raw)
    except ValueError as error:
        raise ApiError(400, f"Invalid ttl: {error}") from error
    min_ns = max(1, round(settings.key_ttl_min_s * 10**9))
    if ttl_ns < min_ns:
        shortest = f"the minimum is {format_duration(min_ns)} (setting key_ttl_min_s)"
        raise ApiError(400, f"Invalid ttl {quote(raw)}: {shortest}")
    if ttl_ns > TTL_MAX_NS:
        longest = f"the maximum is {format_duration(TTL_MAX_NS)}"
        raise ApiError(400, f"Invalid ttl {quote(raw)}: {longest}")
    return ttl_ns


def _parse_add(key: bytes, options: QueryOptions, body: bytes, settings: HttpSettings) -> KvAdd:
    raw = options.values["add"][0]
    if body:
        raise ApiError(400, "?add changes the stored number, so the request takes no body")
    # A plus sign in a query string is decoded as a space.
    found = _INTEGER(raw.strip(" "))
    delta = int(found[0]) if found else INT64_MAX + 1
    if not INT64_MIN <= delta <= INT64_MAX:
        raise ApiError(400, f"Invalid add {quote(raw)}: must be an integer from -2^63 to 2^63-1")
    return KvAdd(key, delta, options.number("cas"), _ttl_ns(options, settings))


def _parse_copy(
    key: bytes, verb: str, options: QueryOptions, body: bytes, settings: HttpSettings
) -> KvCopy:
    values = options.values
    tree = options.is_on("recurse")
    reject(options, REVISIONS | SELECTORS if tree else REVISIONS)
    source = _bytes(options, verb)
    if not source:
        raise ApiError(400, f"Missing key name: ?{verb}=<source>")
    if source == key:
        raise ApiError(400, f"source and target of ?{verb} are the same")
    if not key and not tree:
        raise ApiError(400, "Missing key name")
    if body:
        raise ApiError(
            400, f"?{verb} takes the value from the source, so the request takes no body"
        )
    if tree and "cas" in values:
        raise ApiError(400, f"Conflicting flags: {encode_query(values)}\n")
    return KvCopy(
        source,
        key,
        tree,
        verb == "move",
        options.is_on("overwrite"),
        options.number("cas"),
        settings.copy_keys_max,
        settings.copy_bytes_max,
        settings.key_bytes_max,
    )


def parse_as_of(options: QueryOptions) -> int | None:
    """Return the ``as_of`` index, or None if it is absent.

    Raises:
        ApiError: The value is not a valid index.
    """
    raw = options.first("as_of")
    if raw is None:
        return None
    try:
        return parse_uint(raw)
    except ValueError as error:
        raise ApiError(400, "Invalid as_of index") from error


def parse_limit(options: QueryOptions) -> int:
    """Return the requested number of revisions.

    Raises:
        ApiError: The value is not an integer from 1 to ``LIMIT_MAX``.
    """
    raw = options.first("limit")
    try:
        limit = parse_uint(raw) if raw else LIMIT_DEFAULT
    except ValueError:
        limit = 0
    if not 1 <= limit <= LIMIT_MAX:
        raise ApiError(400, f"Invalid limit: must be an integer from 1 to {LIMIT_MAX}")
    return limit
