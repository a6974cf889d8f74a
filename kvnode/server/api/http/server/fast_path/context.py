"""The components and the response headers that all fast-path connections of a server share."""

import asyncio
from collections.abc import Callable
from email.utils import formatdate

from kvnode.server.api.http.messages import Response, encode, encode_head, with_deny_policy
from kvnode.server.api.http.router import Router
from kvnode.server.api.http.server.delegation import DelegatedRequest
from kvnode.server.api.http.server.headers import HeadParser, configured_head
from kvnode.server.api.http.server.io_batching import IoBatcher, StartQueue
from kvnode.server.api.http.server.pipeline import Pipeline


class FastPathContext:
    """The shared state of a server's connections."""

    def __init__(
        self,
        pipeline: Pipeline,
        router: Router,
        make_delegate: Callable[[DelegatedRequest], asyncio.Protocol],
    ) -> None:
        """``make_delegate`` creates the aiohttp server's protocol for one request."""
        self.pipeline = pipeline
        self.settings = settings = pipeline.settings
        # Compiled code reads these several times faster here than in the settings.
        self.is_enabled = settings.fast_path
        self.pipeline_max = settings.pipeline_max
        self.url_bytes_max = settings.url_bytes_max
        self.header_bytes_max = settings.header_bytes_max
        self.idle_timeout_s = settings.idle_timeout_s
        self.admission_control = pipeline.admission_control
        self.make_delegate = make_delegate
        self.parser = HeadParser(router)
        self._configured_head = configured_head(settings.http_response_headers)
        self._access = pipeline.access
        loop = asyncio.get_running_loop()
        self.time = loop.time
        self.batches = IoBatcher(loop)
        self.starts = StartQueue(loop, settings.list_budget_s, pipeline.replica.is_applying)
        self._node = settings.node_header.encode("latin-1", "replace")
        self._common = b""
        """The header lines of every response; see ``refresh_date``."""

    def refresh_date(self) -> None:
        """Set the ``Date`` header of later responses to the current time."""
        self._common = b"X-Kvnode-Node: %b\r\nServer: kvnode\r\nDate: %b\r\n%b" % (
            self._node,
            formatdate(usegmt=True).encode(),
            self._configured_head,
        )

    def encode(
        self, response: Response, *, last: bool, with_body: bool = True, is_http10: bool = False
    ) -> bytes:
        """Serialize a response. ``last`` means that the connection closes after it."""
        common = self._common
        if self._access is not None and self._access.denies:
            response = Response(response.status, with_deny_policy(response.head), response.body)
        if last != is_http10:  # only the connections of HTTP/1.0 close by default
            common += b"Connection: close\r\n" if last else b"Connection: keep-alive\r\n"
        data = encode(response, common) if with_body else encode_head(response, common)
        return b"HTTP/1.0" + data[8:] if is_http10 else data
