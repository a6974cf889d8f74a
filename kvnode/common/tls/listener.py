"""A TLS listener that always uses the newest certificate and detects plaintext connections.

``loop.create_server(ssl=…)`` would keep its initial context and does not report failed handshakes. This
listener peeks at the first byte of each connection to tell TLS from plaintext, and then wraps the
connection in a ``TlsTransport`` with the current context.
"""

import asyncio
import errno
import socket
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from kvnode.common.net.addresses import listen_hosts
from kvnode.common.scheduling.tasks import spawn
from kvnode.common.tls.handshake import finish_handshake
from kvnode.common.tls.ssl_context import describe_error
from kvnode.common.tls.transport import TlsTransport

HANDSHAKE_BYTE = 0x16
"""The first byte of a TLS connection: the record type "handshake" (RFC 8446 §5.1)."""
_ACCEPTS_PER_ITERATION = 16
_PAUSE_S = 0.5
"""How long to stop accepting after the process has run out of file descriptors or memory."""
_LINGER_S = 1.0
"""How long a rejected client has to read the error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HandshakeRejection:
    """A connection that failed the handshake."""

    host: str
    """The client's IP address."""
    plain: bool
    """Whether the client sent plaintext instead of a TLS handshake."""
    reason: str


class TlsListener:
    """Listens for TLS connections on one port. Belongs to one event loop; call ``start``, then
    ``close``.
    """

    def __init__(
        self,
        context: Callable[[], ssl.SSLContext],
        make_protocol: Callable[[], asyncio.Protocol],
        refused: Callable[[HandshakeRejection], None],
        *,
        plain_response: Callable[[], bytes],
        allow_plain: Callable[[], bool] = lambda: False,
        handshake_timeout_s: float = 5.0,
        shutdown_timeout_s: float = 2.0,
        waiting_max: int = 256,
        grace_s: float = 0.0,
    ) -> None:
        """Create the listener. It does not listen until ``start`` is called.

        Args:
            context: Returns the context for the next connection.
            make_protocol: Creates a connection's protocol, after the handshake.
            refused: Called for each rejected connection, but not for those that the client closed.
            plain_response: Returns the bytes to send to a plaintext client before disconnecting it.
            allow_plain: Returns whether plaintext connections are served too.
            handshake_timeout_s: Timeout for the first byte, and again for the rest of the handshake.
            shutdown_timeout_s: How long a closing connection waits for the client to close its side.
            waiting_max: Limit on concurrent handshakes. Above it, the oldest one is canceled.
            grace_s: A younger handshake is not canceled; new connections wait in the backlog instead. This
                is suspended while most handshakes stall, so that idle clients cannot hold up the others.
        """
        self._context = context
        self._make_protocol = make_protocol
        self._refused = refused
        self._plain_response = plain_response
        self._allow_plain = allow_plain
        self._handshake_timeout_s = handshake_timeout_s
        self._shutdown_timeout_s = shutdown_timeout_s
        self._waiting_max = waiting_max
        self._grace_s = grace_s
        self._starts = asyncio.Semaphore(_ACCEPTS_PER_ITERATION)
        self._stalled = 0
        """Recent handshakes that did not complete minus those that did, from 0 to ``waiting_max``."""
        self._loop = asyncio.get_running_loop()
        self._sockets: list[socket.socket] = []
        self._waiting: dict[asyncio.Task[None], float] = {}
        """The handshakes in progress with their start times, oldest first."""
        self._canceled: set[asyncio.Task[None]] = set()
        """Handshakes that were canceled in favor of newer ones but have not finished yet."""
        self._open_sockets = 0
        """Number of sockets held by ``_waiting`` and ``_canceled`` together."""
        self._owned: set[socket.socket] = set()
        """The accepted sockets that no transport has taken over."""
        self._pause_timer: asyncio.TimerHandle | None = None
        """Set while the listener does not accept connections."""
        self.port = 0
        """The bound port, set by ``start``."""

    async def start(
        self, host: str, port: int, backlog: int = 100, bound: Sequence[socket.socket] = ()
    ) -> None:
        """Start listening on ``host`` (see ``kvnode.common.net.addresses.listen_hosts``). Port 0 picks a free
        port. If another listener has ``bound`` the sockets already, duplicates of those are used.

        Raises:
            OSError: An address cannot be bound.
        """
        if bound:
            self._sockets = [each.dup() for each in bound]
            self.port = port
            self._resume()
            return
        rows = [
            row
            for one in listen_hosts(host)
            for row in await self._loop.getaddrinfo(
                one or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
            )
            # For the wildcard address, skip IPv6 if the host lacks it, as asyncio and uvloop do.
            if one or row[0] != socket.AF_INET6 or socket.has_dualstack_ipv6()
        ]
        try:
            for family, kind, proto, _, address in dict.fromkeys(rows):
                listening = socket.socket(family, kind, proto)
                self._sockets.append(listening)
                listening.setblocking(False)
                listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6:
                    listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                listening.bind((address[0], self.port or port, *address[2:]))
                listening.listen(backlog)
                self.port = listening.getsockname()[1]
        except OSError:
            self.close()
            raise
        self._resume()

    def duplicate_sockets(self) -> list[socket.socket]:
        """Return duplicates of the listening sockets, which keep the port open after ``close``."""
        return [each.dup() for each in self._sockets]

    def close(self) -> None:
        """Stop listening and cancel handshakes in progress. Idempotent."""
        if self._pause_timer is not None:
            self._pause_timer.cancel()
            self._pause_timer = None
        for listening in self._sockets:
            self._loop.remove_reader(listening)
            listening.close()
        self._sockets.clear()
        for task in self._waiting:
            task.cancel()

    async def wait_closed(self) -> None:
        """Wait until no handshake is in progress."""
        if self._open_sockets:
            await asyncio.wait([*self._waiting, *self._canceled])

    @property
    def waiting(self) -> int:
        """Number of handshakes in progress."""
        return len(self._waiting)

    # -- one connection -----------------------------------------------------------------------------

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(_ACCEPTS_PER_ITERATION):
            if self._open_sockets >= self._waiting_max + _ACCEPTS_PER_ITERATION:
                return  # canceled handshakes keep their sockets until the next loop iteration
            if (delay_s := self._grace_left_s()) > 0:
                self._pause(delay_s)
                return
            try:
                accepted, address = listening.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                if error.errno not in (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM):
                    raise
                self._pause(_PAUSE_S)
                return
            accepted.setblocking(False)
            task = spawn(self._admit(accepted, str(address[0])), name="tls handshake")
            self._waiting[task] = self._loop.time()
            self._open_sockets += 1
            self._owned.add(accepted)
            task.add_done_callback(partial(self._ended, accepted))
            if len(self._waiting) > self._waiting_max:
                oldest = next(iter(self._waiting))
                del self._waiting[oldest]
                self._canceled.add(oldest)
                oldest.cancel()

    def _grace_left_s(self) -> float:
        """Return how long the next connection must wait if no handshake ends before then."""
        if len(self._waiting) < self._waiting_max or 2 * self._stalled >= self._waiting_max:
            return 0.0
        return next(iter(self._waiting.values())) + self._grace_s - self._loop.time()

    def _pause(self, seconds: float) -> None:
        """Stop accepting until a handshake ends, or at most for ``seconds``."""
        for listening in self._sockets:
            self._loop.remove_reader(listening)
        if self._pause_timer is None:
            self._pause_timer = self._loop.call_later(seconds, self._resume)

    def _resume(self) -> None:
        if self._pause_timer is not None:
            self._pause_timer.cancel()
            self._pause_timer = None
        for listening in self._sockets:
            self._loop.add_reader(listening, self._accept, listening)

    def _ended(self, accepted: socket.socket, task: asyncio.Task[None]) -> None:
        # The task cannot close its socket, because it may be canceled before its first step.
        if accepted in self._owned:
            self._owned.remove(accepted)
            accepted.close()
        self._open_sockets -= 1
        self._waiting.pop(task, None)
        self._canceled.discard(task)
        if not self._waiting:
            self._stalled = 0
        if self._pause_timer is not None:
            self._resume()

    async def _admit(self, accepted: socket.socket, host: str) -> None:
        is_complete = False
        try:
            async with asyncio.timeout(self._handshake_timeout_s):
                first = await self._first_byte(accepted)
            if not first:
                return  # a TCP probe that sends nothing
            plain = first[0] != HANDSHAKE_BYTE
            if plain and not self._allow_plain():
                self._refused(HandshakeRejection(host=host, plain=True, reason="no TLS"))
                await self._reject_plaintext(accepted)
                return
            await self._wait_for_slot()
            self._owned.remove(accepted)
            await self._start_protocol(accepted, plain=plain)
            is_complete = True
        except ConnectionResetError, BrokenPipeError:
            pass  # the client disconnected, which is not a rejection
        except OSError as error:  # timeouts and TLS errors are OSErrors too
            self._refused(HandshakeRejection(host=host, plain=False, reason=_describe(error)))
        finally:
            change = -1 if is_complete else 1
            self._stalled = max(0, min(self._stalled + change, self._waiting_max))

    async def _wait_for_slot(self) -> None:
        """Limit the handshakes that begin per event-loop iteration, because each takes about 1 ms."""
        await self._starts.acquire()
        self._loop.call_soon(self._starts.release)

    async def _start_protocol(self, accepted: socket.socket, *, plain: bool) -> None:
        connect = self._loop.connect_accepted_socket
        if plain:
            await connect(self._make_protocol, accepted)
            return
        tls = TlsTransport(
            self._context(), self._make_protocol, shutdown_timeout_s=self._shutdown_timeout_s
        )
        await connect(lambda: tls, accepted)
        await finish_handshake(tls, self._handshake_timeout_s)

    async def _first_byte(self, accepted: socket.socket) -> bytes:
        """Wait for the first byte without consuming it. Return empty bytes at EOF."""
        while True:
            try:
                return accepted.recv(1, socket.MSG_PEEK)
            except BlockingIOError, InterruptedError:
                await self._readable(accepted)

    async def _readable(self, accepted: socket.socket) -> None:
        ready: asyncio.Future[None] = self._loop.create_future()

        def readable() -> None:
            if not ready.done():
                ready.set_result(None)

        self._loop.add_reader(accepted, readable)
        try:
            await ready
        finally:
            self._loop.remove_reader(accepted)

    async def _reject_plaintext(self, accepted: socket.socket) -> None:
        """Send the plaintext error and wait briefly, because an immediate close could reset the
        connection.
        """
        with suppress(OSError, TimeoutError):
            accepted.recv(65536)
            accepted.send(self._plain_response())
            accepted.shutdown(socket.SHUT_WR)
            async with asyncio.timeout(_LINGER_S):
                await self._readable(accepted)


def _describe(error: OSError) -> str:
    if isinstance(error, TimeoutError):
        return "the TLS handshake timed out"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate was rejected: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return describe_error(error)
    return str(error) or type(error).__name__
