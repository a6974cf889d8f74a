"""Parses the KV requests that Consul lacks: TTLs, counters, copy and move, and pagination.

A request without kvnode's parameters behaves as it does in Consul.
"""

import re
from base64 import b64decode, b64encode
from binascii import Error as Base64Error
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final
from urllib.parse import quote_from_bytes

from kvnode.common import limits
from kvnode.common.gocompat.go_text import format_duration, parse_uint, quote
from kvnode.common.net.api_error import ApiError
from kvnode.errors import Reason
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.key_parameters import (
    ACQUIRE,
    ADD,
    AFTER,
    CAS,
    COPY,
    END,
    EXTENSIONS,
    FLAGS,
    IF_INDEX,
    KEEP,
    LIMIT,
    LOCKS,
    MOVE,
    OVERWRITE,
    PAGING_NAMES,
    QUEUE,
    RECURSE,
    RELEASE,
    REVERSE,
    START,
    TTL,
)
from kvnode.server.api.http.listing.list_builder import ListResult
from kvnode.server.api.http.listing.past_lists import Moment
from kvnode.server.api.http.messages import JSON_TYPE
from kvnode.server.api.http.operations import ReadResult, Write
from kvnode.server.api.http.parameters import (
    Parameter,
    conflicting_flags,
    reject_conflicts,
)
from kvnode.server.api.http.query_options import QueryOptions
from kvnode.server.api.http.routes.sessions.session_ids import session_in_query
from kvnode.server.api.http.unimplemented_options import REVISIONS, SELECTORS, reject
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.kv_counter import KvAdd
from kvnode.server.core.store.commands.sessions import KvPut, PutMode
from kvnode.server.core.store.paging import PageRequest
from kvnode.server.replication.replica.locks.queues import WAIT_MAX_S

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


def parse_page(options: QueryOptions) -> PageRequest | None:
    """Parse the pagination and range parameters. Return None if there are none.

    Raises:
        ApiError: A parameter is invalid.
    """
    if PAGING_NAMES.isdisjoint(options.values):
        return None
    limit, after = LIMIT.parse(options), parse_cursor(options)
    start, end = START.raw(options), END.raw(options)
    return PageRequest(limit, after, REVERSE.is_given(options), start, end)


def parse_cursor(options: QueryOptions) -> bytes | None:
    """Parse ``after``, the inverse of ``next_after``. Raises ``ApiError`` if it is invalid."""
    after = AFTER.raw(options)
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


def parse_put(key: bytes, options: QueryOptions, body: bytes, settings: HttpSettings) -> Command:
    """Parse a PUT that has one of ``EXTENDED_WRITES``.

    Raises:
        ApiError: A parameter is invalid, or the parameters conflict.
    """
    reject_conflicts(options, (*LOCKS, *EXTENSIONS))
    if COPY.is_given(options) or MOVE.is_given(options):
        return _parse_copy(key, COPY if COPY.is_given(options) else MOVE, options, body, settings)
    if not key:
        raise ApiError(400, "Missing key name")
    if ADD.is_given(options):
        return _parse_add(key, options, body, settings)
    return _parse_general(key, options, body, settings)


def queued(acquire: Write, options: QueryOptions, body: bytes) -> Write:
    """Return an acquire that waits in the key's queue. Raises ``ApiError`` if the request is invalid."""
    try:
        limits.QUEUED_VALUE.check(len(body))
    except limits.LimitError as error:
        raise ApiError(400, f"{error}; write the value after acquiring the lock") from None
    queue_s = min((QUEUE.parse(options) or 0) / 1e9, WAIT_MAX_S)
    return Write(acquire.command, acquire.build_response, acquire.v1, queue_s=queue_s)


def _parse_general(key: bytes, options: QueryOptions, body: bytes, settings: HttpSettings) -> KvPut:
    verb = (
        "acquire" if ACQUIRE.is_given(options) else "release" if RELEASE.is_given(options) else ""
    )
    keep = KEEP.is_given(options)
    if keep and not verb:
        raise ApiError(400, "?keep requires ?acquire or ?release")
    if keep and body:
        raise ApiError(400, "?keep preserves the stored value, so the request takes no body")
    flags = FLAGS.parse(options) or 0
    cas = (IF_INDEX if IF_INDEX.is_given(options) else CAS).parse(options)
    put = KvPut(key, body, flags, cas, keep=keep, ttl_ns=_ttl_ns(options, settings))
    if not verb:
        return put
    return put._replace(
        session=session_in_query(options, verb),
        mode=PutMode.LOCK if verb == "acquire" else PutMode.UNLOCK,
    )


def _ttl_ns(options: QueryOptions, settings: HttpSettings) -> int:
    ttl_ns = TTL.parse(options)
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
    return KvAdd(key, ADD.parse(options) or 0, CAS.parse(options), _ttl_ns(options, settings))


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
