"""Translates errors into HTTP responses.

Under ``/v1`` the responses are Consul's. Its clients match on status 500 and on the messages, and a 429
or 503 makes them give up their locks. On kvnode's own routes the status tells the client what to do: 400
means correct the request, 429 and 503 mean retry, and 504 means check first, because the write may have
taken effect (RC-58). The ``X-Kvnode-Error`` code and the reason are the same on both.

Consul's clients depend on these responses:

- 500 for temporary failures: the Go client keeps its lock through a leader change. Patroni retries,
  but treats 503 as final.
- 500 with ``invalid session``: Patroni creates a new session.
- 500 with ``Invalid Session TTL``: Patroni reads ``Config.SessionTTLMin`` in ``/v1/agent/self`` and adapts.
- 404 for a renewal: clients treat the session as invalidated.
- 409 with ``"OpIndex":0``: Vault concludes that it has lost its lock.
- ``is too large``, ``too large`` and ``Transaction contains too many operations``: Vault and Terraform
  recognize a size limit.
- 400: npm's ``consul`` ends a watch instead of retrying.
- ``true`` in the body: the Go client treats the write as successful.
- ``X-Consul-Index`` on every read of keys and sessions: py-consul raises an error without it.
"""

import structlog

from kvnode import errors
from kvnode.common.gocompat.go_text import quote
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.error_codes import ErrorCode, default_code
from kvnode.errors import Reason
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.messages import (
    RETRY_AFTER,
    Response,
    error_head,
    json_response,
    own_text,
    text,
)
from kvnode.server.core.acl.errors import OperationsDenied
from kvnode.server.core.catalog.errors import RejectedDefinition
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.results import RefusalReason, Refused

_LOG = structlog.get_logger("kvnode.http")

_UNKNOWN = (
    "the outcome of this write is unknown: it may or may not have been stored, "
    "read the key before trying again"
)
_SETTINGS = {"kv_max_value_size": "value_bytes_max", "txn_max_req_len": "txn_bytes_max"}
"""Maps Consul's setting names to kvnode's."""
_NOTHING_STORED = "nothing was stored, try again"
INTERNAL = "internal error"
_REJECTION_CODES: dict[int, ErrorCode] = {
    RefusalReason.REGISTRY: ErrorCode.CONFLICT,
    RefusalReason.NOT_KEPT: ErrorCode.ALREADY_APPLIED,
}
"""The rejected writes whose status does not imply their error code."""
_REJECTION_REASONS: dict[int, Reason] = {
    RefusalReason.TARGET_EXISTS: Reason.TARGET_EXISTS,
    RefusalReason.SOURCE_LOCKED: Reason.SOURCE_LOCKED,
    RefusalReason.KEYS_QUOTA: Reason.QUOTA_EXCEEDED,
    RefusalReason.BYTES_QUOTA: Reason.QUOTA_EXCEEDED,
}


def error_response(error: BaseException, *, v1: bool, write: bool) -> Response:
    """Build the response for an error.

    Args:
        error: The exception that the replica, the store or a handler raised.
        v1: Whether the route is one of Consul's.
        write: Whether the request could change data. Only then can its outcome be unknown.
    """
    if isinstance(error, ApiError):
        head = error_head(error.code, error.reason)
        if v1:
            return text(error.status, str(error), head=head)
        # kvnode's own routes use neither Consul's status 500 for invalid input nor its trailing
        # newlines.
        status = 400 if error.status >= 500 else error.status
        return own_text(status, str(error).rstrip("\n"), head=head)
    build = text if v1 else own_text
    if isinstance(error, errors.LimitExceeded):
        return build(429, str(error), head=RETRY_AFTER)
    status, message, retryable = _describe(error, write=write)
    reason = error.reason if isinstance(error, errors.KvnodeError) else None
    head = error_head(error_code(error, write=write), reason)
    if isinstance(error, errors.PermissionDenied) and error.permission:
        head += b"X-Kvnode-Lacks: %b\r\n" % error.permission.encode()
    if isinstance(error, OperationsDenied):
        failed = [{"OpIndex": position, "What": message} for position in error.positions]
        return json_response({"Results": None, "Errors": failed}, status=409, head=head)
    if v1 and status not in {400, 403, 410, 413}:
        # Consul responds with 500 to everything that is not the client's mistake, and its clients retry
        # on that status.
        status = 400 if isinstance(error, errors.LevelTooLow) else 500
    return build(status, message, head=head + RETRY_AFTER if retryable else head)


def error_code(error: BaseException, *, write: bool) -> ErrorCode:
    """Return the error code for an exception; ``write`` is true if the request could change data."""
    match error:
        case errors.ValueTooLarge():
            return ErrorCode.TOO_LARGE
        case errors.Compacted():
            return ErrorCode.COMPACTED
        case errors.PermissionDenied():
            return ErrorCode.PERMISSION_DENIED
        case errors.LevelTooLow() | errors.MembershipRefused():
            return ErrorCode.CONFLICT
        case errors.BadRequest():
            return ErrorCode.INVALID_REQUEST
        case errors.NotNow(took_effect="unknown") if write:
            return ErrorCode.OUTCOME_UNKNOWN
        case errors.NoLeader() | errors.NotLeader():
            return ErrorCode.NO_LEADER
        case errors.Overloaded():
            return ErrorCode.OVERLOADED
        case errors.NotNow():
            return ErrorCode.UNAVAILABLE
        case _ if write:  # a fatal or unexpected error may have come after the commit
            return ErrorCode.OUTCOME_UNKNOWN
        case errors.MustStop():
            return ErrorCode.UNAVAILABLE
        case _:
            return ErrorCode.INTERNAL


def _describe(error: BaseException, *, write: bool) -> tuple[int, str, bool]:
    """Return the status for kvnode's own routes, the message, and whether a retry may succeed."""
    unknown = write and isinstance(error, errors.NotNow) and error.took_effect == "unknown"
    match error:
        case errors.ValueTooLarge():
            return 413, str(error), False
        case errors.Compacted():
            return 410, str(error), False
        case errors.LevelTooLow():
            return 409, str(error), False
        case errors.PermissionDenied():
            return 403, str(error), False
        case RejectedDefinition():  # only Consul's routes take definitions
            return 500, str(error), False
        case errors.BadRequest():
            return 400, str(error), False
        case errors.LeadershipLost() if unknown:
            return 504, f"leadership lost while committing log: {_UNKNOWN}", False
        case errors.NotNow() if unknown:
            return 504, f"{_cause(error)}: {_UNKNOWN}", False
        case errors.NoLeader(reason=Reason.NO_LEADER) | errors.NotLeader():
            return 503, errors.NO_LEADER, True
        case errors.NoLeader(reason=Reason.SHUTTING_DOWN):
            return 503, errors.cannot_serve("this node is shutting down"), True
        case errors.NoLeader():
            return 503, str(error), True
        case errors.Overloaded():
            return 429, f"server overloaded, {_retry_advice(write)}: {error}", True
        case errors.Timeout():
            return 503, f"timed out, {_retry_advice(write)}: {error}", True
        case errors.NotNow():
            return 503, f"{_cause(error)}: {_retry_advice(write)}", True
        case errors.MembershipRefused():
            return 409, str(error), False
        case errors.MustStop():
            _LOG.error("http_request_hit_fatal_error", error=str(error))
            return 503, f"this node is stopping: {error}", True
        case _:
            _LOG.error("http_request_failed", exc_info=error)
            return 500, INTERNAL, False


def _retry_advice(write: bool) -> str:
    return _NOTHING_STORED if write else "try again"


def _cause(error: errors.NotNow) -> str:
    match error:
        case errors.LeadershipLost():
            return "leadership lost"
        case errors.Timeout():
            return "timed out"
        case errors.PeerUnreachable():
            return "the leader cannot be reached"
        case _:
            return str(error)


def too_large(length: int | None, limit: int, setting: str, *, v1: bool = True) -> ApiError:
    """Return the error for a body above ``limit``. ``length`` is None if the client did not declare it.

    Under ``/v1``, it begins with Consul's message, which links to Consul's manual.
    """
    declared = "" if length is None else f"({length} bytes)"
    link = f"See https://developer.hashicorp.com/consul/docs/agent/config/config-files#{setting}. "
    return ApiError(
        413,
        f"Request body{declared} too large, max size: {limit} bytes. {link if v1 else ''}"
        f"The setting is {_SETTINGS.get(setting, setting)}.",
    )


def key_too_long(length: int, settings: HttpSettings) -> str:
    """Return the error message for a key that exceeds ``key_bytes_max``."""
    return f"Key is too long ({length} > {settings.key_bytes_max} bytes). The setting is key_bytes_max."


def value_too_large(key: bytes, length: int, settings: HttpSettings) -> ApiError:
    """Return the error for a value in a JSON body that exceeds ``value_bytes_max``."""
    return ApiError(
        413,
        f"Value for key {quote(key.decode())} is too large "
        f"({length} > {settings.value_bytes_max} bytes). The setting is value_bytes_max.",
        reason=Reason.VALUE_TOO_LARGE,
    )


def rejected_write_response(rejection: Refused, command: Command, *, v1: bool) -> Response:
    """Build the response for a write that the store rejected because of its current state."""
    status, message = _describe_rejected(rejection, command)
    code = _REJECTION_CODES.get(rejection.reason) or default_code(status)
    head = error_head(code, _REJECTION_REASONS.get(rejection.reason))
    return (text if v1 else own_text)(status, message, head=head)


def _describe_rejected(rejection: Refused, command: Command) -> tuple[int, str]:
    key = quote(rejection.key.decode("utf-8", "replace"))
    match rejection.reason:
        case RefusalReason.NOT_A_NUMBER:
            return 409, "not changed: the key's value is not a decimal number that fits in 64 bits"
        case RefusalReason.OVERFLOW:
            return 409, "not changed: the result would be outside the range -2^63 to 2^63-1"
        case RefusalReason.NO_SOURCE:
            return 404, "nothing was changed: the source does not exist"
        case RefusalReason.TARGET_EXISTS:
            return 409, f"nothing was changed: the key {key} exists; ?overwrite replaces it"
        case RefusalReason.SOURCE_LOCKED:
            return 409, f"nothing was changed: a session holds the key {key}, so it cannot be moved"
        case RefusalReason.TOO_MUCH:
            assert isinstance(command, KvCopy), "only a copy has these limits"
            return 413, (
                f"nothing was changed: the source has more than {command.keys_max} keys (setting "
                f"copy_keys_max) or {command.bytes_max} bytes (setting copy_bytes_max)"
            )
        case RefusalReason.KEY_LENGTH:
            assert isinstance(command, KvCopy), "only a copy has this limit"
            return 400, (
                f"nothing was changed: the copy of the key {key} would be empty or longer than "
                f"{command.key_bytes_max} bytes (setting key_bytes_max)"
            )
        case RefusalReason.KEYS_QUOTA | RefusalReason.BYTES_QUOTA:
            unit = "keys" if rejection.reason == RefusalReason.KEYS_QUOTA else "bytes"
            return 413, (
                f"nothing was changed: the write would exceed the quota of {rejection.number} {unit} on the "
                f"prefix {key}; delete keys or raise the quota (kvnode quota set)"
            )
        case RefusalReason.TOO_MANY_MARKS:
            return 409, (
                f"nothing was changed: the sensitive marks would exceed the limit of {rejection.number} "
                "names or 1 MiB; mark folders instead of their keys (kvnode kv sensitive list)"
            )
        case RefusalReason.REGISTRY:
            return 500, rejection.key.decode()
        case RefusalReason.OTHER_REQUEST:
            return 422, (
                "nothing was changed: this Idempotency-Key was used for another request, at index "
                f"{rejection.number}"
            )
        case _:
            return 409, (
                f"this write was executed before, at index {rejection.number}; its result was too large "
                "to retain"
            )
