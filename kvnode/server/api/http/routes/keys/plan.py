"""``/plan``: applies a reviewed plan, on the condition that the keys that it depends on are unchanged."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvnode.common.gocompat.go_json import load
from kvnode.common.limits import BATCH_BODY, BATCH_KEYS
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.error_codes import ErrorCode
from kvnode.errors import Reason
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.large_bodies import if_large
from kvnode.server.api.http.messages import (
    JSON_TYPE,
    Response,
    dump_json,
    error_head,
    json_response,
)
from kvnode.server.api.http.operations import Read, Request, Write
from kvnode.server.api.http.parameters import DC, IDEMPOTENCY_KEY
from kvnode.server.api.http.router import Route, data_route, declare
from kvnode.server.api.http.routes.keys.batch import keys_max, parse_write
from kvnode.server.api.http.routes.keys.quotas import quota_json
from kvnode.server.core.acl.filtered_store import (
    has_permission,
    reads_all_below,
    reads_any_below,
    unfiltered_store,
    unreadable_prefix,
)
from kvnode.server.core.acl.permissions import Permission, merged_ranges
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.records import KV, key_range
from kvnode.server.core.store.quotas import read_quotas
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result, TxnOutcome

_FIELDS: Final = frozenset({"Cluster", "Writes", "Checks", "NoOtherKeys"})
_ERRORS_MAX: Final = 1000


class PlanRoutes:
    """The handlers for ``/plan``."""

    def __init__(self, settings: HttpSettings, cluster_id: Callable[[], str]) -> None:
        self._settings = settings
        self._cluster_id = cluster_id

    def routes(self) -> tuple[Route, ...]:
        """Return the routes."""
        read = data_route("GET", "/plan/", self.target, (DC,))
        write = Route(
            "PUT",
            "/plan",
            self.write,
            (DC, IDEMPOTENCY_KEY),
            body_limit=BATCH_BODY,
            needs=if_large(Access.WRITE, "key"),
        )
        return (
            *declare((read,), consul_path="/v1/kv/"),
            *declare((write,), namespaced=True, consul_path="/v1/kv/", names_in_body=True),
        )

    def target(self, request: Request) -> Read:
        """Read the cluster's ID, the size of the largest plan, and the quotas that affect a prefix."""
        prefix = request.rest

        def read(store: ReadableStore, *_: object) -> Response:
            if not reads_any_below(store, prefix):
                raise unreadable_prefix(prefix)
            quotas = [
                quota
                for quota in read_quotas(unfiltered_store(store).engine)
                if prefix.startswith(quota.prefix)
                or (quota.prefix.startswith(prefix) and reads_any_below(store, quota.prefix))
            ]
            # The usage of a quota would reveal the size of hidden keys.
            is_operator = has_permission(store, Permission("operator", Access.READ))
            shown = [each for each in quotas if is_operator or reads_all_below(store, each.prefix)]
            return json_response(
                {
                    "Cluster": self._cluster_id(),
                    "Keys": keys_max(self._settings),
                    "Bytes": BATCH_BODY.maximum,
                    "Quotas": list(map(quota_json, shown)),
                    "HasHiddenQuotas": len(shown) < len(quotas),
                }
            )

        return Read(request.options.validated(), read, v1=False)

    def write(self, request: Request) -> Write:
        """Set and delete keys atomically, unless other keys have changed or a prefix has gained one."""
        try:
            command = self._parse(load(request.body))
        except ValueError as error:
            raise ApiError(400, f"Failed to parse body: {error}") from error
        return Write(command, partial(_written, command), False)

    def _parse(self, body: Any) -> Txn:
        if not isinstance(body, dict) or not _FIELDS.issuperset(body):
            raise ValueError("a plan needs Writes, and may have Cluster, Checks and NoOtherKeys")
        writes, checks = body.get("Writes"), body.get("Checks", {})
        if not (writes and isinstance(writes, list) and isinstance(checks, dict)):
            raise ValueError("Writes must be an array with at least one key, and Checks an object")
        if "Cluster" in body and body["Cluster"] != self._cluster_id():
            raise ApiError(400, "nothing was changed: the plan is for another cluster")
        if max(len(writes), len(checks)) > (limit := keys_max(self._settings)):
            raise ApiError(413, f"a plan may have {limit} writes and as many checks")
        ops = []
        for name, index in checks.items():
            check = parse_write({"Key": name, "Index": index}, self._settings)
            ops.append(TxnOp(int(Verb.CHECK_INDEX), check.key, index=check.cas))
        for item in writes:
            key, cas, value, flags, ttl_ns = parse_write(item, self._settings)
            verb = Verb.DELETE_CAS if value is None else Verb.CAS
            ops.append(TxnOp(int(verb), key, value or b"", flags, cas, ttl_ns=ttl_ns))
        if "NoOtherKeys" in body:
            return _without_other_keys(ops, body["NoOtherKeys"])
        return Txn(tuple(ops), 0)


def _without_other_keys(ops: list[TxnOp], condition: Any) -> Txn:
    """Return a transaction that fails if a prefix has a key that neither ``ops`` nor the condition names.

    It begins with a ``get-tree`` that skips the named keys and may return no bytes, so any other key
    fails it.
    """
    match condition:
        case {
            "Prefix": str(prefix),
            "ExceptKeys": list(keys),
            "ExceptPrefixes": list(prefixes),
        } if all(isinstance(name, str) for name in keys + prefixes):
            if len(keys) + len(prefixes) > BATCH_KEYS.maximum:
                raise ApiError(413, f"a plan may have {BATCH_KEYS.maximum} exceptions")
        case _:
            raise ValueError("NoOtherKeys needs Prefix, and lists ExceptKeys and ExceptPrefixes")
    known = [op.key for op in ops] + [key.encode() for key in keys]
    ranges = [(key, key + b"\0") for key in known]
    ranges += [(raw, key_range(KV, raw)[1][1:]) for raw in map(str.encode, prefixes)]
    tree = TxnOp(int(Verb.GET_TREE), prefix.encode())
    return Txn((tree, *ops), 0, hidden=merged_ranges(ranges))


def _written(command: Txn, result: Result) -> Response:
    outcome = result.value
    assert isinstance(outcome, TxnOutcome), "a transaction returns a TxnOutcome"
    if not outcome.errors:
        head = JSON_TYPE + b"X-Kvnode-Index: %d\r\n" % result.index
        return Response(200, head, dump_json({"Index": result.index}))
    failures = [
        {"OpIndex": at, "What": _describe_failure(command.ops[at])}
        for at, _, _ in outcome.errors[:_ERRORS_MAX]
    ]
    head = JSON_TYPE + error_head(ErrorCode.CONFLICT, Reason.CAS_FAILED)
    return Response(409, head, dump_json({"Errors": failures}))


def _describe_failure(op: TxnOp) -> str:
    problem = "the prefix has another key" if op.verb == Verb.GET_TREE else "index is stale"
    return f"{op.key.decode()}: {problem}"
