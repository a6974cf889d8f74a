"""The requests that tests send to a node, whether it runs in their process or in its own.

The client shares no code with ``kvnode.client``, so that a mistake there cannot hide one in the server.
"""

import asyncio
import json
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from tests.support.http.wire import Response, Wire
from tests.support.waiting import HANG_S

if TYPE_CHECKING:
    from tests.support.certificates import Files

MANAGEMENT: Final = "11111111-1111-4111-8111-111111111111"
"""The management token of a node that was started with ``acls=True``."""


class Endpoint(ABC):
    """The HTTP API of one node."""

    token: str = ""
    """The token that requests have by default."""
    tls: Files | None = None
    """The node's certificate files, if it serves HTTPS."""

    @property
    @abstractmethod
    def url(self) -> str: ...

    async def request(
        self,
        method: str,
        target: str | bytes,
        body: bytes | str = b"",
        headers: dict[str, str] | None = None,
        *,
        token: str | None = None,
        certificate: Files | None = None,
    ) -> Response:
        """Send a request once, without normalizing its target or following a redirect.

        An empty ``token`` makes the request anonymous. ``certificate`` is the client's own.

        Raises:
            OSError: The connection failed or timed out.
            EOFError: The node closed the connection before the response was complete.
        """
        if secret := self.token if token is None else token:
            headers = {"X-Consul-Token": secret, **(headers or {})}
        if wire := self._keep_alive_wire():
            return await wire(method, target, body, headers)
        address = urlsplit(self.url)
        context = self.tls.client_context(certificate) if self.tls else None
        wire = Wire(address.hostname, address.port, context)
        try:
            async with asyncio.timeout(HANG_S):
                return await wire(method, target, body, headers)
        finally:
            await wire.close()

    async def request_json(self, method: str, target: str, document: object = None) -> Any:
        """Send JSON and require status 200. Return the decoded body, or None if it is empty."""
        response = await self.request(
            method, target, "" if document is None else json.dumps(document)
        )
        assert response.status == 200, (target, response.body)
        return response.json if response.body else None

    def _keep_alive_wire(self) -> Wire | None:
        """Return the connection that requests share, or None if each opens its own."""
        return None
