"""Addresses passed to ``/agent/join``, which are tried in addition to those from discovery."""

from collections import deque
from typing import Final

from kvnode.common.net.addresses import parse_address, peer_address_for_serf
from kvnode.errors import BadRequest, KvnodeError
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.membership.joining.bootstrap import WHO
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.peer_client import call_address

ADDRESS_CHARACTERS_MAX: Final = 512
MANUAL_JOINS_MAX: Final = 16
"""Only this many of the most recent addresses are kept."""
QUERY_TIMEOUT_S: Final = 2.0

INVITE: Final = PeerMethod("invite", Audience.NEWCOMERS, None, bool)


class ManualJoins:
    """Additional addresses at which an empty node looks for a cluster. The usual join rules apply."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self.addresses: deque[str] = deque(maxlen=MANUAL_JOINS_MAX)
        """The addresses, oldest first."""
        node.serve(INVITE, self.serve_invite)

    def add(self, address: str) -> None:
        """Add an address for the next discovery round. Ignored unless this node is empty."""
        if self._node.is_empty and 0 < len(address) <= ADDRESS_CHARACTERS_MAX:
            if address in self.addresses:
                self.addresses.remove(address)
            self.addresses.append(address)

    def serve_invite(self, sender: Hello, _payload: None, done: Done[bool]) -> None:
        """Handle ``invite``: look for a cluster at the sender's address too."""
        self.add(sender.address)
        done(True, None)

    def join(self, address: str, done: Done[str]) -> None:
        """Contact the node at ``address``; see ``ReplicaFacade.join``.

        Each of the two nodes that has no cluster yet adds the other's address to its discovery rounds.
        """
        node = self._node
        try:
            own = parse_address(node.transport.hello.address, 0)
            given = parse_address(address, own.port)
        except ValueError as error:
            node.scheduler.call_soon(done, None, BadRequest(str(error)))
            return
        fallback = peer_address_for_serf(given, own.port, node.settings.serf_port)
        self._contact(str(given), str(fallback) if fallback not in (None, own) else "", done)

    def _contact(self, address: str, fallback: str, done: Done[str]) -> None:
        transport = self._node.transport

        def on_response(value: tuple[Hello, object] | None, error: KvnodeError | None) -> None:
            if value is None and fallback:
                self._contact(fallback, "", done)
                return
            if value is None:
                done(None, error)
                return
            if not self._node.cluster_id:
                self.add(address)
            hello, _ = value
            if not hello.cluster_id:
                call_address(
                    transport, address, INVITE, None, QUERY_TIMEOUT_S, lambda _value, _error: None
                )
            done(hello.name, None)

        call_address(transport, address, WHO, None, QUERY_TIMEOUT_S, on_response)
