"""Calls the methods of peers, and parses their responses. ``requests.service`` is the other end."""

from collections.abc import Callable
from functools import partial

from kvnode.errors import KvnodeError, PeerUnreachable, RemoteProtocolError
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import Done, Hello, Scheduler, Transport
from kvnode.server.replication.replica.methods import PeerMethod, Request, Response


class PeerClient:
    """Sends typed requests over the connections to this node's peers."""

    def __init__(
        self, transport: Transport, scheduler: Scheduler, hello_of: Callable[[NodeId], Hello | None]
    ) -> None:
        """``hello_of`` returns a peer's latest handshake, which gives its feature level."""
        self._transport = transport
        self._scheduler = scheduler
        self._hello_of = hello_of

    def supports(self, peer: NodeId, method: PeerMethod[Request, Response]) -> bool:
        """Return whether a peer's version has a method. False if the peer has not connected yet."""
        hello = self._hello_of(peer)
        return hello is not None and hello.level >= method.level

    def call(
        self,
        peer: NodeId,
        method: PeerMethod[Request, Response],
        request: Request,
        timeout_s: float,
        done: Done[Response],
    ) -> None:
        """Call a method on a peer. ``done`` runs later, with the parsed response or an error.

        Besides the errors of ``Transport.request``, it receives ``RemoteProtocolError`` if the response is
        malformed, and ``PeerUnreachable`` if the peer's version is known to lack the method.
        """
        hello = self._hello_of(peer)
        if hello is not None and hello.level < method.level:
            message = f"the version of {hello.name} does not support the {method.name} request"
            self._scheduler.call_soon(done, None, PeerUnreachable(message, took_effect="no"))
            return

        on_response = partial(_complete, method, done)
        self._transport.request(peer, method.name, request, timeout_s, on_response)


def _complete(
    method: PeerMethod[Request, Response],
    done: Done[Response],
    value: object,
    error: KvnodeError | None,
) -> None:
    response: Response | None = None
    if error is None:
        try:
            response = method.parse_response(value)
        except RemoteProtocolError as malformed:
            error = malformed
    done(response, error)


def call_address(
    transport: Transport,
    address: str,
    method: PeerMethod[Request, Response],
    request: Request,
    timeout_s: float,
    done: Done[tuple[Hello, Response]],
) -> None:
    """Call a method on the node at ``host:port``. ``done`` receives its handshake and the parsed response.

    The node's version is unknown until it is dialed, so the node itself rejects a method that it lacks.
    """

    def on_response(value: tuple[Hello, object] | None, error: KvnodeError | None) -> None:
        if value is None:
            done(None, error)
            return
        hello, unparsed = value
        try:
            response = method.parse_response(unparsed)
        except RemoteProtocolError as malformed:
            done(None, malformed)
        else:
            done((hello, response), None)

    transport.request_address(address, method.name, request, timeout_s, on_response)
