"""The error that rejects an API request with a specific HTTP status."""


class Refusal(Exception):
    """Rejects a request. The HTTP server responds with the status and the message."""

    def __init__(self, status: int, message: str) -> None:
        """Under ``/v1``, use Consul's status and message, because its clients match on them."""
        super().__init__(message)
        self.status = status
