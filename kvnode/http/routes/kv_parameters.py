"""Declares the parameters of the KV routes, and parses the requests that Consul lacks: TTLs, counters, copy
and move, and pagination.

A request without kvnode's parameters behaves as it does in Consul.
"""

from __future__ import annotations

import re
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final
from urllib.parse import quote_from_bytes

from kvnode.errors import Reason
from kvnode.gocompat.go_text import INT64_MAX, format_duration, parse_duration_ns, parse_uint, quote
from kvnode.http.conditions import REVISIONS, SELECTORS, reject
from kvnode.http.context import HttpSettings
from kvnode.http.listing.list_builder import ListResult
from kvnode.http.listing.past_lists import Moment
from kvnode.http.messages import JSON_TYPE
from kvnode.http.operations import ReadResult
from kvnode.http.parameters import (
    CONDITIONAL_HEADERS,
    DC,
    FLAG,
    IDEMPOTENCY_KEY,
    INTEGER,
    TEXT,
    Number,
    Parameter,
    conflicting_flags,
    consul_number,
    decimal,
    reject_conflicts,
)
from kvnode.http.query_options import QueryOptions
from kvnode.http.routes.session_ids import session_in_query
from kvnode.net.api_error import ApiError
from kvnode.store.commands.base import Command
from kvnode.store.commands.kv_copy import KvCopy
from kvnode.store.commands.kv_counter import KvAdd
from kvnode.store.commands.sessions import KvPut, PutMode
from kvnode.store.encoding.validation import INT64_MIN, UINT64_MAX
from kvnode.store.paging import PageRequest

REVISIONS_DEFAULT: Final = 20
REVISIONS_MAX: Final = 1000
"""The maximum number of revisions in one response."""
HISTORY_BYTES_MAX: Final = 4 * 1024 * 1024
"""The approximate limit on the value bytes in one history response."""
TTL_MAX_NS: Final = 10 * 365 * 86_400 * 10**9
NEXT_AFTER: Final = b"X-Kvnode-Next-After: %b\r\n"
_HEADER_VALUE_MAX: Final = 8_000
"""Some clients limit a header line to 8,190 bytes."""
_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[-+]\d\d:\d\d)", re.ASCII)
_CLOCK_ERROR_MAX: Final = timedelta(minutes=1)
"""A client's current time may be this far ahead of the node's."""
_BASE64_CURSOR: Final = b"\0base64:"
"""The prefix of a base64 ``after`` cursor, which is used if the percent-encoded key would be too long
for a header. Clients treat the cursor as opaque.
"""

# -- reads ----------------------------------------------------------------------------------------

RAW: Final = Parameter("raw", "Return only the raw value.", FLAG)
RECURSE: Final = Parameter("recurse", "Apply to all keys under the prefix.", FLAG)
AS_OF: Final = Parameter(
    "as_of",
    "Read the keys as they were at this index or RFC 3339 time. If the history lacks any of them, "
    "the status is 410.",
)
PARTIAL: Final = Parameter(
    "partial", "With as_of and recurse: list what the history lacks, instead of failing.", FLAG
)
_LIMIT: Final = Number(
    "limit",
    "With keys or recurse: the page size. With history: the number of revisions, 20 by "
    "default and 1000 at most.",
    {"type": "integer", "minimum": 1},
    limits=(1, UINT64_MAX),
    error="Invalid limit: must be a positive integer",
)
REVISIONS_LIMIT: Final = Number(
    _LIMIT.name,
    _LIMIT.description,
    limits=(1, REVISIONS_MAX),
    if_empty=REVISIONS_DEFAULT,
    error=f"Invalid limit: must be an integer from 1 to {REVISIONS_MAX}",
)
"""The meaning of ``limit`` with ``history``."""
_AFTER: Final = Parameter(
    "after",
    "With keys or recurse: start after this key. To get the next page, pass the value of "
    "X-Kvnode-Next-After.",
)
_REVERSE: Final = Parameter("reverse", "With keys or recurse: list in descending order.", FLAG)
_START: Final = Parameter(
    "start", "With keys or recurse: the lower bound of the key range (inclusive)."
)
_END: Final = Parameter(
    "end", "With keys or recurse: the upper bound of the key range (exclusive)."
)
COUNT: Final = Parameter("count", "With keys or recurse: return only the number of keys.", FLAG)
_PAGING: Final = (_LIMIT, _AFTER, _REVERSE, _START, _END, COUNT)
_PAGING_NAMES: Final = frozenset(parameter.name for parameter in _PAGING)
NAMES: Final = Parameter(
    "keys", "List only the key names under the prefix. Overrides recurse and raw.", FLAG
)
SEPARATOR: Final = Parameter(
    "separator", "With keys: truncate each name after the first separator that follows the prefix."
)
HISTORY: Final = Parameter("history", "Return the key's recent revisions, newest first.", FLAG)
WITH_TTL: Final = Parameter(
    "ttl", "Include the TTL: TTL and TTLIndex in entries, and X-Kvnode-TTL for a single key.", FLAG
)
READS: Final = (NAMES, SEPARATOR, HISTORY, AS_OF, PARTIAL, *_PAGING, WITH_TTL)


def parse_page(options: QueryOptions) -> PageRequest | None:
    """Parse the pagination and range parameters. Return None if there are none.

    Raises:
        ApiError: A parameter is invalid.
    """
    if _PAGING_NAMES.isdisjoint(options.values):
        return None
    limit, after = _LIMIT.parse(options), parse_cursor(options)
    start, end = _START.raw(options), _END.raw(options)
    return PageRequest(limit, after, _REVERSE.is_given(options), start, end)


def parse_cursor(options: QueryOptions) -> bytes | None:
    """Parse ``after``, the inverse of ``next_after``. Raises ``ApiError`` if it is invalid."""
    after = _AFTER.raw(options)
    if after is not None and after.startswith(_BASE64_CURSOR):
        try:
            after = b64decode(after[len(_BASE64_CURSOR) :], validate=True)
        except Base64Error as error:
            message = "Invalid after: pass the unchanged value of X-Kvnode-Next-After"
            raise ApiError(400, message) from error
    return after


def parse_moment(parameter: Parameter, options: QueryOptions) -> Moment | None:
    """Parse an index or an RFC 3339 time. Return None if the parameter is absent.

    Raises:
        ApiError: The value is neither, or the time is in the future.
    """
    text = parameter.text(options)
    if text is None:
        return None
    with suppress(ValueError):
        return Moment(parse_uint(text))
    # In a query string, the plus sign of an offset is decoded as a space.
    written = re.sub(r"(?<=\d) (?=\d\d:\d\d$)", "+", text.upper())
    try:
        time = datetime.fromisoformat(written) if _TIME.fullmatch(written) else None
    except ValueError:
        time = None
    if time is None:
        advice = "pass an index, or a time with its zone, such as 2026-03-09T08:00:00Z"
        raise ApiError(400, f"Invalid {parameter.name} index: {advice}")
    if time > datetime.now(UTC) + _CLOCK_ERROR_MAX:
        raise ApiError(410, f"the time {written} lies in the future")
    return Moment(None, (time - datetime.fromtimestamp(0, UTC)) // timedelta(microseconds=1))


def next_after(name: bytes | None) -> bytes:
    """Return the ``X-Kvnode-Next-After`` header line, or nothing for the last page."""
    if name is None:
        return b""
    quoted = quote_from_bytes(name, safe="/")
    if len(quoted) > _HEADER_VALUE_MAX or name.startswith(_BASE64_CURSOR):
        quoted = quote_from_bytes(_BASE64_CURSOR + b64encode(name), safe="/")
    return NEXT_AFTER % quoted.encode()


def json_page(listed: ListResult) -> ReadResult:
    """Return one page of a JSON list, with the cursor of the next page."""
    return ReadResult(listed.index, listed.body, next_after(listed.next_after) + JSON_TYPE)


# -- writes ---------------------------------------------------------------------------------------

FLAGS: Final = consul_number("flags", "An opaque number stored with the value. The default is 0.")
CAS: Final = consul_number(
    "cas",
    "Compare-and-set: write only if the ModifyIndex equals this. 0: only if the key is missing.",
)
ACQUIRE: Final = Parameter(
    "acquire", "Acquire the key's lock with this session ID.", excludes="cas release"
)
RELEASE: Final = Parameter(
    "release", "Release the key's lock with this session ID.", excludes="cas"
)
LOCKS: Final = (ACQUIRE, RELEASE)
_IF_INDEX: Final = consul_number(
    "if-index", "Like cas, but for acquire and release.", excludes="cas"
)
_TTL: Final = Number(
    "ttl",
    "Delete the key after this duration, such as 30s. By default it never expires.",
    TEXT,
    convert=parse_duration_ns,
)
_ADD: Final = Number(
    "add",
    "Atomically add this to the stored decimal integer and return the result. Takes no body.",
    INTEGER,
    convert=decimal(" *[-+]?[0-9]{1,25} *"),  # a plus sign in a query string is decoded as a space
    limits=(INT64_MIN, INT64_MAX),
    error="Invalid add {value}: must be an integer from -2^63 to 2^63-1",
    excludes="acquire copy flags if-index keep move overwrite recurse release",
)
_KEEP: Final = Parameter(
    "keep",
    "With acquire or release: keep the current value and flags. Takes no body.",
    FLAG,
    excludes="flags",
)
COPY: Final = Parameter(
    "copy",
    "Copy this key (with recurse, this prefix) to the key in the path. Takes no body.",
    excludes="acquire flags if-index keep move release ttl",
)
MOVE: Final = Parameter(
    "move",
    "Like copy, but also delete the source atomically.",
    excludes="acquire flags if-index keep release ttl",
)
_EXTENSIONS: Final = (_IF_INDEX, _KEEP, _TTL, _ADD, COPY, MOVE)
EXTENDED_WRITES: Final = frozenset(parameter.name for parameter in _EXTENSIONS)
"""The parameters that make a PUT one of kvnode's own."""
OVERWRITE: Final = Parameter(
    "overwrite", "With copy or move: replace existing keys instead of rejecting the request.", FLAG
)
_EVERY_WRITE: Final = (IDEMPOTENCY_KEY, *CONDITIONAL_HEADERS, DC)
WRITES: Final = (
    FLAGS,
    CAS,
    *LOCKS,
    *_EXTENSIONS,
    Parameter("recurse", "With copy or move: treat the source and the target as prefixes.", FLAG),
    OVERWRITE,
    *_EVERY_WRITE,
)
DELETES: Final = (
    RECURSE,
    consul_number(
        "cas", "Delete only if the ModifyIndex equals this. Deleting a missing key succeeds."
    ),
    *_EVERY_WRITE,
)


def parse_put(key: bytes, options: QueryOptions, body: bytes, settings: HttpSettings) -> Command:
    """Parse a PUT that has one of ``EXTENDED_WRITES``.

    Raises:
        ApiError: A parameter is invalid, or the parameters conflict.
    """
    reject_conflicts(options, (*LOCKS, *_EXTENSIONS))
    if COPY.is_given(options) or MOVE.is_given(options):
        return _parse_copy(key, COPY if COPY.is_given(options) else MOVE, options, body, settings)
    if not key:
        raise ApiError(400, "Missing key name")
    if _ADD.is_given(options):
        return _parse_add(key, options, body, settings)
    return _parse_general(key, options, body, settings)


def _parse_general(key: bytes, options: QueryOptions, body: bytes, settings: HttpSettings) -> KvPut:
    verb = (
        "acquire" if ACQUIRE.is_given(options) else "release" if RELEASE.is_given(options) else ""
    )
    keep = _KEEP.is_given(options)
    if keep and not verb:
        raise ApiError(400, "?keep requires ?acquire or ?release")
    if keep and body:
        raise ApiError(400, "?keep preserves the stored value, so the request takes no body")
    flags = FLAGS.parse(options) or 0
    cas = (_IF_INDEX if _IF_INDEX.is_given(options) else CAS).parse(options)
    put = KvPut(key, body, flags, cas, keep=keep, ttl_ns=_ttl_ns(options, settings))
    if not verb:
        return put
    return put._replace(
        session=session_in_query(options, verb),
        mode=PutMode.LOCK if verb == "acquire" else PutMode.UNLOCK,
    )


def _ttl_ns(options: QueryOptions, settings: HttpSettings) -> int:
    ttl_ns = _TTL.parse(options)
    return 0 if ttl_ns is None else check_ttl(ttl_ns, options.values["ttl"][0], settings)


def check_ttl(ttl_ns: int, written: str, settings: HttpSettings) -> int:
    """Return a key's TTL, or raise an ``ApiError`` if it is out of range."""
    min_ns = max(1, round(settings.key_ttl_min_s * 10**9))
    if ttl_ns < min_ns:
        reason = f"the minimum is {format_duration(min_ns)} (setting key_ttl_min_s)"
    elif ttl_ns > TTL_MAX_NS:
        reason = f"the maximum is {format_duration(TTL_MAX_NS)}"
    else:
        return ttl_ns
    raise ApiError(400, f"Invalid ttl {quote(written)}: {reason}")


def _parse_add(key: bytes, options: QueryOptions, body: bytes, settings: HttpSettings) -> KvAdd:
    if body:
        raise ApiError(400, "?add changes the stored number, so the request takes no body")
    return KvAdd(key, _ADD.parse(options) or 0, CAS.parse(options), _ttl_ns(options, settings))


def _parse_copy(
    key: bytes, parameter: Parameter, options: QueryOptions, body: bytes, settings: HttpSettings
) -> KvCopy:
    verb, tree = parameter.name, RECURSE.is_on(options)
    reject(options, REVISIONS | SELECTORS if tree else REVISIONS)
    source = parameter.raw(options)
    if not source:
        raise ApiError(400, f"Missing key name: ?{verb}=<source>", reason=Reason.SOURCE_EMPTY)
    if source == key:
        raise ApiError(
            400, f"source and target of ?{verb} are the same", reason=Reason.SOURCE_IS_TARGET
        )
    if not key and not tree:
        raise ApiError(400, "Missing key name")
    if body:
        raise ApiError(
            400, f"?{verb} takes the value from the source, so the request takes no body"
        )
    if tree and CAS.is_given(options):
        raise conflicting_flags(options)
    return KvCopy(
        source,
        key,
        tree,
        parameter is MOVE,
        OVERWRITE.is_on(options),
        CAS.parse(options),
        settings.copy_keys_max,
        settings.copy_bytes_max,
        settings.key_bytes_max,
    )
