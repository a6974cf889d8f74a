"""Tells a node without a cluster about the member that has its name, and chooses the role of such a node."""

from collections.abc import Callable
from typing import Final, NamedTuple

from kvnode.errors import KvnodeError, NotLeader
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.membership.joining.manual_joins import QUERY_TIMEOUT_S
from kvnode.server.replication.replica.membership.operation.addresses import (
    AddressBook,
    current_address,
)
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.peer_client import call_address


class Namesake(NamedTuple):
    """The member that has the caller's name. The defaults mean that there is none."""

    is_server: bool
    address: str
    node_id: str = ""


NAMESAKE: Final = PeerMethod("namesake", Audience.NEWCOMERS, None, Namesake)


def serve_namesake(
    node: NodeContext, book: AddressBook, sender: Hello, _payload: None, done: Done[Namesake]
) -> None:
    """Describe the member that has the sender's name, according to this node's log."""
    membership = node.raft.membership
    if not membership.members:
        done(None, NotLeader(None))
        return
    namesakes = [
        Namesake(
            each.node_id not in membership.read_replicas,
            current_address(node, book, each),
            each.node_id,
        )
        for each in membership.members
        if each.name == sender.name
    ]
    done(max(namesakes, default=Namesake(is_server=False, address="")), None)


def choose_role(node: NodeContext, member: Hello, then: Callable[[bool | None], None]) -> None:
    """Call ``then`` with whether this node joins as a read replica, or with None if the query fails.

    An implied agent replaces the server of the same name, because otherwise each lost volume would cost
    the cluster a voter.
    """
    if not node.settings.is_implied_agent:
        then(node.settings.read_replica)
        return

    def on_response(value: tuple[Hello, Namesake] | None, _error: KvnodeError | None) -> None:
        namesake = value[1] if value is not None else None
        if namesake is None or node.stopped:
            then(None)
            return
        is_agent = not namesake.is_server
        node.trace(
            "joining_as_agent" if is_agent else "joining_as_server", {"through": member.name}
        )
        then(is_agent)

    call_address(node.transport, member.address, NAMESAKE, None, QUERY_TIMEOUT_S, on_response)
