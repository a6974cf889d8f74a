"""The KV routes, ``/v1/kv/…`` and ``/kv/…``.

``/v1/kv`` is Consul's API. ``/kv`` is a simpler one for use with curl: request and response bodies are
the raw value, and the status reports the outcome. Their parameters are declared in ``key_parameters``.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, final

from kvnode.common.gocompat.go_text import format_duration, quote
from kvnode.common.net.api_error import ApiError
from kvnode.server.api.http import errors
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.key_parameters import (
    ACQUIRE,
    AS_OF,
    CAS,
    CHANGED_SINCE,
    COPY,
    COUNT,
    DELETES,
    EXTENDED_WRITES,
    FLAGS,
    HISTORY,
    LOCKS,
    MOVE,
    NAMES,
    OVERWRITE,
    PARTIAL,
    QUEUE,
    RAW,
    READS,
    RECURSE,
    RELEASE,
    REVISIONS_DEFAULT,
    REVISIONS_LIMIT,
    SEPARATOR,
    SEPERATOR,
    WITH_TTL,
    WRITES,
)
from kvnode.server.api.http.kv_serializers import entry_json, revisions_json, timed_entry_json
from kvnode.server.api.http.listing.key_lists import UNREADABLE, KeyListQuery, PrefixIndexQuery
from kvnode.server.api.http.listing.list_builder import ListResult
from kvnode.server.api.http.listing.past_lists import Moment, PastListQuery
from kvnode.server.api.http.messages import JSON_TYPE, TEXT_TYPE, VARY, Response
from kvnode.server.api.http.operations import (
    KEYS,
    ChangedSince,
    Listing,
    Operation,
    Read,
    ReadResult,
    Request,
    WatchCondition,
    Write,
)
from kvnode.server.api.http.parameters import (
    BLOCKING,
    CONSISTENT,
    MAX_STALE,
    PRETTY,
    STALE,
    conflicting_flags,
    reject_conflicts,
)
from kvnode.server.api.http.query_options import (
    QueryOptions,
    parse_options,
    reject_namespace,
    size_of,
)
from kvnode.server.api.http.route_permissions import data_permissions_only
from kvnode.server.api.http.router import Group, Route, declare
from kvnode.server.api.http.routes.keys import kv_parameters, preconditions
from kvnode.server.api.http.routes.sessions import session_ids
from kvnode.server.api.http.unimplemented_options import (
    IF_MATCH,
    IF_NONE_MATCH,
    REVISIONS,
    SELECTORS,
    reject,
)
from kvnode.server.core.acl.filtered_store import (
    authorizer_of,
    require_permissions,
    unfiltered_store,
    unreadable_prefix,
)
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.cache.read_cache import EncodedKey
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.sessions import KvLock, KvPut, KvUnlock, PutMode
from kvnode.server.core.store.encoding.records import KV, KVPair, decode_key, named, ttl_of
from kvnode.server.core.store.paging import PageRequest
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result
from kvnode.server.replication.replica.facade import ReadView

V1_PREFIX: Final = b"/v1/kv/"
OWN_PREFIX: Final = b"/kv/"

_SANDBOX: Final = b"X-Content-Type-Options: nosniff\r\nContent-Security-Policy: sandbox\r\n"
"""The headers of a raw value, which keep a browser from executing stored HTML."""
_RAW_TYPE: Final = b"Content-Type: text/plain\r\n" + _SANDBOX
_UTF8_TYPE: Final = TEXT_TYPE + _SANDBOX
"""Without a charset, browsers and Python's requests decode a value as Latin-1."""
_DENIED_HEAD: Final = b"X-Kvnode-Denied: prefix\r\n"
"""Marks a list that is empty because of the token's rules. Consul's clients expect 404 or 200, not 403."""
_WRITE_HEAD: Final = VARY + JSON_TYPE + b"X-Kvnode-Index: %d\r\n"
_OWN_WRITE_HEAD: Final = TEXT_TYPE + b"X-Kvnode-Index: %d\r\n"
_PLAIN: Final = {query: parse_options(query) for query in (b"", b"consistent", b"stale")}
"""The pre-parsed query strings that select at most a consistency mode."""
_READ_BYTES: Final = 200
_LIST_BYTES: Final = 800
"""The memory of the operation that reads a key, and of one that lists keys."""
_MISSING_KEY: Final = "Missing key name"
_NOT_HELD: Final = "not released: this session does not hold the key"
_NOT_LOCKED: Final = "not locked: another session holds the key, or its lock-delay has not passed"


class KeyRoutes:
    """The handlers for keys."""

    def __init__(self, settings: HttpSettings) -> None:
        self._settings = settings

    def routes(self) -> tuple[Route, ...]:
        """Return the routes under ``/v1/kv/`` and ``/kv/``."""
        v1, own = V1_PREFIX.decode(), OWN_PREFIX.decode()
        reads = (RAW, RECURSE, *READS, *BLOCKING)
        own_reads = (*READS, CONSISTENT, STALE, MAX_STALE)
        writes = (*WRITES, PRETTY)
        read = "Read a key, or all keys under a prefix"
        write = "Write, lock, unlock, increment, copy or move a key"
        delete = "Delete a key, or all keys under a prefix"
        parse = self._parse
        declared = (
            Route("GET", v1, parse, reads, summary=read),
            Route("PUT", v1, parse, writes, large_body=True, summary=write),
            Route("POST", v1, parse, writes, large_body=True, summary=write, listed=False),
            Route("DELETE", v1, parse, (*DELETES, PRETTY), summary=delete),
            Route("GET", own, parse, own_reads, summary=read, warning=_read_warning),
            Route("PUT", own, parse, WRITES, large_body=True, summary=write, warning=_put_warning),
            Route("POST", own, parse, WRITES, large_body=True, summary=write, warning=_put_warning),
            Route("DELETE", own, parse, DELETES, summary=delete, warning=_delete_warning),
        )
        return declare(
            declared,
            needs=data_permissions_only,
            group=Group.KEYS,
            consul_path=v1,
            is_never_delayed=_is_release,
        )

    def _parse(self, request: Request) -> Operation | Response:
        path, headers = request.path, request.headers
        if path.startswith(V1_PREFIX):
            reject_namespace(headers)
        parsed = parse_decoded(request.method, path, request.query, request.body, self._settings)
        if isinstance(parsed, Write) and (IF_NONE_MATCH in headers or IF_MATCH in headers):
            return preconditions.with_headers(parsed, headers, self._settings)
        return parsed


def _is_release(request: Request) -> bool:
    return request.method in ("PUT", "POST") and RELEASE.is_given(request.options)


# -- warnings about requests to /kv that probably do not do what was meant ------------------------


def _read_warning(path: bytes, query: bytes) -> str:
    if path.endswith(b"/") and not NAMES.is_given(parse_options(query)):
        return "this reads one key whose name ends in a slash; add ?keys to list the folder"
    return ""


def _put_warning(_path: bytes, query: bytes) -> str:
    if "value" in parse_options(query).values:
        return "?value is ignored; send the value as the request body, as with curl -d VALUE"
    return ""


def _delete_warning(path: bytes, query: bytes) -> str:
    if path.endswith(b"/") and not RECURSE.is_given(parse_options(query)):
        return "this deletes one key whose name ends in a slash; add ?recurse to delete the folder"
    return ""


# -- parsing --------------------------------------------------------------------------------------


def parse_decoded(
    method: str, path: bytes, raw_query: bytes, body: bytes, settings: HttpSettings
) -> Operation | Response:
    """Parse a request whose path ``paths.resolve`` has already decoded and checked.

    Raises:
        ApiError: The request is invalid.
    """
    v1 = path.startswith(V1_PREFIX)
    key = path[7:] if v1 else path[4:]
    plain = _PLAIN.get(raw_query)
    if plain is not None and 0 < len(key) <= settings.key_bytes_max:  # the common case
        if method == "GET":
            return Read(plain, _KeyReader(key, v1, not v1, None), None, v1, _READ_BYTES + len(key))
        if method == "PUT" and not raw_query:
            return _write(named(KvSet, (key, body, 0, None)), v1)
    options = parse_options(raw_query).validated()
    values = options.values
    reads = method in {"GET", "HEAD"}
    if options.enterprise and (
        key or not reads or RECURSE.is_given(options) or NAMES.is_given(options)
    ):
        raise ApiError(400, options.enterprise)
    parsed: Operation | Response
    if reads:
        parsed = _parse_get(v1, key, options)
    elif method in {"PUT", "POST"}:
        parsed = _parse_put(v1, key, options, body, settings)
        if QUEUE.is_given(options) and ACQUIRE.is_given(options) and isinstance(parsed, Write):
            parsed = kv_parameters.queued(parsed, options, body)
    else:
        assert method == "DELETE", "the servers pass no other method"
        parsed = _write(_parse_delete(key, options), v1)
    if len(key) > settings.key_bytes_max:
        raise ApiError(400, errors.key_too_long(len(key), settings))
    if values and (v1 or not reads):
        options.check_datacenter(settings.datacenter)
    return parsed


def _parse_get(v1: bool, key: bytes, options: QueryOptions) -> Read:
    past = HISTORY.is_given(options) or AS_OF.is_given(options)
    is_list = NAMES.is_given(options) or (RECURSE.is_given(options) and v1)
    if past:
        if HISTORY.is_given(options) and any(
            each.is_given(options) for each in (AS_OF, NAMES, RECURSE)
        ):
            raise ApiError(400, "history cannot be combined with as_of, keys or recurse")
        if RECURSE.is_given(options) and not is_list:
            raise ApiError(400, "/kv returns one value; use /v1/kv for recurse, or add ?keys")
        if options.index:
            message = "index (a blocking query) cannot be combined with history or as_of"
            raise ApiError(400, message)
    if is_list:
        return _parse_list(v1, key, options)
    if not key:
        hint = "" if v1 or past else "; add ?keys to list all keys"
        raise ApiError(400, _MISSING_KEY + hint)
    if HISTORY.is_given(options):
        limit = REVISIONS_LIMIT.parse(options) or REVISIONS_DEFAULT
        return Read(options, partial(_read_history, key, v1, limit), v1=v1)
    raw = not v1 or RAW.is_given(options)
    return Read(
        options,
        _KeyReader(key, v1, raw, kv_parameters.parse_moment(AS_OF, options)),
        _watch(key, options, is_list=False) if v1 and options.index else None,
        v1,
        0 if past else _READ_BYTES + len(key) + size_of(options),
    )


def _parse_list(v1: bool, key: bytes, options: QueryOptions) -> Read:
    # Consul also accepts the misspelling, but the correct spelling takes precedence.
    separator = SEPARATOR if SEPARATOR.is_given(options) else SEPERATOR
    cut = (separator.raw(options) or b"") if NAMES.is_given(options) else None
    page = kv_parameters.parse_page(options)
    as_of = kv_parameters.parse_moment(AS_OF, options)
    if as_of is not None:
        return Read(options, partial(_list_past, key, v1, cut, page, as_of), v1=v1)
    query = _list_query(key, cut, page, options)
    listing = Listing(query, partial(_listed, v1, query))
    watch = _watch(key, options, is_list=True) if v1 and options.index else None
    return Read(options, _constant(listing), watch, v1, _LIST_BYTES + len(key) + size_of(options))


def _parse_put(
    v1: bool, key: bytes, options: QueryOptions, body: bytes, settings: HttpSettings
) -> Write | Response:
    values = options.values
    is_copy = COPY.is_given(options) or MOVE.is_given(options)
    if OVERWRITE.is_given(options) and not OVERWRITE.is_on(options) and not is_copy:
        raise ApiError(400, "?overwrite requires ?copy or ?move; to only create a key, use ?cas=0")
    if not EXTENDED_WRITES.isdisjoint(values):
        return _write(kv_parameters.parse_put(key, options, body, settings), v1)
    if not key:
        raise ApiError(400, _MISSING_KEY)
    if not values:
        return _write(KvSet(key, body), v1)
    reject_conflicts(options, LOCKS)
    flags, cas = FLAGS.parse(options) or 0, CAS.parse(options)
    if ACQUIRE.is_given(options):
        session = session_ids.session_in_query(options, "acquire")
        return _write(KvLock(key, body, session, flags), v1)
    if RELEASE.is_given(options):
        try:
            session = session_ids.session_in_query(options, "release")
        except ApiError:
            if not RELEASE.text(options):
                raise
            # An invalid session ID cannot hold the lock, so Consul returns false instead of an error.
            if not v1:
                raise ApiError(409, _NOT_HELD) from None
            return Response(200, VARY + JSON_TYPE, b"false\n" if options.pretty else b"false")
        return _write(KvUnlock(key, body, session, flags), v1)
    return _write(KvSet(key, body, flags, cas), v1)


def _parse_delete(key: bytes, options: QueryOptions) -> Command:
    reject(options, REVISIONS)
    if RECURSE.is_on(options):
        if CAS.is_given(options):
            raise conflicting_flags(options)
        reject(options, SELECTORS)
        return KvDeleteTree(key)
    if not key:
        raise ApiError(400, _MISSING_KEY)
    return KvDelete(key, CAS.parse(options))


# -- reads: called inside the replica's read callback ---------------------------------------------


def _watch(key: bytes, options: QueryOptions, *, is_list: bool) -> WatchCondition:
    """Return a watch that waits until the read's index exceeds the client's."""
    return WatchCondition(KEYS, key, is_list, partial(_has_changed, key, options.index, is_list))


def _has_changed(
    key: bytes, index: int, is_list: bool, store: ReadableStore, changed_since: ChangedSince
) -> bool | Listing:
    if index >= store.kv_index():
        return False
    if not is_list:
        pair = store.get(key)
        return (store.key_index(pair) if pair is not None else store.kv_index()) > index
    if not key:
        return True
    changed = changed_since(index, key)
    return Listing(PrefixIndexQuery(key), store=store) if changed is None else changed


@final
class _KeyReader:
    """Reads one key. It takes less memory than a closure, which matters because cached lines retain it."""

    __slots__ = ("_as_of", "_key", "_raw", "_v1")

    def __init__(self, key: bytes, v1: bool, raw: bool, as_of: Moment | None) -> None:
        """With ``raw``, the result has only the value."""
        self._key, self._v1, self._raw, self._as_of = key, v1, raw, as_of

    def __call__(self, store: ReadableStore, _view: ReadView, options: QueryOptions) -> ReadResult:
        if self._as_of is not None:
            return _read_past_key(self._key, self._v1, self._raw, self._as_of, store, options)
        return _read_key(self._key, self._v1, self._raw, store, options)


def _read_key(
    key: bytes, v1: bool, raw: bool, store: ReadableStore, options: QueryOptions
) -> ReadResult:
    with_ttl = bool(options.values) and WITH_TTL.is_given(options)
    keys = None if raw or with_ttl else store.cache.keys
    if keys is not None and (cached := keys.get(key)) is not None:
        rules = authorizer_of(store)
        if rules is None or rules.allows("key", Access.READ, key):
            return ReadResult(cached.index, cached.body)
    pair = store.get(key)
    if pair is None:
        return ReadResult(store.kv_index(), b"", b"", 404)
    result = _key_result(pair, store.key_index(pair), store.ttl(key) if with_ttl else None, v1, raw)
    if keys is not None:
        keys.offer(key, EncodedKey(result.index, result.body))
    return result


def _read_past_key(
    key: bytes, v1: bool, raw: bool, as_of: Moment, store: ReadableStore, options: QueryOptions
) -> ReadResult:
    require_permissions(store, [Permission("key", Access.READ, key)])
    past = unfiltered_store(store).past()
    record = past.record(key, as_of.resolve(past))
    if not record:
        return ReadResult(store.kv_index(), b"", b"", 404)
    pair, ttl = decode_key(KV + key, record), ttl_of(record) if WITH_TTL.is_given(options) else None
    return _key_result(pair, store.key_index(pair), ttl, v1, raw)


def _key_result(
    pair: KVPair, index: int, ttl: tuple[int, int] | None, v1: bool, raw: bool
) -> ReadResult:
    head = b"" if ttl is None else b"X-Kvnode-TTL: %b\r\n" % format_duration(ttl[1]).encode()
    if raw:
        if not v1:
            head += b"X-Kvnode-Index: %d\r\n" % pair.modify_index
            head += b"X-Kvnode-Flags: %d\r\n" % pair.flags
        kind = _UTF8_TYPE if not v1 and _is_utf8(pair.value) else _RAW_TYPE
        return ReadResult(index, pair.value, kind + head)
    body = b"[%b]" % (entry_json(pair) if ttl is None else timed_entry_json(pair, ttl))
    return ReadResult(index, body, JSON_TYPE + head)


def _is_utf8(value: bytes) -> bool:
    if value.isascii():  # the common case, which allocates nothing
        return True
    try:
        value.decode()
    except UnicodeDecodeError:
        return False
    return True


def _read_history(
    key: bytes, v1: bool, limit: int, store: ReadableStore, _: ReadView, _options: QueryOptions
) -> ReadResult:
    """Return a key's newest revisions, or 404 if the history has none."""
    revisions = store.history(key, limit=limit, bytes_max=kv_parameters.HISTORY_BYTES_MAX)
    head = b"X-Kvnode-Oldest-Index: %d\r\n" % store.history_floor()
    if not revisions.complete:
        head += b"X-Kvnode-More: true\r\n"
    if not revisions.found:
        return ReadResult(store.kv_index(), b"", head, 404)
    body = revisions_json(revisions)
    return ReadResult(store.kv_index(), body if v1 else body + b"\n", head + JSON_TYPE)


def _constant(listing: Listing) -> Callable[[ReadableStore, ReadView, QueryOptions], Listing]:
    return lambda _store, _view, _options: listing


def _list_query(
    key: bytes, cut: bytes | None, page: PageRequest | None, options: QueryOptions
) -> KeyListQuery:
    """Select the entries under a prefix if ``cut`` is None, otherwise the names truncated after ``cut``."""
    return KeyListQuery(
        key,
        cut is None,
        cut or b"",
        options.pretty,
        WITH_TTL.is_given(options),
        page,
        page is not None and COUNT.is_given(options),
        0 if page is None else CHANGED_SINCE.parse(options) or 0,
    )


def _list_past(
    key: bytes, v1: bool, cut: bytes | None, page: PageRequest | None, as_of: Moment,
    store: ReadableStore, _view: ReadView, options: QueryOptions,
) -> Listing:  # fmt: skip
    query = _list_query(key, cut, page, options)
    require_permissions(store, [Permission("key", Access.LIST, key)])
    is_partial = PARTIAL.is_on(options) and query.entries and not query.counted
    return Listing(PastListQuery(query, as_of, is_partial), partial(_listed, v1, query))


def _listed(v1: bool, wanted: KeyListQuery, listed: ListResult) -> ReadResult:
    denied = _DENIED_HEAD if listed.summary == UNREADABLE else b""
    if denied and not v1:
        raise unreadable_prefix(wanted.prefix)
    index, body, head = listed.index, listed.body, denied + JSON_TYPE
    if wanted.page is not None:
        head = kv_parameters.next_after(listed.next_after) + head
        if not v1:
            head += b"X-Kvnode-Index: %d\r\n" % (index or 1)
    elif v1 and not listed.count and (wanted.entries or wanted.prefix):
        # Listing the names under the empty prefix returns an empty array instead of 404, as in Consul.
        return ReadResult(index, b"", denied, 404)
    return ReadResult(index, body if v1 or body.endswith(b"\n") else body + b"\n", head)


# -- writes ---------------------------------------------------------------------------------------


def _write(command: Command, v1: bool) -> Write:
    # Compiled, ``partial`` is three times slower than a lambda.
    return Write(command, lambda result: _written(command, v1, result), v1)


def _written(command: Command, v1: bool, result: Result) -> Response:
    """Build the response to a write. A write that changed nothing reports the key's existing index."""
    index = result.modify_index or result.index
    value = result.value
    if value is True and v1:
        return Response(200, _WRITE_HEAD % index, b"true")
    if value is None:
        assert isinstance(command, (KvLock, KvPut)), "nothing else needs a session"
        raise ApiError(500, f"invalid session {quote(command.session)}")
    if value is True or value is False:
        if not v1:
            status, text = (
                (200, _success_message(command)) if value else (409, _failure_message(command))
            )
            return Response(status, _OWN_WRITE_HEAD % index, text.encode() + b"\n")
        body, head = (b"true" if value else b"false"), b""
    else:
        # The result is the counter's new value, or the number of copied keys.
        assert isinstance(value, int), "add and copy return a number"
        body, head, text = b"%d" % value, b"", f"{value}"
        if isinstance(command, KvCopy):
            head, body = b"X-Kvnode-Count: %d\r\n" % value, b"true"
            word = "moved" if command.move else "copied"
            text = f"{word} {value} key{'' if value == 1 else 's'}"
        if not v1:
            return Response(200, _OWN_WRITE_HEAD % index + head, text.encode() + b"\n")
    return Response(200, _WRITE_HEAD % index + head, body)


def _success_message(command: Command) -> str:
    """Return the message of ``/kv`` for a successful write."""
    match command:
        case KvLock() | KvPut(mode=PutMode.LOCK):
            return "locked"
        case KvUnlock() | KvPut(mode=PutMode.UNLOCK):
            return "released"
        case KvSet() | KvPut():
            return "stored"
        case _:
            return "deleted"


def _failure_message(command: Command) -> str:
    """Return the message of ``/kv`` for a write whose condition failed."""
    other_index = (
        ", or the key's index does not match" if isinstance(command, KvPut) and command.cas else ""
    )
    match _success_message(command):
        case "locked":
            return _NOT_LOCKED + other_index
        case "released":
            return _NOT_HELD + other_index
        case _:
            return f"not changed: the key's index is not {getattr(command, 'cas', None) or 0}"
