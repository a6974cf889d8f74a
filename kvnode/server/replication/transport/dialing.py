"""Connects to a node by trying all its candidate addresses in parallel.

Addresses move between nodes, so names are resolved on every attempt and the node that responds must be
the expected one (RC-53). While a name does not resolve, the address at which it last worked is tried.
"""

import asyncio
from typing import Any

from kvnode.common.net.addresses import Address
from kvnode.common.tls.handshake import finish_handshake
from kvnode.common.tls.transport import TlsTransport
from kvnode.errors import KvnodeError, PeerUnreachable, Timeout
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.transport.connection import ConnectionOwner, PeerConnection
from kvnode.server.replication.transport.handshake import Lane
from kvnode.server.replication.transport.peer_tls import PeerTls, describe_dial_error
from kvnode.server.replication.transport.resolve import AddressHints, PeerOrigin, Resolve

IPS_MAX = 4
"""Maximum number of IP addresses tried per name, one after another."""


class Dialer:
    """Opens outgoing connections for a transport."""

    def __init__(self, owner: ConnectionOwner, resolve: Resolve, tls: PeerTls | None) -> None:
        """Store the dependencies.

        Args:
            owner: The transport that owns the new connections.
            resolve: Resolves host names.
            tls: The TLS configuration, or None for plaintext connections.
        """
        self._owner = owner
        self._resolve = resolve
        self._tls = tls
        self.hints = AddressHints()

    async def dial(
        self, candidates: list[Address], lane: Lane, expected: str, source: PeerOrigin | None = None
    ) -> PeerConnection:
        """Return the first connection that completes the handshake with the expected node.

        Args:
            candidates: The addresses to try.
            lane: The connection's purpose.
            expected: The node's id, or empty for any node.
            source: Where the node connected from. It is tried too, and checked like the candidates.

        Raises:
            PeerUnreachable: All candidates failed; the message lists why. ``took_effect`` is "no".
        """
        if not candidates:
            raise PeerUnreachable("no address is known", took_effect="no")
        routes = [(address, address.host) for address in candidates]
        if source is not None:
            routes.append((Address(source.ip, source.advertised.port), source.advertised.host))
        tasks = {
            self._owner.loop.create_task(
                self._try_address(address, name, lane, expected), name=f"dial {address}"
            )
            for address, name in routes
        }
        winner: PeerConnection | None = None
        reasons: list[str] = []
        pending = tasks
        try:
            while pending and winner is None:
                finished, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                for task in finished:
                    result = task.result()
                    if isinstance(result, PeerUnreachable):
                        reasons.append(str(result))
                    elif winner is None:
                        winner = result
                    else:
                        result.close("another address responded first")
        except asyncio.CancelledError:
            if winner is not None:
                winner.abort("no longer needed")
            raise
        finally:
            for task in pending:
                task.cancel()
                task.add_done_callback(_discard)
        if winner is None:
            raise PeerUnreachable("; ".join(sorted(set(reasons)))[:300], took_effect="no")
        return winner

    async def request(
        self,
        address: Address,
        method: str,
        payload: Any,
        deadline: float,
        done: Done[tuple[Hello, Any]],
    ) -> None:
        """Send one request to the node at ``address``, on a dedicated connection.

        ``done`` is called exactly once, no later than ``deadline``.
        """
        connection: PeerConnection | None = None
        error: KvnodeError
        try:
            async with asyncio.timeout_at(deadline):
                connection = await self.dial([address], Lane.ASK, "")
            response: asyncio.Future[tuple[Any, KvnodeError | None]] = (
                self._owner.loop.create_future()
            )

            def on_response(value: Any, problem: KvnodeError | None) -> None:
                if not response.done():
                    response.set_result((value, problem))

            connection.request(method, payload, deadline, on_response)
            value, problem = await response
            if problem is None:
                assert connection.peer is not None, "dial returns greeted connections"
                done((connection.peer, value), None)
                return
            error = problem
        except TimeoutError:
            error = Timeout(f"timed out connecting to {address}", took_effect="no")
        except KvnodeError as failure:
            error = failure
        except asyncio.CancelledError:
            done(None, PeerUnreachable("this node is stopping", took_effect="unknown"))
            raise
        finally:
            if connection is not None:
                connection.close("answered")
        done(None, error)

    async def _try_address(
        self, address: Address, name: str, lane: Lane, expected: str
    ) -> PeerConnection | PeerUnreachable:
        """Resolve an address and connect to it. ``name`` is the host that the certificate must cover."""
        try:
            async with asyncio.timeout(self._owner.settings.resolve_timeout_s):
                targets = await self._resolve(address)
        except TimeoutError:
            unresolved = PeerUnreachable(f"{address}: name resolution timed out")
        except PeerUnreachable as error:
            unresolved = PeerUnreachable(str(error), took_effect="no")
        else:
            return await self._try_ips(targets, name, lane, expected)
        # The address may now belong to another cluster, which only an expected node ID rules out.
        if expected and (ip := self.hints.ips.get(address.host)):
            result = await self._try_ips([Address(ip, address.port)], name, lane, expected)
            if isinstance(result, PeerConnection):
                return result
        return unresolved

    async def _try_ips(
        self, targets: list[Address], name: str, lane: Lane, expected: str
    ) -> PeerConnection | PeerUnreachable:
        """Try IP addresses in order. If TLS is optional, fall back to plaintext."""
        last = PeerUnreachable(f"{name}: no address", took_effect="no")
        tls = self._tls
        for target in targets[:IPS_MAX]:
            result = await self._try_ip(target, name, lane, expected, tls)
            if tls is not None and not tls.required and not isinstance(result, PeerConnection):
                result = await self._try_ip(target, name, lane, expected, None)
            if isinstance(result, PeerConnection):
                if expected:
                    self.hints.record(name, target.host)
                return result
            last = PeerUnreachable(f"{target}: {result}", took_effect="no")
        return last

    async def _try_ip(
        self, target: Address, name: str, lane: Lane, expected: str, tls: PeerTls | None
    ) -> PeerConnection | KvnodeError:
        settings = self._owner.settings
        connection = PeerConnection(self._owner, lane, expected)
        try:
            if tls is None:
                await self._connect(target, connection)
            else:
                name = tls.server_name or name.rstrip(".")
                await self._connect_with_tls(target, connection, tls, name)
            async with asyncio.timeout(settings.greet_timeout_s):
                outcome = await asyncio.shield(connection.outcome)
        except TimeoutError:
            connection.abort("the peer did not respond in time")
            return PeerUnreachable("the peer did not respond in time", took_effect="no")
        except (OSError, ValueError, OverflowError) as cause:  # the address may be invalid
            reason = describe_dial_error(cause, name) if tls is not None else str(cause)
            return PeerUnreachable(reason, took_effect="no")
        except asyncio.CancelledError:
            connection.abort("no longer needed")
            raise
        return connection if isinstance(outcome, Hello) else outcome

    async def _connect(self, target: Address, protocol: asyncio.Protocol) -> None:
        async with asyncio.timeout(self._owner.settings.connect_timeout_s):
            await self._owner.loop.create_connection(lambda: protocol, target.host, target.port)

    async def _connect_with_tls(
        self, target: Address, connection: PeerConnection, tls: PeerTls, name: str
    ) -> None:
        timeout_s = self._owner.settings.greet_timeout_s
        layer = TlsTransport(
            tls.client(), lambda: connection, shutdown_timeout_s=timeout_s, server_name=name
        )
        await self._connect(target, layer)
        try:
            await finish_handshake(layer, timeout_s)
        except TimeoutError:
            raise ConnectionError("the TLS handshake timed out") from None


def _discard(task: asyncio.Task[PeerConnection | PeerUnreachable]) -> None:
    """Close the connection of a losing attempt that succeeded before it was canceled."""
    if not task.cancelled() and isinstance(result := task.result(), PeerConnection):
        result.abort("another address responded first")
