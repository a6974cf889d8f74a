"""Authorizes the requests of peers, and routes each method to the component that handles it."""

from collections.abc import Callable
from types import GeneratorType
from typing import Any, Final

from kvnode.common.net.cluster_ids import are_different
from kvnode.common.net.payloads import MALFORMED
from kvnode.common.scheduling.budget import WorkQueue
from kvnode.common.scheduling.steps import Steps
from kvnode.errors import KvnodeError, NotLeader, PeerUnreachable, RemoteProtocolError
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.methods import METHODS, Audience
from kvnode.server.replication.replica.node import NodeContext

_FOR_MEMBERS: Final = (Audience.MEMBERS, Audience.MEMBERS_OF_LEADER)


class PeerService:
    """Dispatches the requests of peers to their handlers."""

    def __init__(self, node: NodeContext) -> None:
        """Create this after all components, which register their handlers."""
        assert node.handlers.keys() == METHODS.keys(), "every method needs a handler"
        self._node = node
        self._backlog = WorkQueue(0.0, node.scheduler)

    def handle(
        self,
        sender: Hello,
        name: str,
        payload: Any,
        reply: Callable[[Any], None],
        fail: Callable[[KvnodeError], None],
    ) -> None:
        """Handle one request, and call ``reply`` or ``fail`` exactly once, now or later."""
        node = self._node
        method = METHODS.get(name)
        if method is None:
            fail(RemoteProtocolError(f"unknown method {name!r}"))
        elif (denial := self._denial(sender, method.audience)) is not None:
            fail(denial)
        elif (parsed := method.parse_request(payload)) is MALFORMED:
            fail(RemoteProtocolError(f"malformed {name} request"))
        else:

            def send(value: Any, error: KvnodeError | None) -> None:
                if error is None:
                    reply(value)
                else:
                    fail(error)
                if node.is_leader and sender.node_id in node.raft.membership.read_replicas:
                    # Replicate without delay: the read replica's client may be waiting to read its
                    # write.
                    node.raft.hurry(sender.node_id)
                    node.wake()

            def done(value: Any, error: KvnodeError | None) -> None:
                if isinstance(value, GeneratorType):
                    self._backlog.begin(_sending(value, send))
                else:
                    send(value, error)

            node.handlers[name](sender, parsed, done)

    def _denial(self, sender: Hello, audience: Audience) -> KvnodeError | None:
        node = self._node
        if audience is Audience.OTHER_CLUSTERS:
            return None
        if audience in _FOR_MEMBERS and (
            not node.cluster_id or sender.cluster_id != node.cluster_id
        ):
            return NotLeader(None)
        if are_different(sender.cluster_id, node.cluster_id):
            text = f"refused: cluster {sender.cluster_id}, ours is {node.cluster_id}"
            return PeerUnreachable(text, took_effect="no")
        if node.life.is_suspended:
            return NotLeader(None)
        if audience is Audience.MEMBERS_OF_LEADER and not node.is_leader:
            return NotLeader(node.raft.leader_id)
        return None


def _sending(steps: Steps[Any], send: Done[Any]) -> Steps[None]:
    send((yield from steps), None)
