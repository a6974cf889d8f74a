"""The DNS server: receives queries, and serves them from the zone or forwards them upstream."""

import asyncio
import socket
import struct
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import structlog

from kvnode.common.net.addresses import listen_hosts
from kvnode.common.scheduling import budget_table
from kvnode.common.scheduling.budget import TimeBudget
from kvnode.common.scheduling.tasks import spawn
from kvnode.errors import KvnodeError, Reason
from kvnode.server.api.dns import wire
from kvnode.server.api.dns.catalog_cache import Unfinished
from kvnode.server.api.dns.records import reverse_address
from kvnode.server.api.dns.recursor import Recursor
from kvnode.server.api.dns.settings import DnsSettings
from kvnode.server.api.dns.udp import Send, UdpListener
from kvnode.server.api.dns.wire import DnsReply, Malformed, Question
from kvnode.server.api.dns.zone import EXTERNAL_NAMES_MAX, ExternalRecords, Unresolved, Zone
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.replication.replica.facade import Consistency, ReadView, ReplicaFacade
from kvnode.server.replication.replica.first_catch_up import no_data_error
from kvnode.server.replication.replica.futures import wait_for

_LOG = structlog.get_logger("kvnode.dns")
_CACHED_QUERIES_MAX: Final = 4_000
"""The number of parsed queries to cache, because clients repeat the same ones."""
_CACHED_QUERY_BYTES_MAX: Final = 1_232
"""Longer queries are not cached."""
_TEN_YEARS_S: Final = 315_360_000
"""A ``dns_max_stale_s`` of ten years or more disables the staleness check."""
_NO_DATA_DELAY_S: Final = 0.25
_HEADER_BYTES: Final = 12
_NOTIFY: Final = 0x2000
_ARPA: Final = ".arpa."


class _Query(NamedTuple):
    """A query that has been parsed."""

    message: bytes
    question: Question
    is_tcp: bool


class DnsServer:
    """The DNS server of one node. Call ``start``, and later ``close``."""

    def __init__(
        self, replica: ReplicaFacade, settings: DnsSettings, visible: Callable[[], ReadableStore]
    ) -> None:
        """Create a server that is not listening yet.

        Args:
            replica: Reports how stale the local state is, and performs consistent reads if the settings
                need them.
            settings: The DNS settings.
            visible: Returns the store as a client without a token may see it.

        Raises:
            ValueError: A domain or a recursor address is invalid.
        """
        self._replica = replica
        self._settings = settings
        self._visible = visible
        self._zone = Zone(settings, lambda: replica.store)
        self._recursor = Recursor(settings.dns_recursors, settings.dns_recursor_timeout_s)
        self._flags = wire.RECURSION_AVAILABLE if settings.dns_recursors else 0
        self._allows_any_staleness = (
            settings.dns_allow_stale and settings.dns_max_stale_s >= _TEN_YEARS_S
        )
        self._questions: dict[bytes, Question] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        """UDP queries that are waiting for an upstream server, a consistent read or a long lookup."""
        self._clients: set[asyncio.Task[None]] = set()
        self._listeners: list[UdpListener] = []
        self._servers: list[asyncio.Server] = []
        self._tcp_budget = TimeBudget(budget_table.DNS_RESPONSES_S)
        self._udp_budget = TimeBudget(budget_table.DNS_RESPONSES_S)
        self.port = 0

    # -- listening ------------------------------------------------------------------------------------

    async def start(self, hosts: str, port: int) -> None:
        """Listen on ``hosts`` (see ``kvnode.common.net.addresses.listen_hosts``). Port 0 picks a free port.

        Raises:
            OSError: An address cannot be bound. All sockets have been closed again.
        """
        loop = asyncio.get_running_loop()
        self.port = port
        try:
            for host in listen_hosts(hosts):
                addresses = await loop.getaddrinfo(
                    host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
                )
                for family, _, _, _, address in dict.fromkeys(addresses):
                    await self._listen(family, str(address[0]))
        except OSError:
            await self.close()
            raise

    async def _listen(self, family: int, host: str) -> None:
        stream = _bind(family, socket.SOCK_STREAM, host, self.port)
        self.port = stream.getsockname()[1]
        self._servers.append(await asyncio.start_server(self._accept, sock=stream))
        datagrams = _bind(family, socket.SOCK_DGRAM, host, self.port)
        self._listeners.append(UdpListener(datagrams, self._handle_datagram, self._udp_budget))

    async def close(self) -> None:
        """Close all sockets and cancel pending queries."""
        while self._listeners:
            self._listeners.pop().close()
        for server in self._servers:
            server.close()
        for task in (tasks := self._tasks | self._clients):
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        self._zone.close()

    # -- UDP ------------------------------------------------------------------------------------------

    def _handle_datagram(self, message: bytes, send: Send) -> None:
        """Handle a UDP datagram. ``send`` is called with the response, immediately or later."""
        response = self.answer(message, is_tcp=False)
        if isinstance(response, bytes):
            send(response)
        elif response is not None:
            if len(self._tasks) >= self._settings.forwarded_max:
                response.close()
                send(self._reject(_Query(message, self._parse_cached(message), False)))
                return

            async def finish() -> None:
                send(await response)

            task = spawn(finish(), name="dns question")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    # -- TCP ------------------------------------------------------------------------------------------

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None, "asyncio creates a task for each connection"
        if len(self._clients) >= self._settings.tcp_clients_max:
            writer.close()
            return
        self._clients.add(task)
        try:
            with suppress(OSError, EOFError):  # a timeout is an OSError too
                await self._serve(reader, writer)
        finally:
            self._clients.discard(task)
            writer.transport.abort()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            async with asyncio.timeout(self._settings.tcp_idle_s):
                length = int.from_bytes(await reader.readexactly(2), "big")
                message = await reader.readexactly(length)
            await self._tcp_budget.wait()
            response = self.answer(message, is_tcp=True)
            if response is None:
                return
            body = response if isinstance(response, bytes) else await response
            async with asyncio.timeout(self._settings.tcp_idle_s):
                writer.write(struct.pack("!H", len(body)) + body)
                await writer.drain()
            await asyncio.sleep(0)  # reading buffered queries never yields, so let other tasks run

    # -- queries --------------------------------------------------------------------------------------

    def answer(self, message: bytes, *, is_tcp: bool) -> bytes | Coroutine[Any, Any, bytes] | None:
        """Handle a query. Return the response, a coroutine that produces it, or None to ignore the
        message.
        """
        if len(message) < _HEADER_BYTES or message[2] & 0x80:
            return None
        if message[2] & 0x78 not in (0, _NOTIFY >> 8):
            return wire.write_error(message, wire.NOT_IMPLEMENTED)
        try:
            question = self._parse_cached(message)
        except Malformed:
            return wire.write_error(message, wire.FORMAT_ERROR)
        query = _Query(message, question, is_tcp)
        if question.edns_version:
            return self._reject(query, wire.BAD_VERSION)
        is_ours = self._zone.owns(question.text)
        if is_ours and question.record_class not in (wire.IN, wire.ANY):
            return self._reject(query)
        if not is_ours and not question.text.endswith(_ARPA):
            return self._forward(query) if self._settings.dns_recursors else self._reject(query)
        if not self._allows_any_staleness:
            return self._respond_when_fresh(query)
        return self._respond(query)

    def _parse_cached(self, message: bytes) -> Question:
        cache_key = message[2:]
        question = self._questions.get(cache_key)
        if question is None:
            question = wire.read_question(message)
            if len(cache_key) <= _CACHED_QUERY_BYTES_MAX:
                if len(self._questions) >= _CACHED_QUERIES_MAX:
                    self._questions.clear()
                self._questions[cache_key] = question
        return question

    def _respond(self, query: _Query) -> bytes | Coroutine[Any, Any, bytes]:
        """Respond from the local state."""
        try:
            reply = self._lookup(query, None)
        except Unresolved as unresolved:
            return self._resolve(query, unresolved.names)
        except Unfinished as unfinished:
            return self._respond_later(query, unfinished.end)
        except KvnodeError as error:
            _LOG.debug("question_failed", name=query.question.text, error=str(error))
            if error.reason is Reason.AWAITING_DATA:
                return self._fail_later(query)
            reply = DnsReply(wire.SERVER_FAILURE)
        return self._forward(query) if reply is None else self._encode(query, reply)

    async def _fail_later(self, query: _Query) -> bytes:
        """Return SERVFAIL after the nodes that have data have responded.

        dnsmasq sends a query to all of its servers, and passes on the first response, even a SERVFAIL.
        """
        await asyncio.sleep(_NO_DATA_DELAY_S)
        return self._encode(query, DnsReply(wire.SERVER_FAILURE))

    async def _respond_later(self, query: _Query, end: asyncio.Future[None] | None = None) -> bytes:
        """Respond within the time budget, after the ``end`` of a long catalog lookup if there is one."""
        if end is not None:
            await asyncio.wait([end])
        await (self._tcp_budget if query.is_tcp else self._udp_budget).wait()
        response = self._respond(query)
        return response if isinstance(response, bytes) else await response

    def _lookup(self, query: _Query, known: ExternalRecords | None) -> DnsReply | None:
        is_ours = self._zone.owns(query.question.text)
        if not is_ours and not reverse_address(query.question.text):
            return None
        self._replica.store.require_data()
        if self._replica.is_new:
            raise no_data_error()
        if is_ours:
            if self._settings.await_restore:
                self._replica.store.require_restore()
            return self._zone.answer(query.question, self._visible(), known, is_tcp=query.is_tcp)
        return self._zone.reverse(query.question, self._visible())

    def _reject(self, query: _Query, code: int = wire.REFUSED) -> bytes:
        return self._encode(query, DnsReply(code), 0)

    def _size_limit(self, query: _Query) -> int:
        if query.is_tcp:
            return wire.TCP_BYTES_MAX
        return query.question.udp_limit(self._settings.dns_udp_bytes_max)

    def _encode(self, query: _Query, reply: DnsReply, flags: int = wire.AUTHORITATIVE) -> bytes:
        flags |= self._flags
        out = wire.write_reply(query.message[:2], query.question, reply, flags)
        if len(out) <= wire.UDP_BYTES:
            return out
        write = partial(wire.write_reply, query.message[:2], query.question)
        bytes_max = self._size_limit(query)
        # additional records may be omitted without setting TC (RFC 2181 §9)
        if len(out) > bytes_max and reply.additional:
            out = write(reply._replace(additional=()), flags)
        if len(out) > bytes_max:
            out = write(DnsReply(reply.code, is_truncated=True), flags)
        return out

    async def _respond_when_fresh(self, query: _Query) -> bytes:
        """Respond once the local state is as fresh as the settings require."""
        try:
            age_s = 0.0
            if self._settings.dns_allow_stale:
                view: ReadView = await wait_for(partial(self._replica.read, Consistency.STALE))
                age_s = view.last_contact_ms / 1000
            if not self._settings.dns_allow_stale or age_s > self._settings.dns_max_stale_s:
                await wait_for(partial(self._replica.read, Consistency.DEFAULT))
        except KvnodeError:
            return self._encode(query, DnsReply(wire.SERVER_FAILURE))
        return await self._respond_later(query)

    # -- upstream servers -----------------------------------------------------------------------------

    async def _forward(self, query: _Query) -> bytes:
        response = await self._recursor.forward(query.message, query.question, is_tcp=query.is_tcp)
        if response is None:
            reply = DnsReply(wire.SERVER_FAILURE)
        elif len(response) > self._size_limit(query):
            reply = DnsReply(is_truncated=True)
        else:
            return response
        return self._encode(query, reply, wire.RECURSION_AVAILABLE)

    async def _resolve(self, query: _Query, names: tuple[str, ...]) -> bytes:
        """Resolve external names upstream, then respond."""
        kind = wire.AAAA if query.question.kind == wire.AAAA else wire.A
        external = await self._recursor.addresses(names[:EXTERNAL_NAMES_MAX], kind)
        reply = None
        while reply is None:
            await (self._tcp_budget if query.is_tcp else self._udp_budget).wait()
            try:
                reply = self._lookup(query, external)
            except Unfinished as unfinished:
                await asyncio.wait([unfinished.end])
            except KvnodeError:
                reply = DnsReply(wire.SERVER_FAILURE)
        return self._encode(query, reply)


def _bind(family: int, kind: int, host: str, port: int) -> socket.socket:
    """Create a bound, non-blocking socket. An IPv6 socket does not accept IPv4.

    Raises:
        OSError: The address cannot be bound.
    """
    sock = socket.socket(family, kind)
    try:
        sock.setblocking(False)
        if kind == socket.SOCK_STREAM:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        sock.bind((host, port))
    except OSError:
        sock.close()
        raise
    return sock
