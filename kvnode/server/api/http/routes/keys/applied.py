"""``/applied/<prefix>``: the keys that the last applies left, from which a plan detects drift."""

from collections.abc import Callable
from functools import partial
from itertools import batched
from typing import Final

from kvnode.common.gocompat.go_json import load
from kvnode.common.limits import APPLIED_KEYS, BATCH_BODY
from kvnode.common.net.api_error import ApiError
from kvnode.common.scheduling.steps import Steps
from kvnode.server.api.http import errors
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.large_bodies import if_large
from kvnode.server.api.http.messages import JSON_TYPE, VARY, Response, dump_json, json_response
from kvnode.server.api.http.operations import Read, Request, Write
from kvnode.server.api.http.parameters import DC
from kvnode.server.api.http.query_options import parse_options
from kvnode.server.api.http.router import Route, data_route, declare
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.filtered_store import (
    authorizer_of,
    reads_any_below,
    require_permissions,
    unfiltered_store,
    unreadable_prefix,
)
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.features import Feature
from kvnode.server.core.store.commands.applied import (
    COVERAGE_MAX,
    RecordApply,
    decoding,
    overlapping,
    read_rows,
)
from kvnode.server.core.store.commands.cluster import read_level
from kvnode.server.core.store.readable import ReadableStore

_NAMES_PER_STEP: Final = 20


def routes(settings: HttpSettings) -> tuple[Route, ...]:
    """Return the routes."""
    write = data_route("PUT", "/applied/", partial(_write, settings), (DC,))
    write = write._replace(body_limit=BATCH_BODY, needs=if_large(Access.WRITE, "key"))
    return declare((data_route("GET", "/applied/", _read, (DC,)), write), consul_path="/v1/kv/")


def _read(request: Request) -> Read:
    """Read the index that the last apply left each readable key with."""
    prefix = request.rest

    def read(store: ReadableStore, *_: object) -> Steps[Response]:
        require_permissions(store, [Permission("key", Access.LIST, prefix)])
        if not reads_any_below(store, prefix):
            raise unreadable_prefix(prefix)
        engine, rules = unfiltered_store(store).engine, authorizer_of(store)
        is_enabled = read_level(engine.get) >= Feature.APPLIED_KEYS.level
        return _listing(
            read_rows(engine), prefix, rules and rules.unaudited(), is_enabled=is_enabled
        )

    return Read(request.options.validated(), read, v1=False)


def _listing(
    rows: dict[bytes, bytes], prefix: bytes, rules: Authorizer | None, *, is_enabled: bool
) -> Steps[Response]:
    def has_readable(name: bytes) -> bool:
        return rules is None or rules.reads_any_below(name)

    def is_listed(key: bytes) -> bool:
        return key.startswith(prefix) and (rules is None or rules.allows("key", Access.READ, key))

    folders, keys = list[bytes](), list[bytes]()
    for raw, record in overlapping(rows, prefix):
        if has_readable(raw[1:]):
            folder = yield from decoding(raw, record)
            name = dump_json(folder.prefix.decode(errors="replace"))
            folders.append(b"%b:{%b}" % (name, (yield from _fields(folder.coverage, has_readable))))
            keys.append((yield from _fields(folder.keys, is_listed)))
        yield
    fields = (dump_json(is_enabled), b",".join(folders), b",".join(filter(None, keys)))
    return Response(200, VARY + JSON_TYPE, b'{"IsEnabled":%b,"Folders":{%b},"Keys":{%b}}' % fields)


def _fields(indexes: dict[bytes, int], is_visible: Callable[[bytes], bool]) -> Steps[bytes]:
    """Encode the visible names as a JSON object without its braces."""
    pieces = []
    for names in batched(indexes, _NAMES_PER_STEP, strict=False):
        shown = {name.decode(errors="replace"): indexes[name] for name in filter(is_visible, names)}
        pieces.append(dump_json(shown)[1:-1])
        yield
    return b",".join(filter(None, pieces))


def _write(settings: HttpSettings, request: Request) -> Read:
    """Record the indexes that an apply left keys with."""
    try:
        keys = _parse(load(request.body))
    except ValueError as error:
        raise ApiError(400, f"Failed to parse body: {error}") from error
    if len(keys) > APPLIED_KEYS.maximum:
        raise ApiError(413, f"an apply may record {APPLIED_KEYS.maximum} keys")
    size = len(request.rest) + max((len(name) for name, _ in keys), default=0)
    if size > settings.key_bytes_max:
        raise ApiError(400, errors.key_too_long(size, settings))
    prefix = request.rest

    def write(store: ReadableStore, *_: object) -> Write:
        rules = authorizer_of(store)
        names = rules.writable_below(prefix) if rules else {prefix: True}
        writable = tuple((name[len(prefix) :], flag) for name, flag in sorted(names.items()))
        command = RecordApply(prefix, keys, writable if len(writable) <= COVERAGE_MAX else ())
        return Write(command, lambda result: json_response(result.value), False)

    return Read(parse_options(b"consistent"), write, v1=False)


def _parse(body: object) -> tuple[tuple[bytes, int], ...]:
    if not isinstance(body, dict) or not all(
        type(index) is int and 0 <= index < 2**63 for index in body.values()
    ):
        raise ValueError("expected an object with the index of each relative name")
    return tuple((name.encode(), index) for name, index in body.items())
