"""The components and the response headers that all fast-path connections of a server share."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from email.utils import formatdate

from kvnode.http.admission import AdmissionControl
from kvnode.http.context import HttpSettings
from kvnode.http.messages import Response, encode, encode_head, with_deny_policy
from kvnode.http.request_counters import RequestCounters
from kvnode.http.router import Router
from kvnode.http.runner import Runner
from kvnode.http.server.access_log import AccessLog
from kvnode.http.server.delegation import DelegatedRequest
from kvnode.http.server.headers import HeadParser, configured_head
from kvnode.http.server.io_batching import IoBatcher, StartQueue
from kvnode.http.server.rate_limit import ClientLimits
from kvnode.http.server.screening import Screening


class FastPathContext:
    """The shared state of a server's connections."""

    def __init__(
        self,
        settings: HttpSettings,
        router: Router,
        screening: Screening,
        runner: Runner,
        recorder: RequestCounters,
        access_log: AccessLog,
        admission_control: AdmissionControl,
        clients: ClientLimits | None,
        make_delegate: Callable[[DelegatedRequest], asyncio.Protocol],
    ) -> None:
        """``make_delegate`` creates the aiohttp server's protocol for one request."""
        self.settings = settings
        self.runner = runner
        self.recorder = recorder
        self.access_log = access_log
        self.admission_control = admission_control
        self.clients = clients
        self.make_delegate = make_delegate
        self.closing = False
        """True during a shutdown. Each connection then closes after its next response."""
        self.screening = screening
        self.parser = HeadParser(router)
        self._configured_head = configured_head(settings.http_response_headers)
        self._denies = settings.denies
        loop = asyncio.get_running_loop()
        self.time = loop.time
        self.batches = IoBatcher(loop)
        self.starts = StartQueue(loop, settings.list_budget_s)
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

    def encode(self, response: Response, *, last: bool, with_body: bool = True) -> bytes:
        """Serialize a response. ``last`` adds ``Connection: close``."""
        common = self._common
        if self._denies:
            response = Response(response.status, with_deny_policy(response.head), response.body)
        serialize = encode if with_body else encode_head
        return serialize(response, common + b"Connection: close\r\n" if last else common)
