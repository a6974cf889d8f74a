"""The machine-readable codes that error responses carry in ``X-Kvnode-Error``, and their finer reasons.

The codes are part of the public API. Codes may be added, but a code never changes its meaning.
"""

from enum import StrEnum
from typing import Final

from kvnode.errors import Reason

ERROR_HEADER: Final = "X-Kvnode-Error"
REASON_HEADER: Final = "X-Kvnode-Error-Reason"


class ErrorCode(StrEnum):
    """The kind of a failure. ``DESCRIPTIONS`` explains each code."""

    INVALID_REQUEST = "invalid_request"
    PERMISSION_DENIED = "permission_denied"
    NOT_FOUND = "not_found"
    CONFLICT = "conflict"
    TOO_LARGE = "too_large"
    COMPACTED = "compacted"
    NO_LEADER = "no_leader"
    OVERLOADED = "overloaded"
    UNAVAILABLE = "unavailable"
    UNHEALTHY = "unhealthy"
    INTERNAL = "internal"
    OUTCOME_UNKNOWN = "outcome_unknown"
    ALREADY_APPLIED = "already_applied"


DESCRIPTIONS: Final = {
    ErrorCode.INVALID_REQUEST: "The request is malformed, incomplete or unsupported. Correct it.",
    ErrorCode.PERMISSION_DENIED: "The ACLs, the TLS settings or other node settings deny the request.",
    ErrorCode.NOT_FOUND: "The key, object or route does not exist.",
    ErrorCode.CONFLICT: "The current state does not allow the request, as when a compare-and-set fails.",
    ErrorCode.TOO_LARGE: "The request exceeds a size limit.",
    ErrorCode.COMPACTED: "The index is outside the retained history.",
    ErrorCode.NO_LEADER: "The node cannot find a leader. Retry, preferably on another node.",
    ErrorCode.OVERLOADED: "A queue is full, or the client has exceeded its limits. Retry after a pause.",
    ErrorCode.UNAVAILABLE: "Another temporary failure, such as a read timeout or a full volume. Retry.",
    ErrorCode.UNHEALTHY: "A health endpoint reports that its subject is not healthy.",
    ErrorCode.INTERNAL: "A read hit an unexpected error. See the node's log.",
    ErrorCode.OUTCOME_UNKNOWN: "The write **may or may not have taken effect**. Read the data before "
    "you retry, or retry with the same `Idempotency-Key`.",
    ErrorCode.ALREADY_APPLIED: "A write with this `Idempotency-Key` **took effect** earlier, but its "
    "result was too large to retain.",
}
"""The Markdown text for each code in ``docs/reference/routes.md``."""

REASON_DESCRIPTIONS: Final = {
    Reason.NO_LEADER: "The node knows no leader.",
    Reason.OUT_OF_SERVICE: "The node is suspended, removed or failed. Use another one.",
    Reason.SHUTTING_DOWN: "The node is shutting down. Use another one.",
    Reason.AWAITING_DATA: "The node is new or has discarded its data, and awaits a copy. Use another one.",
    Reason.ACLS_UNCONFIRMED: "The node rejects stale reads, because no leader has recently confirmed "
    "its ACLs.",
    Reason.LEADERSHIP_LOST: "The leader changed during the request.",
    Reason.ACL_NOT_FOUND: "The token is unknown or has expired, or the requested ACL object does not exist.",
    Reason.ACLS_DISABLED: "The route requires ACLs, which are disabled.",
    Reason.ALREADY_BOOTSTRAPPED: "The ACLs were bootstrapped before, or `acl_initial_management` is set.",
    Reason.LAST_MANAGEMENT_TOKEN: "With `?keep-management`, a change would leave no token that can manage "
    "the ACLs.",
    Reason.NOT_FROM_LOGIN: "A logout needs a token from a login.",
    Reason.CLIENT_CERTIFICATE_REQUIRED: "The client presented no certificate.",
    Reason.HOST_NOT_ALLOWED: "The `Host` header names neither the node nor an entry of `http_allowed_hosts`.",
    Reason.HTTPS_REQUIRED: "The client sent plain HTTP to an HTTPS port.",
    Reason.UNKNOWN_ROUTE: "The server does not have the route.",
    Reason.METHOD_NOT_ALLOWED: "The route does not support the method.",
    Reason.QUOTA_EXCEEDED: "The write would exceed the quota of a prefix.",
    Reason.VALUE_TOO_LARGE: "A value in a transaction or a batch exceeds `value_bytes_max`.",
    Reason.LIST_TOO_LARGE: "A list of keys exceeds `list_bytes_max`. Read it in pages.",
    Reason.CAS_FAILED: "A transaction or a batch failed only on stale indexes or, in a batch, locked keys.",
    Reason.TARGET_EXISTS: "A copy or move would overwrite a key.",
    Reason.SOURCE_LOCKED: "A session holds a key that is to be moved.",
    Reason.SOURCE_EMPTY: "A copy or move names no source.",
    Reason.SOURCE_IS_TARGET: "A copy or move has the same source and target.",
    Reason.TIME_UNKNOWN: "The requested time precedes the history.",
    Reason.INVALID_SESSION_TTL: "A session's TTL is outside the allowed range.",
    Reason.NO_OTHER_VOTER: "A leadership transfer has no target that is a voter other than the leader.",
    Reason.MEMBER_NOT_SPECIFIED: "A removal names no member.",
    Reason.MEMBER_SPECIFIED_TWICE: "A removal has both an ID and an address.",
    Reason.MEMBER_AMBIGUOUS: "Several members have that name or address. Specify the ID.",
    Reason.PROBE_FAILED: "A check of a `/health` probe has failed. The body is the probe's report.",
}
"""The Markdown text for each reason that a server sends."""

_BY_STATUS: Final = {
    403: ErrorCode.PERMISSION_DENIED,
    404: ErrorCode.NOT_FOUND,
    409: ErrorCode.CONFLICT,
    412: ErrorCode.CONFLICT,
    410: ErrorCode.COMPACTED,
    413: ErrorCode.TOO_LARGE,
    414: ErrorCode.TOO_LARGE,
    422: ErrorCode.CONFLICT,
    429: ErrorCode.OVERLOADED,
    431: ErrorCode.TOO_LARGE,
}


def default_code(status: int) -> ErrorCode:
    """Return the code that an error status implies. A 5xx status alone never proves that a write failed."""
    if status >= 500:
        return ErrorCode.OUTCOME_UNKNOWN
    return _BY_STATUS.get(status, ErrorCode.INVALID_REQUEST)
