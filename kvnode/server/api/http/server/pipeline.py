"""The steps that every request passes, whichever server reads it from the socket.

A server creates an ``Exchange``, which admits the request. It screens the head and the body, delays the
request if its client is limited, and hands it to the runner, which authorizes and executes it. Every outcome
passes through ``finish``, ``begin_stream`` or ``abandon``, which count and log it.
"""

from collections.abc import Callable
from time import perf_counter
from typing import Final, final

from kvnode.common.net.addresses import canonical_ip
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.error_codes import REASON_HEADER, ErrorCode
from kvnode.errors import KvnodeError, LimitExceeded, Reason
from kvnode.server.api.auth.audit import Caller
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.auth.users import token_identity, token_of
from kvnode.server.api.http import errors
from kvnode.server.api.http.admission import LARGE_RESPONSE_BYTES, AdmissionControl
from kvnode.server.api.http.bodies import Stream, Upload
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.messages import (
    TEXT_TYPE,
    Response,
    error_head,
    prettified,
    warning_head,
)
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.parameters import CONDITIONAL_HEADERS
from kvnode.server.api.http.request_counters import BLOCKING, OVERLOAD, STREAM, RequestCounters
from kvnode.server.api.http.router import Group, Priority, Route
from kvnode.server.api.http.runner import Runner
from kvnode.server.api.http.server.access_log import CLIENT_CLOSED, AccessLog
from kvnode.server.api.http.server.compression import Compressor, accepts_gzip
from kvnode.server.api.http.server.headers import RequestHead
from kvnode.server.api.http.server.host_names import HostNames
from kvnode.server.api.http.server.perimeter import Perimeter
from kvnode.server.api.http.server.rate_limit import ClientLimits
from kvnode.server.api.http.server.throttle import Delay, Throttle
from kvnode.server.api.http.unimplemented_options import reject_headers
from kvnode.server.api.http.usage import (
    BYTES,
    BYTES_PER_COST,
    DENIED,
    DESCRIPTION_MAX,
    READS,
    REJECTED,
    UNKNOWN_TOKENS,
    WRITE_COST,
    WRITES,
    Usage,
)
from kvnode.server.core.acl.models import ANONYMOUS, Token
from kvnode.server.core.catalog.findings import Findings
from kvnode.server.core.store.encoding.records import named
from kvnode.server.replication.replica.facade import ReplicaFacade

_WRITES: Final = frozenset({"PUT", "POST", "DELETE"})
_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS", "PUT", "POST", "DELETE"})
"""Other methods share a label, which limits the cardinality of the metrics."""
_READ_BODY_BYTES_MAX: Final = 128 * 1024
"""A larger transaction counts as a write, so that rejecting it costs no parsing."""
_SMALL_USER_REQUESTS: Final = 16
"""A user with fewer requests in progress may use half of the reserve."""
_FORM_WARNING: Final = warning_head(
    "the value is the whole multipart form; to store only a file, use curl --data-binary @FILE"
)
_QUOTA_LINE: Final = f"{REASON_HEADER}: {Reason.QUOTA_EXCEEDED}\r\n".encode()
_NOBODY: Final = Usage("")
_UNDECIDED: Final = Usage("")
"""Stands for an unknown token until its request ends, because a new token may still be on its way here."""
_NO_CERTIFICATE: Final = Response(
    403,
    TEXT_TYPE + error_head(ErrorCode.PERMISSION_DENIED, Reason.CLIENT_CERTIFICATE_REQUIRED),
    b"a client certificate is required (signed by a CA in --tls-ca-file); nothing was stored\n",
)
_NO_RECORDED_CERTIFICATE: Final = Response(
    403,
    _NO_CERTIFICATE.head,
    b"a client certificate is required by the cluster, and this connection has none; nothing was stored. "
    b"Present one over HTTPS, after restoring the node's TLS settings if it has lost them. To serve clients "
    b"without one, set tls_verify_clients = false, or tls_http = false for a plain port\n",
)
_UNKNOWN_HOST: Final = Response(
    403,
    TEXT_TYPE + error_head(ErrorCode.PERMISSION_DENIED, Reason.HOST_NOT_ALLOWED),
    b"the Host header does not name this node, as after DNS rebinding; nothing was stored. To allow the "
    b"name, add it to http_allowed_hosts\n",
)


@final
class Pipeline:
    """The components that all requests of a server share."""

    def __init__(
        self,
        settings: HttpSettings,
        runner: Runner,
        recorder: RequestCounters,
        access_log: AccessLog,
        admission_control: AdmissionControl,
        limits: ClientLimits,
        access: AccessControl | None,
        replica: ReplicaFacade,
        findings: Findings,
    ) -> None:
        self.settings: Final = settings
        self.runner: Final = runner
        self.recorder: Final = recorder
        self.access_log: Final = access_log
        self.admission_control: Final = admission_control
        self.limits: Final = limits
        self.throttle: Final = Throttle(replica, admission_control)
        self.access: Final = access
        self.replica: Final = replica
        self.compressor: Final = Compressor(admission_control)
        self.perimeter: Final = Perimeter(settings)
        self.host_names: Final = HostNames(settings, findings)
        self.is_restricted: Final = not self.perimeter.is_default
        self.closing = False
        """True during a shutdown. Each connection then closes after its next response."""
        self._value_bytes_max = settings.value_bytes_max
        self._txn_bytes_max = settings.txn_bytes_max

    def accepts_host(self, head: RequestHead) -> bool:
        """Whether a request names this node, or a web page could gain nothing by sending it."""
        return (
            self.host_names.accepts(head.headers.host)
            or head.found.priority is Priority.PROBE
            or (self.access is not None and self.access.denies)
        )

    def rejection_without_certificate(self, *, is_tls: bool) -> Response | None:
        """Return the response to a client that has presented no certificate, or None if it needs none."""
        if is_tls and self.settings.tls_verify_clients:
            return _NO_CERTIFICATE
        access = self.access
        if access is not None and ("https" if is_tls else "http") in access.certificates_on:
            return _NO_RECORDED_CERTIFICATE
        return None

    def body_bytes_max(self, route: Route) -> int:
        """Return the size limit of a body that is held in memory."""
        if route.large_body:
            return self._value_bytes_max
        return self._txn_bytes_max if route.body_limit is None else route.body_limit.maximum


@final
class Client:
    """The other end of a connection. Its user is the token of its latest request, or else its address."""

    def __init__(self, pipeline: Pipeline) -> None:
        self.address = ""
        self.certificate_error: Response | None = None
        """The response if the node requires a client certificate, and the client presented none."""
        self.needs_known_host = False
        """True on a plain connection to a listener on loopback; see ``host_names``."""
        self.host = self.user = _NOBODY
        """The usage of the address, and of the user."""
        self._secret = ""
        self._token: Token | None = None
        self._reported_token: Usage | None = _NOBODY
        self._pipeline = pipeline

    def connect(self, address: str) -> None:
        """Count the connection for its address."""
        self.address = address
        addresses = self._pipeline.admission_control.addresses
        self.host = self.user = addresses.connect(canonical_ip(address))

    def is_identified_by(self, secret: str) -> bool:
        """Whether ``identify`` is unnecessary. A deleted token stays the user until its secret is reused."""
        if secret != self._secret:
            return False
        access = self._pipeline.access
        return not secret or access is None or not access.is_replaced(secret, self._token)

    def identify(self, secret: str) -> None:
        """Count the connection for the token with this secret."""
        access = self._pipeline.access
        if self.user is not self.host:
            self._pipeline.admission_control.tokens.disconnect(self.user)
        self._token = token_of(access, secret)
        self.user = self._connect_token(secret, self._token) or self.host
        # A token that is unknown now may reach this node a moment later.
        self._secret = secret if self._token is not None or access is None else ""

    def _connect_token(self, secret: str, token: Token | None) -> Usage | None:
        access, tokens = self._pipeline.access, self._pipeline.admission_control.tokens
        if access is None or token is None:
            return None
        usage = tokens.connect(token_identity(token))
        usage.accessor = access.accessor(secret)
        usage.description = token.description[:DESCRIPTION_MAX]
        tokens.record_secret(usage, secret)
        return usage

    def disconnect(self) -> None:
        """Release the connection."""
        admission = self._pipeline.admission_control
        if self.user is not self.host:
            admission.tokens.disconnect(self.user)
        admission.addresses.disconnect(self.host)

    def reported_token(self, secret: str) -> Usage | None:
        """Return the token under which ``kvnode usage`` reports a request, even if it is no longer valid."""
        access, tokens = self._pipeline.access, self._pipeline.admission_control.tokens
        token: Usage | None = None
        if self.user is not self.host:
            token = self.user
        elif secret and access is not None and access.is_enabled:
            token = tokens.former_owner(secret)
            if token is None:
                return _UNDECIDED
        if token is not self._reported_token:
            self._reported_token = token
            tokens.record_address(token, self.host)
        return token

    def late_token(self, secret: str) -> Usage:
        """Return the token of an ``_UNDECIDED`` request, now that this node has caught up for it."""
        access, tokens = self._pipeline.access, self._pipeline.admission_control.tokens
        usage = self._connect_token(secret, token_of(access, secret))
        usage = usage or tokens.connect(UNKNOWN_TOKENS)
        tokens.record_address(usage, self.host)
        tokens.disconnect(usage)
        return usage

    def count(self, kind: int) -> None:
        """Count a rejection, or another kind of ``Usage``, for the address and the user."""
        window = self._pipeline.admission_control.window
        self.host.count(kind, window)
        if self.user is not self.host:
            self.user.count(kind, window)

    def reserve_for(self, head: RequestHead) -> int:
        """Return the eighths by which a request may exceed the limits on requests in progress."""
        if is_urgent(head):
            return 2
        admission = self._pipeline.admission_control
        is_small = self.user.requests < min(_SMALL_USER_REQUESTS, admission.requests // 2)
        return 1 if is_small else 0


def is_urgent(head: RequestHead) -> bool:
    """Whether a request may use the capacity that is reserved for renewals, operators and probes."""
    return head.found.priority is not Priority.NORMAL and not head.line.is_blocking


def is_never_rejected(head: RequestHead) -> bool:
    """Whether a request is served under any overload, so that probes and monitoring keep working."""
    priority = head.found.priority
    return priority is Priority.PROBE or priority is Priority.METRICS


def _is_rate_limited(head: RequestHead) -> bool:
    priority = head.found.priority
    return priority is Priority.NORMAL or priority is Priority.OPERATOR


def error_response(error: BaseException, head: RequestHead) -> Response:
    """Build an error response in the format of the requested route."""
    return errors.error_response(error, v1=head.found.v1, write=head.method in _WRITES)


@final
class Exchange:
    """One request, from its admission to its response."""

    def __init__(self, pipeline: Pipeline, client: Client, head: RequestHead) -> None:
        """Count the request toward the limits, until ``finish``, ``abandon`` or ``leave``."""
        self.head: Final = head
        self.rejection: Response | None = None
        """The response if the request is not admitted. The connection closes after it."""
        self._pipeline = pipeline
        self._client = client
        self._label = head.found.route.path
        """The route in the metrics and the access log, or the reason why the request was not admitted."""
        self._secret = head.secret
        self._user = client.user
        self._token = client.reported_token(self._secret)
        self._uncompressed_bytes = 0
        self._is_watcher = False
        self._body_bytes = 0
        self._delay: Delay | None = None
        self._started = perf_counter()
        """Not the loop time, which has a resolution of 1 ms and stands still during an iteration."""
        admission = pipeline.admission_control
        overload = None
        if admission.is_busy and not is_never_rejected(head):
            overload = admission.refusal(client.reserve_for(head))
        if overload is not None:
            client.count(REJECTED)
            self.rejection, self._label = error_response(overload, head), OVERLOAD
        elif client.certificate_error is not None and head.found.priority is not Priority.PROBE:
            self.rejection, self._label = client.certificate_error, "no_certificate"
        elif client.needs_known_host and not pipeline.accepts_host(head):
            self.rejection, self._label = _UNKNOWN_HOST, "unknown_host"
            pipeline.host_names.note_rejection(head.headers.host)
        admission.enter()
        self._user.requests += 1
        self._count_usage(WRITES if head.method in _WRITES else READS, 1)
        if head.line.is_blocking:
            self._count_watcher(1)

    def _count_usage(self, kind: int, amount: int) -> None:
        window = self._pipeline.admission_control.window
        self._client.host.count(kind, window, amount)
        if self._token is not None:
            self._token.count(kind, window, amount)

    def count_streamed(self, size: int) -> None:
        """Count the bytes of an upload, or of a stream's chunk, toward the client's usage."""
        self._count_usage(BYTES, size)

    def _decide_token(self) -> None:
        if self._token is _UNDECIDED:
            self._token = self._client.late_token(self._secret)
            kind = WRITES if self.head.method in _WRITES else READS
            self._token.count(kind, self._pipeline.admission_control.window)

    def _count_response(self, status: int, size: int) -> None:
        self._decide_token()
        if status == 403:
            self._count_usage(DENIED, 1)
        size = self._body_bytes + (self._uncompressed_bytes or size)
        cost = (WRITE_COST if self.head.method in _WRITES else 1) + size // BYTES_PER_COST
        window, host = self._pipeline.admission_control.window, self._client.host
        if host.count_response(window, size, cost):
            self._sample(host)
        if self._token is not None and self._token.count_response(window, size, cost):
            self._sample(self._token)

    def _sample(self, usage: Usage) -> None:
        found = self.head.found
        key = found.rest if found.route.group is Group.KEYS else b""
        usage.sample(f"{self.head.method} {found.route.path}", key)

    def _count_watcher(self, change: int) -> None:
        self._is_watcher = change > 0
        self._user.watchers += change
        if self._user is not self._client.host:
            self._client.host.watchers += change

    def screen(self) -> None:
        """Check the request head, and count the request toward its client's rate limit.

        Raises:
            ApiError: The node's settings forbid the request, or the route cannot evaluate its condition.
            LimitExceeded: The client has exceeded its rate limit.
        """
        pipeline, head = self._pipeline, self.head
        route, headers = head.found.route, head.headers
        if pipeline.is_restricted or headers.is_from_browser:
            pipeline.perimeter.check(head.method, head.found, headers.fields, self._client.address)
        if route.is_read_only is None:
            self._count(is_write=head.method in _WRITES and not route.may_only_read)
        if (
            headers.is_conditional
            and route.is_write
            and CONDITIONAL_HEADERS[0] not in route.parameters
        ):
            reject_headers(headers.fields)

    def hold(self, body: bytes) -> None:
        """Count the body toward the memory limit."""
        self._body_bytes = len(body)
        self._pipeline.admission_control.body_bytes += len(body)

    def screen_body(self, body: bytes) -> None:
        """Count a request toward the rate limit if only its body shows whether it writes.

        Raises:
            LimitExceeded: The client has exceeded its rate limit.
        """
        is_read_only = self.head.found.route.is_read_only
        if is_read_only is not None and self._pipeline.limits.limits_rates:
            self._count(is_write=len(body) > _READ_BODY_BYTES_MAX or not is_read_only(body))

    def _count(self, *, is_write: bool) -> None:
        limits = self._pipeline.limits
        if limits.limits_rates and _is_rate_limited(self.head):
            try:
                limits.admit(self._client.address, self._secret, write=is_write)
            except LimitExceeded:
                self._client.count(REJECTED)
                raise

    def delay(self, body: bytes, resume: Callable[[], None]) -> bool:
        """Return whether the request waits because of ``kvnode limit``. If so, ``resume`` is called later.

        Raises:
            LimitExceeded: Too many requests are waiting.
        """
        head, client, throttle = self.head, self._client, self._pipeline.throttle
        identity = "" if self._user is client.host else self._user.key
        # A deleted token has no identity, so its limit is stored under its accessor ID.
        accessor = "" if self._token is None else self._token.accessor
        name = throttle.limited_name(identity, accessor, client.host.key)
        if not name or not _is_rate_limited(head) or self._is_never_delayed(body):
            return False
        kind = f"{head.method} {head.found.route.path} {BLOCKING if self._is_watcher else ''}"
        try:
            self._delay = throttle.delay(name, kind, len(body), resume)
        except LimitExceeded:
            client.count(REJECTED)
            raise
        return self._delay is not None

    def _is_never_delayed(self, body: bytes) -> bool:
        selects = self.head.found.route.is_never_delayed
        try:
            return selects is not None and selects(self.request(body))
        except ApiError, KvnodeError:
            return False  # the handler reports the error after the delay

    @property
    def is_delayed(self) -> bool:
        """Whether the request is waiting because of ``kvnode limit``."""
        return self._delay is not None and self._delay.is_waiting

    def request(self, body: bytes, upload: Upload | None = None) -> Request:
        """Build the input of the route's handler."""
        head, found, address = self.head, self.head.found, self._client.address
        secret = self._authorizing_secret()
        return named(Request, (
            head.method, found.path, head.line.query, head.headers.fields, body, upload, found.rest, secret,
            self._pipeline.runner.store_of(secret, address), address, found.route.path,
        ))  # fmt: skip

    def caller(self) -> Caller:
        """Return ``request(body).caller``, without building the request."""
        head, secret = self.head, self._authorizing_secret()
        return named(Caller, (secret, self._client.address, head.method, head.found.route.path))

    def _authorizing_secret(self) -> str:
        return ANONYMOUS if self.head.found.route.ignores_token else self._secret

    def wants_gzip(self, response: Response) -> bool:
        """Whether to pass the response through ``Pipeline.compressor`` before ``finish``.

        The client's usage counts the size that the response has now.
        """
        head = self.head
        self._uncompressed_bytes = len(response.body)
        return (
            len(response.body) > LARGE_RESPONSE_BYTES
            and accepts_gzip(head.headers.fields.get("Accept-Encoding", ""))
            and not head.line.is_pretty
        )

    def should_disconnect(self, response: Response) -> bool:
        """Whether to close the connection after this response, because this node is unfit.

        A load balancer diverts only new connections, and most clients reuse theirs after an error.
        """
        return (
            response.status >= 500
            and self.head.found.priority is not Priority.PROBE
            and self._pipeline.replica.should_shed_clients
        )

    def finish(self, response: Response, *, is_sent: bool = True) -> Response:
        """End the request, and return the response to send.

        If it ``is_sent`` and larger than ``LARGE_RESPONSE_BYTES``, it counts toward
        ``AdmissionControl.response_bytes`` until the server subtracts it.
        """
        head = self.head
        if head.line.is_pretty:
            try:
                response = prettified(response)
            except Exception as error:  # noqa: BLE001  # the client must get a response
                response = error_response(error, head)
        if len(response.body) > LARGE_RESPONSE_BYTES and is_sent:
            overload = self._pipeline.admission_control.reserve_response(len(response.body))
            if overload is not None:
                # A write has been executed, so its error must not invite a retry (RC-58).
                overload.took_effect = "unknown"
                response = error_response(overload, head)
        if self._delay is not None:  # an intended delay must not trigger the alerts on latency
            self._started += self._delay.waited_s
        untimed = BLOCKING if self._is_watcher else ""
        self.leave()
        lines = self._record(response.status, response.head, len(response.body), untimed)
        return (
            Response(response.status, response.head + lines, response.body) if lines else response
        )

    def begin_stream(self, stream: Stream) -> bytes:
        """Count and log a stream, and return its header lines. Call ``leave`` when it has ended."""
        if stream.endless and not self._is_watcher:
            self._count_watcher(1)
        return stream.head + self._record(stream.status, stream.head, None, STREAM)

    def abandon(self) -> None:
        """End a request whose client has disconnected before the response."""
        self.leave()
        self._decide_token()
        seconds = perf_counter() - self._started
        self._pipeline.access_log.record(
            self.head, self._label, self._client.address, seconds, CLIENT_CLOSED
        )

    def leave(self) -> None:
        """Stop counting the request toward the limits."""
        if self._delay is not None:
            self._pipeline.throttle.cancel(self._delay)
            self._delay = None  # its callback refers to this exchange
        admission = self._pipeline.admission_control
        admission.leave()
        admission.body_bytes -= self._body_bytes
        self._user.requests -= 1
        if self._is_watcher:
            self._count_watcher(-1)

    def _record(self, status: int, response_head: bytes, size: int | None, untimed: str) -> bytes:
        """Count and log a response. Return the header lines to add to it."""
        pipeline, head, seconds = self._pipeline, self.head, perf_counter() - self._started
        method = head.method if head.method in _METHODS else "OTHER"
        pipeline.recorder.observe(self._label, method, status, seconds, untimed)
        self._count_response(status, size or 0)
        if status == 413 and _QUOTA_LINE in response_head:
            self._client.count(REJECTED)
        lines = b"" if status == 400 else head.found.advice_head
        if head.headers.is_form and head.found.route.large_body and not head.found.v1:
            lines += _FORM_WARNING
        if pipeline.access_log.is_on or head.headers.request_id:
            address = self._client.address
            lines += pipeline.access_log.record(
                head, self._label, address, seconds, status, response_head, size
            )
        return lines
