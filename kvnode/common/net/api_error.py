"""The error that rejects an API request with a specific HTTP status."""

from kvnode.common.net.error_codes import ErrorCode, default_code
from kvnode.errors import Reason


class ApiError(Exception):
    """Rejects a request. The HTTP server responds with the status and the message."""

    def __init__(
        self,
        status: int,
        message: str,
        code: ErrorCode | None = None,
        *,
        reason: Reason | None = None,
    ) -> None:
        """Under ``/v1``, use Consul's status and message, because its clients match on them.

        Without ``code``, the status determines the error code. Consul reports many invalid requests with
        500, so that status means ``invalid_request`` here.
        """
        super().__init__(message)
        self.status = status
        self.reason = reason
        self.code = code or (ErrorCode.INVALID_REQUEST if status >= 500 else default_code(status))
