"""Sends requests to a cluster, with failover between nodes and retries where they are safe."""

from __future__ import annotations  # otherwise inspect.signature fails on the lazy imports

import math
import time
import uuid
from collections.abc import Callable, Sequence
from functools import partial
from ssl import SSLContext
from typing import TYPE_CHECKING, Any, NamedTuple

from yarl import URL

from kvnode.client.concurrency import runtime
from kvnode.client.failures import (
    ForeignRejection,
    OutcomeUnknown,
    Rejected,
    StaleConnection,
    error_from_response,
    reject_foreign_success,
)
from kvnode.client.network.destination import DefaultDestination, Destination
from kvnode.client.network.pools import Pools, load_aiohttp
from kvnode.client.network.stalls import NodeStalled, StallDetector
from kvnode.client.network.transport import HttpTransport
from kvnode.client.origin import is_core_route, is_not_found, is_success
from kvnode.client.routes import Outgoing, Reply, base_url, route_url
from kvnode.client.tls import ClientTls, ReloadingContext
from kvnode.common.net.backoff import Backoff
from kvnode.errors import (
    BadRequest,
    ForeignResponse,
    KvnodeError,
    NodeFailed,
    NotNow,
    PeerUnreachable,
    PermissionDenied,
    Reason,
    RemoteProtocolError,
    Timeout,
)

if TYPE_CHECKING:  # aiohttp is slow to import
    import aiohttp

_LOG_AFTER_S = 1.0
"""Retries are logged only after this time, because a failover normally takes less."""
_PAUSE_S = 0.1
_PAUSE_MAX_S = 2.0
_APPLIED_STATUSES = (409, 422)
"""Status codes that result from applying a write, and therefore hold for all of its attempts."""


class Requester:
    """Chooses the node for each request, and decides whether a failed request can be retried."""

    def __init__(
        self,
        destination: Destination | DefaultDestination,
        *,
        timeout_s: float,
        connect_timeout_s: float,
        patient: bool,
        idempotent: bool,
    ) -> None:
        """Create the requester without connecting. The options are those of ``KvnodeClient``.

        Raises:
            BadRequest: An address is malformed, or a TLS file cannot be used.
        """
        self.timeout_s = timeout_s
        self.connect_timeout_s = connect_timeout_s
        self._patient = patient
        self.node_failure: Callable[[], str] = lambda: ""
        """Returns why an embedded node has stopped permanently, which ends all retries."""
        self._idempotent = idempotent
        self._detecting = runtime.OneAtATime()
        self._logs_retries = True
        self._is_plain = False
        self._is_address_unverified = False
        """Whether a foreign response means a wrong address, not an outage, until the cluster responds."""
        self._is_outage_logged = False
        self.bases: list[URL] = []
        self._retired: list[Pools] = []
        """Pools of earlier destinations, which open streams may still use."""
        self._default: DefaultDestination | None = None
        if isinstance(destination, DefaultDestination):
            self._default, destination = destination, destination.current
        self._use(destination)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the settings without the connections."""
        return partial(
            Requester, timeout_s=self.timeout_s, connect_timeout_s=self.connect_timeout_s,
            patient=self._patient, idempotent=self._idempotent,
        ), (self._default or self._destination,)  # fmt: skip

    def _use(self, destination: Destination) -> None:
        self._destination = destination
        addresses, tls = destination.addresses, destination.tls
        if not addresses:
            raise BadRequest("no address given")
        self.bases[:] = map(base_url, addresses)  # in place, because feeds share the list
        secure = any(base.scheme == "https" for base in self.bases)
        self._tls = ReloadingContext(tls or ClientTls()) if secure else None
        self.server_name = (tls.server_name if tls is not None else "") or None
        self._is_kvnode: bool | None = None
        """Whether the servers are kvnode and support idempotency keys. None until the first response."""
        self._preferred = 0
        self._watch_offset = 0
        """How many addresses the watches have moved beyond the preferred one."""
        self._stalls = [
            StallDetector(str(base.origin()), partial(self._probe, base))
            for base in self.bases
            if len(self.bases) > 1
        ]
        """One for each address, or none if there is no other address to fail over to."""
        self._pools = Pools(destination, self._tls, self.server_name, self.connect_timeout_s)

    @property
    def ssl(self) -> SSLContext | bool:
        """The current ``ssl`` argument for aiohttp."""
        return self._tls() if self._tls else True

    async def _update_destination(self, deadline: float | None = None) -> None:
        if self._default is None:
            return
        await self._default.update(partial(self._identify, deadline))
        if self._default.current is not self._destination:
            self._retired.append(self._pools)
            self._use(self._default.current)
        if deadline is not None and time.monotonic() >= deadline:
            # aiohttp would treat a timeout of 0 or less as no limit
            raise Timeout("no time was left to send the request", took_effect="no")

    async def _identify(self, deadline: float | None, destination: Destination) -> bool:
        """Return whether a destination is kvnode, without sending it a token."""
        probe = Requester(
            Destination(destination.addresses, destination.tls, http_auth=destination.http_auth),
            timeout_s=self.timeout_s,
            connect_timeout_s=self.connect_timeout_s,
            patient=self._patient,
            idempotent=False,
        )
        probe._is_address_unverified = True
        try:
            await probe.request(
                "GET", "/v1/status/leader", [("stale", "")], safe=True, deadline=deadline
            )
        finally:
            await probe.close()
        return probe.has_seen_kvnode

    def use_plain_sender(self) -> None:
        """Send requests without aiohttp, which is slow to import, and do not log retries.

        This suits the command line, which reports failures itself. Its user may have mistyped the address,
        so a foreign response is an outage only after the cluster has responded.
        """
        self._is_address_unverified = True
        self._logs_retries = False
        self._is_plain = True

    async def load(self) -> None:
        """Import aiohttp ahead of the first request, if that will need it."""
        if not self._is_plain:
            await load_aiohttp()

    async def open(self) -> HttpTransport:
        """Return the connection pool for the running coroutine, creating it if necessary."""
        await self._update_destination()
        return await self._pools.current()

    async def pool(self) -> aiohttp.ClientSession:
        """Return the aiohttp session of the running event loop."""
        await self._update_destination()
        return (await self._pools.of_loop()).pool

    async def close(self) -> None:
        """Close every connection. Idempotent; a later request opens new ones."""
        retired, self._retired = self._retired, []
        for pools in (self._pools, *retired):
            await pools.close()

    async def request(
        self,
        method: str,
        path: str,
        query: Sequence[tuple[str, str]] = (),
        *,
        body: bytes | None = None,
        safe: bool = False,
        once: bool = False,
        wait_s: float = 0,
        is_watch: bool = False,
        allow_missing: bool = False,
        deadline: float | None = None,
        try_s: float = math.inf,
        retry: bool = True,
        patient: bool = True,
    ) -> Reply:
        """Send a request and return its response, retrying where that is safe.

        Args:
            method: The HTTP method.
            path: The percent-encoded path.
            query: The query parameters, in order.
            body: The request body.
            safe: The request is idempotent, so every failure can be retried.
            once: The route accepts an ``Idempotency-Key``, so every failure can be retried against
                kvnode.
            wait_s: The wait time of a blocking query. The server may add up to 1/16 of it (RC-65).
            is_watch: The request is a read of a watch, even if it does not block. If it times out, only the
                watches fail over. ``wait_s`` implies this.
            allow_missing: Return a 404 from kvnode or Consul as a response instead of raising it.
            deadline: The monotonic time at which to give up. Defaults to the client's timeout.
            try_s: The timeout of one attempt if there are several addresses.
            retry: If False, raise the first failure. The next request still goes to the next address.
            patient: If False, give up once every address was unreachable, even in a patient client.
        """
        if deadline is None:
            deadline = time.monotonic() + self.timeout_s + wait_s * 17 / 16
        await self._update_destination(deadline)
        once = once and self._idempotent
        headers = {"Idempotency-Key": uuid.uuid4().hex} if once else {}
        backoff = Backoff(_PAUSE_S, _PAUSE_MAX_S)
        unreachable, outcome_unknown = 0, False
        cause: _Cause | None = None
        first_query, started = query, time.monotonic()
        is_watch = is_watch or wait_s > 0
        while True:
            number, left_s = self._address_for(is_watch), deadline - time.monotonic()
            url = route_url(self.bases[number], path, query)
            attempt = self._once(
                Outgoing(method, url, body, headers), min(left_s, try_s) if self._stalls else left_s
            )
            if self._stalls and retry and (safe or (once and self._is_kvnode is not False)):
                attempt = self._stalls[number].watch(attempt, wait_s * 17 / 16)
            try:
                reply = _unless_denied(url, await attempt)
                if is_success(reply.status, reply.headers) or (
                    allow_missing and is_not_found(*reply)
                ):
                    self._note_success(number, reply)
                    return reply
                raise _failure(url, reply, may_be_done=outcome_unknown and not safe)
            except OutcomeUnknown:
                raise
            except NotNow as error:
                self._fail_over(number, only_watches=is_watch and _may_be_delayed(error))
                unreachable += _shows_outage(error)
                if method == "GET":
                    error.took_effect = "no"
                cause = _carry_cause(error, cause)
                if unreachable >= len(self.bases) and (safe or not outcome_unknown):
                    self._raise_unless_outage(url, error)
                outcome_unknown = outcome_unknown or error.took_effect == "unknown"
                if outcome_unknown:
                    error.took_effect = "unknown"  # regardless of the outcome of this last attempt
                if not retry or (
                    not (patient and self._patient) and unreachable >= len(self.bases)
                ):
                    raise
                pause_s = backoff.next()
                self._raise_if_node_failed(error)
                may_retry = (
                    safe
                    or (once and self._is_kvnode is not False)
                    or not (outcome_unknown or isinstance(error, Rejected))
                )
                if not may_retry or time.monotonic() + pause_s >= deadline:
                    raise
                if outcome_unknown and not safe and not await self._supports_idempotency(deadline):
                    raise
                self._log_outage(
                    error, time.monotonic() + pause_s - started, deadline - time.monotonic()
                )
                await runtime.sleep(pause_s)
                # aiohttp would treat a timeout of 0 or less as no limit
                if time.monotonic() >= deadline:
                    raise
                query = _shorten_wait(first_query, wait_s, time.monotonic() - started)

    def _note_success(self, number: int, reply: Reply) -> None:
        if reply.headers.get("X-Consul-KnownLeader") == "false":
            self._fail_over(number)  # the node may be cut off from the others
        self._is_outage_logged = False

    def _raise_unless_outage(self, url: URL, error: NotNow) -> None:
        """End the retries if a foreign response probably results from a wrong address or a blocked route."""
        if not isinstance(error, ForeignResponse):
            return
        if self._is_address_unverified and self._is_kvnode is None:
            kind = BadRequest if isinstance(error, BadRequest) else RemoteProtocolError
            raise kind(str(error), reason=error.reason) from None
        if not is_core_route(url):
            raise error

    def _raise_if_node_failed(self, error: NotNow) -> None:
        if failure := self.node_failure():
            if error.took_effect == "unknown":
                raise error  # NodeFailed would hide that the write may have been applied
            raise NodeFailed(failure) from error

    def _log_outage(self, error: NotNow, waited_s: float, left_s: float) -> None:
        """Log why requests are waiting, once until one of them succeeds."""
        if waited_s >= _LOG_AFTER_S and self._logs_retries and not self._is_outage_logged:
            self._is_outage_logged = True
            runtime.LOG.warning("kvnode: %s; retrying for up to %.0f s", error, left_s)

    def _address_for(self, is_watch: bool) -> int:
        """Return the number of the address that receives the next watch, or the next other request."""
        return (self._preferred + (self._watch_offset if is_watch else 0)) % len(self.bases)

    def _fail_over(self, number: int, *, only_watches: bool = False) -> None:
        """Prefer the next address, unless another request has already switched.

        A watch that ``kvnode limit`` delays must not move the heartbeats, because a service would then have
        to register again under the same limit. It cannot stay either, because its node may be frozen.
        """
        if self._preferred == number and not only_watches:
            self._preferred = (number + 1) % len(self.bases)
            self._watch_offset = 0
        elif self._address_for(is_watch=True) == number:
            self._watch_offset += 1

    async def _supports_idempotency(self, deadline: float) -> bool:
        """Whether the servers apply a write with an ``Idempotency-Key`` at most once, as kvnode does."""
        if self._is_kvnode is None:
            try:
                await self.request("GET", "/v1/status/leader", safe=True, deadline=deadline)
            except KvnodeError:
                return False
        return self.has_seen_kvnode

    async def require_kvnode(self, feature: str) -> None:
        """Raise ``BadRequest`` unless the server is kvnode. Consul would treat the request as a plain
        write.
        """
        if await self.is_consul():
            raise BadRequest(f"{feature} requires a kvnode server; nothing was sent")

    @property
    def has_seen_kvnode(self) -> bool:
        """Whether a response has shown that the server is kvnode. This sends no request."""
        return self._is_kvnode is True

    async def is_consul(self) -> bool:
        """Whether the server is Consul. This sends a request unless a response has already shown it."""
        await self._update_destination()
        async with self._detecting:
            if self._is_kvnode is None:
                await self.request("GET", "/v1/status/leader", safe=True)
        return self._is_kvnode is False

    async def read_from_kvnode(
        self, feature: str, path: str, query: Sequence[tuple[str, str]]
    ) -> Reply:
        """Send a read that requires kvnode. Consul would ignore its parameters, so its response is an
        error.
        """
        reply = await self.request("GET", path, query, safe=True, allow_missing=True)
        if "X-Consul-Index" in reply.headers and "X-Kvnode-Node" not in reply.headers:
            raise BadRequest(f"{feature} requires a kvnode server, but this is Consul")
        return reply

    async def _probe(self, base: URL, timeout_s: float) -> None:
        """Send a request to which a running node responds immediately, even without a leader."""
        url = route_url(base, "/v1/status/leader", [("stale", "")])
        request = Outgoing("GET", url, None, {})
        if self._pools.login is None:
            await self._once(request, timeout_s)
        else:  # the pool would wait for the login, which may be the slow request
            await self._pools.anonymous.send(request, timeout_s)

    async def _once(self, request: Outgoing, timeout_s: float) -> Reply:
        sender = self._pools.plain() if self._is_plain else await self.open()
        reply = await sender.send(request, timeout_s)
        if "X-Kvnode-Node" in reply.headers:
            self._is_kvnode = True
        elif is_success(reply.status, reply.headers):  # an error or a page may come from a proxy
            reject_foreign_success(request.url, reply)
            self._is_kvnode = False
        elif "X-Consul-Index" in reply.headers:
            self._is_address_unverified = False  # Consul has reported a missing key
        return reply


class _Cause(NamedTuple):
    """An earlier failure of a request. The exception itself would form a cycle with the request's frame."""

    message: str
    reason: Reason | None


def is_uninformative(error: NotNow) -> bool:
    """Whether a failure shows only that an address leads to no node, so that any response explains more."""
    return isinstance(error, PeerUnreachable)


def _shows_outage(error: NotNow) -> bool:
    return isinstance(error, PeerUnreachable) and not isinstance(error, StaleConnection)


def _carry_cause(error: NotNow, earlier: _Cause | None) -> _Cause | None:
    """Return the most informative failure so far, and add its message and reason to a timeout."""
    if isinstance(error, Timeout):
        if earlier is not None:
            error.args = (f"{error}; before that, {earlier.message}",)
            error.reason = earlier.reason
        return earlier
    if earlier is not None and is_uninformative(error):
        return earlier
    return _Cause(str(error), error.reason)


def _may_be_delayed(error: NotNow) -> bool:
    """Whether an attempt was sent and has timed out, without any evidence that its node has failed."""
    is_late = isinstance(error, Timeout) and error.took_effect == "unknown"
    return is_late and not isinstance(error, NodeStalled)


def _shorten_wait(
    query: Sequence[tuple[str, str]], wait_s: float, elapsed_s: float
) -> Sequence[tuple[str, str]]:
    """Return the parameters for retrying a blocking query: a second full wait would outlast the deadline.

    ``wait_s`` applies if the query has no ``wait`` in milliseconds. Other queries are returned unchanged.
    """
    parameters = dict(query)
    wait = "queue" if "queue" in parameters else "wait"
    given_ms = parameters.get(wait, "").removesuffix("ms")
    wait_ms = int(given_ms) if given_ms.isdecimal() else round(wait_s * 1000)
    if parameters.keys().isdisjoint(("index", "queue")) or not wait_ms:
        return query
    others = [(name, value) for name, value in query if name != wait]
    return [*others, (wait, f"{max(1, wait_ms - round(elapsed_s * 1000))}ms")]


def _unless_denied(url: URL, reply: Reply) -> Reply:
    """Return the reply, or raise ``PermissionDenied`` if ACLs filtered every key out of a list."""
    if "X-Kvnode-Denied" in reply.headers:
        prefix = url.path.partition("/v1/kv/")[2]
        raise PermissionDenied(f"Permission denied: no key under {prefix!r} may be read")
    return reply


def _failure(url: URL, reply: Reply, *, may_be_done: bool) -> KvnodeError:
    """Return the error for a reply. ``may_be_done`` means that an earlier attempt may have been applied."""
    failure = error_from_response(url, *reply)
    if may_be_done and isinstance(failure, ForeignRejection):  # BadRequest would deny any effect
        return ForeignResponse(str(failure), took_effect="unknown")
    if may_be_done and isinstance(failure, BadRequest) and reply.status not in _APPLIED_STATUSES:
        return OutcomeUnknown(f"{failure}; an earlier attempt may have been applied")
    return failure
