"""Authorizes the requests of peers, and routes each method to the component that handles it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import GeneratorType
from typing import Any, Final

from kvnode.errors import KvnodeError, NotLeader, PeerUnreachable, RemoteProtocolError
from kvnode.net.cluster_ids import are_different
from kvnode.ports import Done, Hello
from kvnode.replica.node import NodeContext
from kvnode.scheduling.budget import WorkQueue
from kvnode.scheduling.steps import Steps

Method = Callable[[Hello, Any, Done[Any]], None]
"""Handles a peer's request by calling its callback exactly once, now or later. The payload is
unvalidated. To build a large response in slices, pass the callback a generator that returns it.
"""

_FOR_OTHER_CLUSTERS = frozenset({"pod", "standing", "report"})
"""Methods that only describe this node. They are also the only ones that a suspended node serves."""
FOR_ANY_NODE = _FOR_OTHER_CLUSTERS | {"who", "pledge", "join", "invite", "digest", "lead"}
FOR_MEMBERS = frozenset(
    {
        "write",
        "read_index",
        "renew",
        "remove",
        "transfer",
        "join_hop",
        "diverged",
        "where",
        "health",
        "force_leave",
        "upgrade",
        "has_room",
        "value",
        "has_entry",
        "superseded",
        "time",
        "prepare",
        "prepare_command",
        "restore_prepared",
        "restore_fits",
        "offer_snapshot",
        "request_snapshot",
    }
)
"""Methods that only a node of the same cluster may call."""
_BY_THE_LEADER = frozenset({"health", "force_leave", "upgrade"})
"""Methods that only the leader serves."""
LEVELS: Final = {
    "upgrade": 1,
    "join_hop with a version": 1,
    "has_room": 1,
    "value": 1,
    "prepare": 1,
    "prepare_command": 1,
    "restore_prepared": 1,
    "write of a large deletion": 1,
    "report": 2,
    "time": 3,
    "restore_fits": 3,
    "offer_snapshot": 3,
    "request_snapshot": 3,
    "standing": 3,
    "superseded": 3,
    "has_entry": 3,
}
"""The feature level of each method or behaviour that version 0.1.0 lacks. Use one only with peers whose
``Hello.level`` is high enough. "write of a large deletion" means that the peer allows extra time for a
large delete that it has forwarded.
"""


class PeerService:
    """Dispatches the requests of peers to their handlers."""

    def __init__(self, node: NodeContext, methods: Mapping[str, Method]) -> None:
        """``methods`` maps each method name to its handler."""
        assert methods.keys() == FOR_ANY_NODE | FOR_MEMBERS, "every method needs an access rule"
        self._node = node
        self._methods = methods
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
        method = self._methods.get(name)
        if method is None:
            fail(RemoteProtocolError(f"unknown method {name!r}"))
        elif name in FOR_MEMBERS and (not node.cluster_id or sender.cluster_id != node.cluster_id):
            fail(NotLeader(None))
        elif name not in _FOR_OTHER_CLUSTERS and are_different(sender.cluster_id, node.cluster_id):
            text = f"refused: cluster {sender.cluster_id}, ours is {node.cluster_id}"
            fail(PeerUnreachable(text, took_effect="no"))
        elif name not in _FOR_OTHER_CLUSTERS and node.life.is_suspended:
            fail(NotLeader(None))
        elif name in _BY_THE_LEADER and not node.is_leader:
            fail(NotLeader(node.raft.leader_id))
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

            method(sender, payload, done)


def _sending(steps: Steps[Any], send: Done[Any]) -> Steps[None]:
    send((yield from steps), None)
