"""The machine-readable codes that error responses carry in ``X-Kvnode-Error``.

The codes are part of the public API. Codes may be added, but a code never changes its meaning.
"""

from enum import StrEnum
from typing import Final

ERROR_HEADER: Final = "X-Kvnode-Error"


class ErrorCode(StrEnum):
    """The reason why a request failed. ``DESCRIPTIONS`` explains each code."""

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
