"""The interface between the client's logic and its two transports, ``connections`` and ``plain``."""

import math
from collections.abc import AsyncIterable, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Final, NamedTuple, Protocol, runtime_checkable

from yarl import URL

from kvnode.client.failures import error_from_response
from kvnode.client.origin import is_success
from kvnode.client.routes import Outgoing, Reply

PIECE_BYTES: Final = 256 << 10


class UnreadResponse(NamedTuple):
    """A response whose body has not been read yet."""

    status: int
    headers: Mapping[str, str]
    read: Callable[[], Awaitable[bytes]]
    """Returns the next piece of the body, or no bytes at its end."""

    async def read_all(self) -> bytes:
        """Return the rest of the body."""
        pieces = []
        while piece := await self.read():
            pieces.append(piece)
        return b"".join(pieces)

    async def require_success(self, url: URL) -> None:
        """Raise the error of a response that is not a success."""
        if not is_success(self.status, self.headers):
            raise error_from_response(url, self.status, self.headers, await self.read_all())


@runtime_checkable
class HttpTransport(Protocol):
    """A connection pool. It sends each request once, and raises a ``KvnodeError`` if no response arrives."""

    async def send(self, request: Outgoing, timeout_s: float) -> Reply:
        """Return the complete response, regardless of its status."""

    def stream(
        self,
        request: Outgoing,
        timeout_s: float = math.inf,
        *,
        silence_s: float = math.inf,
        upload: AsyncIterable[bytes] | None = None,
    ) -> AbstractAsyncContextManager[UnreadResponse]:
        """Send a request whose response is read inside ``async with``.

        Args:
            request: The request.
            timeout_s: The timeout of the whole exchange.
            silence_s: The timeout of each read.
            upload: The body in pieces. The request must have a ``Content-Length``.
        """
