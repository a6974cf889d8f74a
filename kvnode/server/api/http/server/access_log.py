"""The access log, and the ``X-Request-Id`` header that links a response to its line.

Bodies and query strings are never logged, because they hold values and tokens. The path is logged only
for keys, because other paths may end with a token's secret or a session ID.
"""

import re
import secrets
from typing import Final

import structlog

from kvnode.common.net.error_codes import ERROR_HEADER
from kvnode.common.process.logs import ACCESS_EVENT
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.http.router import Group
from kvnode.server.api.http.server.headers import RequestHead

_LOG = structlog.get_logger("kvnode.access")

CLIENT_CLOSED: Final = 499
"""The status that is logged if the client disconnects while its request waits, as in nginx."""
PATH_CHARACTERS_MAX: Final = 256
_TRACEPARENT: Final = re.compile(
    rb"^traceparent:[ \t]*([0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2})(?:-|[ \t]*\r)",
    re.IGNORECASE | re.MULTILINE,
)
"""The fields that every version of W3C Trace Context begins with."""
_ERROR_CODE: Final = re.compile(ERROR_HEADER.encode() + rb": (\w+)")


class AccessLog:
    """Logs one event for each request, as the ``access_log`` setting selects."""

    def __init__(self, mode: str, access: AccessControl | None) -> None:
        """``access`` is None if ACLs are disabled."""
        self._access = access
        self.configure(mode)

    def configure(self, mode: str) -> None:
        """Select the requests to log: ``off``, ``errors`` or ``all``."""
        self.is_on = mode != "off"
        self._logs_all = mode == "all"

    def record(
        self, head: RequestHead, label: str, client: str, seconds: float,
        status: int, response_head: bytes = b"", size: int | None = None,
    ) -> bytes:  # fmt: skip
        """Log a request if the setting selects it.

        Args:
            head: The request.
            label: The route, or the reason why the request was not admitted.
            client: The client's IP address.
            seconds: The time from the start of the request until now.
            status: The status of the response.
            response_head: The header lines of the response.
            size: The size of the response body, or None if it is streamed.

        Returns:
            The ``X-Request-Id`` header line for the response. It is empty if the client sent no ID and
            the request was not logged.
        """
        request_id = head.headers.request_id
        if self._selects(status):
            request_id = request_id or secrets.token_hex(16)
            error = _ERROR_CODE.search(response_head)
            trace = _TRACEPARENT.search(head.block)
            path = head.line.path.decode(
                "utf-8", "replace"
            )  # the router rejects control characters
            route = head.found.route
            fields = {
                "client": client,
                "method": head.method,
                "route": label,
                "path": path[:PATH_CHARACTERS_MAX] if route.group is Group.KEYS else None,
                "status": status,
                "error": error[1].decode() if error else None,
                "seconds": round(seconds, 6),
                "blocking": head.line.is_blocking or None,
                "bytes": size,
                "accessor": self._accessor(head),
                "request_id": request_id,
                "traceparent": trace[1].decode().lower() if trace else None,
            }
            _LOG.info(ACCESS_EVENT, **{k: v for k, v in fields.items() if v is not None})
        return b"X-Request-Id: %b\r\n" % request_id.encode() if request_id else b""

    def record_rejected(self, client: str, status: int) -> None:
        """Log a request that was rejected before routing, because it is malformed or exceeds a limit."""
        if self._selects(status):
            _LOG.info(ACCESS_EVENT, client=client, route="rejected", status=status)

    def _selects(self, status: int) -> bool:
        """A missing key and an abandoned blocking query are routine, so they do not count as errors."""
        is_error = status >= 400 and status not in (404, CLIENT_CLOSED)
        return self._logs_all or (self.is_on and is_error)

    def _accessor(self, head: RequestHead) -> str | None:
        if self._access is None or not self._access.is_enabled:
            return None
        return self._access.accessor(head.secret)
