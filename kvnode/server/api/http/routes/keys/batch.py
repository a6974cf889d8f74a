"""``/batch``: sets and deletes thousands of keys atomically, each with compare-and-set."""

from functools import partial
from typing import Any

from kvnode.common.gocompat.go_json import JsonFields, load
from kvnode.common.gocompat.go_text import parse_duration_ns, quote
from kvnode.common.limits import BATCH_BODY, BATCH_KEYS
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.error_codes import ErrorCode
from kvnode.errors import Reason
from kvnode.server.api.http import errors
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.large_bodies import if_large
from kvnode.server.api.http.messages import JSON_TYPE, Response, dump_json, error_head
from kvnode.server.api.http.operations import Read, Request, Write
from kvnode.server.api.http.parameters import DC, IDEMPOTENCY_KEY
from kvnode.server.api.http.router import Route, declare
from kvnode.server.api.http.routes.keys.kv_parameters import check_ttl
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.commands.kv_batch import KeyWrite, KvBatch
from kvnode.server.core.store.results import Result, TxnErrorReason, TxnOutcome

_WRITES_ANY_KEY = Permission("key", Access.WRITE, any_name=True)
_FIELDS = frozenset({"Key", "Index", "Value", "Flags", "TTL", "Delete"})


class BatchRoutes:
    """The handlers for ``/batch``."""

    def __init__(self, settings: HttpSettings) -> None:
        self._settings = settings
        self._keys_max = keys_max(settings)

    def routes(self) -> tuple[Route, ...]:
        """Return the routes."""
        routes = (
            Route("GET", "/batch", self.limits, (DC,), needs=lambda *_: (_WRITES_ANY_KEY,)),
            Route(
                "PUT",
                "/batch",
                self.write,
                (DC, IDEMPOTENCY_KEY),
                body_limit=BATCH_BODY,
                needs=if_large(Access.WRITE, "key"),
            ),
        )
        return declare(routes, namespaced=True, consul_path="/v1/kv/", names_in_body=True)

    def limits(self, request: Request) -> Read:
        """Read the size of the largest batch."""

        def read(*_: object) -> Response:
            limits = {"Keys": self._keys_max, "Bytes": BATCH_BODY.maximum}
            return Response(200, JSON_TYPE, dump_json(limits))

        return Read(request.options.validated(), read, v1=False)

    def write(self, request: Request) -> Write:
        """Set and delete many keys atomically, each with compare-and-set."""
        try:
            items = load(request.body)
            if not isinstance(items, list) or not items:
                raise ApiError(400, "the body must be an array with at least one key")
            if len(items) > self._keys_max:
                limit = f"the limit is {self._keys_max} (see the setting copy_keys_max)"
                raise ApiError(413, f"the batch has {len(items)} keys; {limit}")
            command = KvBatch(tuple(parse_write(item, self._settings) for item in items))
        except ValueError as error:
            raise ApiError(400, f"Failed to parse body: {error}") from error
        return Write(command, partial(_written, command), False)


def keys_max(settings: HttpSettings) -> int:
    """Return the number of keys in the largest batch."""
    return min(settings.copy_keys_max, BATCH_KEYS.maximum)


def parse_write(item: Any, settings: HttpSettings) -> KeyWrite:
    """Parse one item of a batch. Raise ``ValueError`` or ``ApiError`` if it is invalid."""
    if not isinstance(item, dict) or not _FIELDS.issuperset(item) or item.get("Index") is None:
        raise ValueError("an item needs Key and Index, and may have Value, Flags, TTL or Delete")
    fields = JsonFields(item, "", "")
    name, value, ttl = fields.text("Key"), fields.base64("Value"), fields.text("TTL")
    key, is_deleted = name.encode(), item.get("Delete", False)
    if len(key) > settings.key_bytes_max:
        raise ApiError(400, errors.key_too_long(len(key), settings))
    if not key or key.startswith(b"/"):
        raise ValueError(f"the key {quote(name)} is empty or begins with a slash")
    if not isinstance(is_deleted, bool) or (is_deleted and len(item) > 3):
        raise ValueError(f"{quote(name)}: Delete is a boolean, and takes only Key and Index")
    if len(value) > settings.value_bytes_max:
        raise errors.value_too_large(key, len(value), settings)
    ttl_ns = check_ttl(parse_duration_ns(ttl), ttl, settings) if ttl else 0
    return KeyWrite(
        key, fields.uint("Index"), None if is_deleted else value, fields.uint("Flags"), ttl_ns
    )


def _written(command: KvBatch, result: Result) -> Response:
    outcome = result.value
    assert isinstance(outcome, TxnOutcome), "a batch returns a TxnOutcome"
    if not outcome.errors:
        head = JSON_TYPE + b"X-Kvnode-Index: %d\r\n" % result.index
        return Response(200, head, dump_json({"Index": result.index, "Keys": len(command.writes)}))
    held = TxnErrorReason.LOCK_HELD
    failures = [
        {"OpIndex": op, "What": "a session holds the key" if reason == held else "index is stale"}
        for op, reason, _ in outcome.errors
    ]
    head = JSON_TYPE + error_head(ErrorCode.CONFLICT, Reason.CAS_FAILED)
    return Response(409, head, dump_json({"Errors": failures}))
