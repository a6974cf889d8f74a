"""Sends requests to a cluster: to the next node when one cannot be reached, again when that is safe."""

from __future__ import annotations

import asyncio
import math
import sys
import uuid
from collections.abc import Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Protocol

from yarl import URL

from kvnode.client.failures import AnswerLost, from_answer
from kvnode.client.origin import is_consuls, is_denied_list, is_nothing_there, is_success
from kvnode.client.plain import PlainSender
from kvnode.client.routes import Outgoing, Reply, base_url, route_url
from kvnode.client.tls import ClientTls
from kvnode.errors import (
    BadRequest,
    KvnodeError,
    NotNow,
    PeerUnreachable,
    PermissionDenied,
    Timeout,
)
from kvnode.net.backoff import Backoff

if TYPE_CHECKING:  # with aiohttp, which takes long to load
    import aiohttp

    from kvnode.client.connections import Connections
    from kvnode.client.login import Login

_CONNECTIONS = "kvnode.client.connections"
_PAUSE_S = 0.1
_PAUSE_MAX_S = 2.0
_FROM_THE_LOG = (409, 422)
"""Refusals that a write got where it was executed, so that they count for every try of it."""


class Sender(Protocol):
    """Sends one request, once."""

    async def ask(self, request: Outgoing, timeout_s: float) -> Reply:
        """Return the answer, whatever its status.

        Raises:
            KvnodeError: There is none.
        """
        ...

    async def close(self) -> None:
        """Close what is open."""
        ...


class Requester:
    """Knows the cluster's addresses, and which request may be sent a second time."""

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        timeout_s: float,
        connect_timeout_s: float,
        patient: bool,
        tls: ClientTls | None,
        idempotent: bool,
        token: str = "",
        login: Login | None = None,
    ) -> None:
        """Keep the addresses; nothing is connected yet. Arguments as for ``KvnodeClient``.

        Raises:
            BadRequest: An address is malformed, or a file of ``tls`` cannot be used.
        """
        if not addresses:
            raise BadRequest("no address given")
        self.bases = [base_url(address) for address in addresses]
        self._timeout_s = timeout_s
        self.connect_timeout_s = connect_timeout_s
        self._patient = patient
        secure = any(base.scheme == "https" for base in self.bases)
        # Read once: for a renewed certificate a new client is needed.
        self.ssl = (tls or ClientTls()).context() if secure else True
        self.server_name = (tls.server_name if tls is not None else "") or None
        self._idempotent = idempotent
        self._token = token
        self._login = login
        self._is_kvnode: bool | None = None
        """Whether the servers know idempotency keys; None: nobody has answered yet."""
        self._finding_out = asyncio.Lock()
        self._preferred = 0
        self._connections: Connections | None = None
        self._plain: PlainSender | None = None

    def be_plain(self) -> None:
        """Send each request over a connection of its own, without aiohttp: for programs that send few."""
        if self._login is None and not any(base.user for base in self.bases):
            self._plain = PlainSender(
                self.ssl, self.server_name, self.connect_timeout_s, self._token
            )

    def expect_many(self) -> None:
        """Keep connections open from now on."""
        self._plain = None

    async def load(self) -> None:
        """Import what connections need: in another thread, since the first time it takes a moment."""
        if self._plain is None and _CONNECTIONS not in sys.modules:
            await asyncio.to_thread(import_module, _CONNECTIONS)

    async def open(self) -> Connections:
        """Return the open connections; open one if need be."""
        if self._connections is None:
            await self.load()
        if self._connections is None:  # still
            from kvnode.client.connections import Connections, open_pool

            self._connections = Connections(
                open_pool(self._token, self._login),
                self.bases,
                self.ssl,
                self.server_name,
                self.connect_timeout_s,
            )
        return self._connections

    async def pool(self) -> aiohttp.ClientSession:
        """Return what the open connections are kept in."""
        return (await self.open()).pool

    async def close(self) -> None:
        """Close every connection. Idempotent; a later request opens new ones."""
        connections, self._connections = self._connections, None
        if connections is not None:
            try:
                if self._login is not None:
                    await self._login.log_out()
            finally:
                await connections.close()

    async def ask(
        self,
        method: str,
        path: str,
        query: Sequence[tuple[str, str]] = (),
        *,
        body: bytes | None = None,
        safe: bool = False,
        once: bool = False,
        wait_s: float = 0,
        missing_is_an_answer: bool = False,
        deadline: float | None = None,
        try_s: float = math.inf,
    ) -> Reply:
        """Send a request until it is answered, and only where that is safe more than once.

        Args:
            method: HTTP method.
            path: Encoded path.
            query: Parameters in order.
            body: Body of a write.
            safe: Nothing changes by asking, so every failure may be tried again.
            once: The route takes an ``Idempotency-Key``, so a kvnode may be asked again after any failure.
            wait_s: How long the server was asked to hold the request; it may take a sixteenth more (RC-65).
            missing_is_an_answer: 404 means "no such key" here, if kvnode or Consul says so.
            deadline: Loop time at which to give up; None: as the client was told.
            try_s: After so long without an answer the next address is asked, if there are several.
        """
        loop = asyncio.get_running_loop()
        if deadline is None:
            deadline = loop.time() + self._timeout_s + wait_s * 17 / 16
        once = once and self._idempotent
        headers = {"Idempotency-Key": uuid.uuid4().hex} if once else {}
        backoff = Backoff(_PAUSE_S, _PAUSE_MAX_S)
        unreachable = 0
        doubtful = False
        refusal = ""
        first_query, started = query, loop.time()
        while True:
            number = self._preferred
            url = route_url(self.bases[number], path, query)
            request = Outgoing(method, url, body, headers)
            left_s = deadline - loop.time()
            if len(self.bases) > 1:
                left_s = min(left_s, try_s)
            try:
                reply = _unless_denied(url, await self._once(request, left_s))
                answered = is_success(reply.status, reply.headers)
                if answered or (missing_is_an_answer and is_nothing_there(*reply)):
                    if reply.headers.get("X-Consul-KnownLeader") == "false":
                        self._move_on(number)  # the node may be cut off from the others
                    return reply
                raise _failure(url, reply, may_be_done=doubtful and not safe)
            except AnswerLost:
                raise
            except NotNow as error:
                self._move_on(number)
                unreachable += isinstance(error, PeerUnreachable)
                if safe:
                    error.took_effect = "no"
                refusal = _carry_reason(error, refusal)
                if not self._patient and unreachable >= len(self.bases):
                    raise
                pause_s = backoff.next()
                doubtful = doubtful or error.took_effect == "unknown"
                if doubtful:
                    error.took_effect = "unknown"  # whatever became of this last try
                again = safe or not doubtful or (once and self._is_kvnode is not False)
                if not again or loop.time() + pause_s >= deadline:
                    raise
                if doubtful and not safe and not await self._knows_keys(deadline):
                    raise
                await asyncio.sleep(pause_s)
                if loop.time() >= deadline:  # late: aiohttp would take nothing left for no limit
                    raise
                query = _shorten_wait(first_query, wait_s, loop.time() - started)

    def _move_on(self, number: int) -> None:
        """Prefer the address after this one, unless another request has moved on already."""
        if self._preferred == number:
            self._preferred = (number + 1) % len(self.bases)

    async def _knows_keys(self, deadline: float) -> bool:
        """Whether the servers execute a write with an ``Idempotency-Key`` once, as kvnodes do."""
        if self._is_kvnode is None:
            try:
                await self.ask("GET", "/v1/status/leader", safe=True, deadline=deadline)
            except KvnodeError:
                return False
        return self._is_kvnode is True

    async def require_kvnode(self, feature: str) -> None:
        """Refuse to send a write that another server would take for a plain one: it would lose the value."""
        async with self._finding_out:
            if self._is_kvnode is None:
                await self.ask("GET", "/v1/status/leader", safe=True)
        if self._is_kvnode is False:
            raise BadRequest(f"only kvnode has {feature}, and the server is none: nothing was sent")

    async def ask_kvnode(self, feature: str, path: str, query: Sequence[tuple[str, str]]) -> Reply:
        """Read what only kvnode can tell: Consul would answer as if nothing had been asked."""
        reply = await self.ask("GET", path, query, safe=True, missing_is_an_answer=True)
        if is_consuls(reply.headers):
            raise BadRequest(f"only kvnode has {feature}, and Consul answered")
        return reply

    async def _once(self, request: Outgoing, timeout_s: float) -> Reply:
        sender: Sender = self._plain or await self.open()
        reply = await sender.ask(request, timeout_s)
        if "X-Kvnode-Node" in reply.headers:
            self._is_kvnode = True
        elif reply.status < 400:  # else it may be a proxy's own answer
            self._is_kvnode = False
        return reply


def _carry_reason(error: NotNow, earlier: str) -> str:
    """Return the most informative failure so far, and append it to a timeout's message."""
    if isinstance(error, Timeout):
        if earlier:
            error.args = (f"{error}; before that, {earlier}",)
        return earlier
    return earlier if earlier and isinstance(error, PeerUnreachable) else str(error)


def _shorten_wait(
    query: Sequence[tuple[str, str]], wait_s: float, elapsed_s: float
) -> Sequence[tuple[str, str]]:
    """Return the parameters for retrying a blocking query: a second full wait would outlast the deadline.

    ``wait_s`` applies if the query has no ``wait`` in milliseconds. Other queries are returned unchanged.
    """
    parameters = dict(query)
    given_ms = parameters.get("wait", "").removesuffix("ms")
    wait_ms = int(given_ms) if given_ms.isdecimal() else round(wait_s * 1000)
    if "index" not in parameters or not wait_ms:
        return query
    others = [(name, value) for name, value in query if name != "wait"]
    return [*others, ("wait", f"{max(1, wait_ms - round(elapsed_s * 1000))}ms")]


def _unless_denied(url: URL, reply: Reply) -> Reply:
    """Return a reply, or raise ``PermissionDenied`` for a list that the token's rules have emptied."""
    if is_denied_list(reply.headers):
        prefix = url.path.partition("/v1/kv/")[2]
        raise PermissionDenied(f"Permission denied: no key under {prefix!r} may be read")
    return reply


def _failure(url: URL, reply: Reply, *, may_be_done: bool) -> KvnodeError:
    """Return what a reply means, when an earlier try of the same write may have been executed, too."""
    failure = from_answer(url, *reply)
    if may_be_done and isinstance(failure, BadRequest) and reply.status not in _FROM_THE_LOG:
        return AnswerLost(f"{failure}; an earlier try may have been executed")
    return failure
