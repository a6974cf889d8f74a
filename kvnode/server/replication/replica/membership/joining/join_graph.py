"""Finds nodes that this node does not list itself, by following join addresses in both directions.

A node *lists* the addresses from discovery and from ``/agent/join``. It is a *caller* of the nodes at those
addresses. An empty node reports both kinds of neighbors, so another one can walk the whole graph. What it
learns serves only to form a cluster, and never counts as a configured address (RC-76).
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from kvnode.common.net.addresses import is_ip, parse_address, peer_address_for_serf
from kvnode.errors import KvnodeError
from kvnode.server.core.wire_limits import ADDRESSES_MAX
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.membership.joining.bootstrap import (
    NEIGHBORS_MAX,
    WHO,
    Neighbors,
    WhoRequest,
    WhoResponse,
)
from kvnode.server.replication.replica.membership.joining.manual_joins import (
    ADDRESS_CHARACTERS_MAX,
    QUERY_TIMEOUT_S,
)
from kvnode.server.replication.replica.membership.joining.peers import own_pledge
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.peer_client import call_address

SETTLE_S: Final = 5.0
"""How long a result that rests on learned addresses must hold before the node acts on it. The members of a
running cluster call at least twice in this time (``second_cluster_search``).
"""
CALLER_ROUNDS: Final = 3
"""An empty caller is forgotten after it has missed this many of its slowest rounds."""


class _Caller(NamedTuple):
    hello: Hello
    called_at: float


class JoinGraph:
    """The neighbors of one empty node, and the ``who`` requests in both directions."""

    def __init__(self, node: NodeContext, tried: Callable[[str, str], None]) -> None:
        """``tried`` receives each listed address and its error message, which is empty on success."""
        self._node = node
        self._tried = tried
        self._listed: tuple[str, ...] = ()
        """The advertised addresses of the listed nodes that responded in the last round."""
        self._objection = "has not tried its join addresses yet"
        """Why this node's own addresses may lead to a cluster. Empty if they do not."""
        self._callers: dict[str, _Caller] = {}
        self._result: tuple[Hashable, float] = (None, 0.0)
        node.serve(WHO, self.serve_who)

    def serve_who(self, sender: Hello, request: WhoRequest | None, done: Done[object]) -> None:
        """Handle ``who``: report whether this node is empty, its pledge, and on request its neighbors."""
        node, pledge = self._node, own_pledge(self._node)
        response: list[object] = [node.is_empty, pledge.cluster_id if pledge else ""]
        if request is not None and node.is_empty:
            if request.is_caller and sender.node_id != node.raft.id:
                self._add_caller(sender)
            if request.wants_neighbors:
                response.append(tuple(self.neighbors()))
        done(response, None)

    def _add_caller(self, hello: Hello) -> None:
        if not 0 < len(hello.address) <= ADDRESS_CHARACTERS_MAX:
            return
        if len(self._callers) >= NEIGHBORS_MAX:
            self._expire_callers()
        if hello.address in self._callers or len(self._callers) < NEIGHBORS_MAX:
            self._callers[hello.address] = _Caller(hello, self._node.scheduler.time())

    def _expire_callers(self) -> None:
        """Forget silent callers, except members of a cluster, which may still hold its data."""
        round_s = 1.5 * self._node.settings.discovery_interval_s + QUERY_TIMEOUT_S
        oldest = self._node.scheduler.time() - CALLER_ROUNDS * round_s
        self._callers = {
            address: caller
            for address, caller in self._callers.items()
            if caller.hello.cluster_id or caller.called_at >= oldest
        }

    def neighbors(self) -> Neighbors:
        """Describe this node's place in the graph."""
        self._expire_callers()
        settings, objection = self._node.settings, self._objection
        members = [hello.name for hello, _ in self._callers.values() if hello.cluster_id]
        if members and not objection:
            objection = f"was contacted by {members[0]}, which has a cluster, since it started"
        is_server = not settings.read_replica
        return Neighbors(
            is_server,
            settings.pledges_without_expect,
            self._listed,
            tuple(self._callers),
            objection,
        )

    def query_listed(
        self,
        listed: Sequence[str],
        pledged: Sequence[str],
        then: Callable[[list[WhoResponse]], None],
        *,
        is_complete: bool,
    ) -> None:
        """Query this node's own addresses, and those in its pledge.

        ``is_complete`` is False if discovery has failed or has returned nothing.
        """

        def finish(found: dict[str, WhoResponse]) -> None:
            hellos = [found[address].hello for address in listed if address in found]
            self._listed = tuple(dict.fromkeys(hello.address for hello in hellos))
            silent = [at for at in listed if at not in found and not self._is_spare(at, listed)]
            members = [hello.name for hello in hellos if hello.cluster_id]
            if silent:
                self._objection = f"lists {silent[0]}, which does not respond"
            elif members:
                self._objection = f"lists {members[0]}, which has a cluster"
            else:
                self._objection = "" if is_complete else "gets no addresses from discovery"
            then(list(found.values()))

        self._query(list(dict.fromkeys((*listed, *pledged))), listed, finish)

    def _is_spare(self, address: str, listed: Sequence[str]) -> bool:
        """Whether discovery adds this address only in case a node listens there.

        These are Consul's gossip port, and the IP addresses of a name in the other address family.
        """
        try:
            own = parse_address(self._node.transport.hello.address, 0)
            given = parse_address(address, own.port)
        except ValueError:
            return False
        if is_ip(given.host) and (":" in given.host) != (":" in own.host):
            return True
        twin = peer_address_for_serf(given, own.port, self._node.settings.serf_port)
        return twin is not None and str(twin) in listed

    def explore(
        self, responses: list[WhoResponse], then: Callable[[list[WhoResponse], str], None]
    ) -> None:
        """Query this node's callers and, if it may bootstrap, every other node of the graph.

        Args:
            responses: The result of ``query_listed``.
            then: Receives all responses, and the reason why the graph may lead to a cluster, or "".
        """
        own = self._node.transport.hello
        nodes = [WhoResponse(own, empty=True, pledged_to="", neighbors=self.neighbors())]
        queried: set[str] = set()

        def step(found: Iterable[WhoResponse]) -> None:
            nodes.extend(each for each in found if each.hello.node_id != own.node_id)
            queried.update(each.hello.address for each in nodes)
            known = [each.neighbors for each in nodes if each.neighbors is not None]
            addresses = dict.fromkeys(at for each in known for at in (*each.listed, *each.callers))
            missing = [address for address in addresses if address not in queried]
            if not missing or len(queried) > NEIGHBORS_MAX:
                then(nodes[1:], _first_objection(nodes))
                return
            queried.update(wave := missing[:ADDRESSES_MAX])
            self._query(wave, (), lambda found: step(found.values()))

        step(responses)

    def inviter(self, responses: Sequence[WhoResponse]) -> Hello | None:
        """Return a caller whose cluster this node may join.

        The caller may have reached this node at a reused address, so the node's own addresses come first.
        """
        callers = (each.hello for each in responses if self._has_invited(each.hello.address))
        inviter = next((hello for hello in callers if hello.cluster_id), None)
        return None if self._objection else inviter

    def _has_invited(self, address: str) -> bool:
        """Whether the node at an address has called in a way that lets this node join its cluster.

        An empty node calls every address that it lists, and may join an old cluster afterwards. Only a call
        from a member has passed the rules of ``invitations`` for a node with ``bootstrap_expect``.
        """
        caller = self._callers.get(address)
        if caller is None:
            return False
        return bool(caller.hello.cluster_id) or not self._node.settings.bootstrap_expect

    def has_settled(self, result: Hashable) -> bool:
        """Record a round's result, or None, and return whether it has held for ``SETTLE_S``."""
        now = self._node.scheduler.time()
        if result != self._result[0]:
            self._result = (result, now)
        return result is not None and now >= self._result[1] + SETTLE_S

    def _query(
        self,
        addresses: Sequence[str],
        listed: Sequence[str],
        then: Callable[[dict[str, WhoResponse]], None],
    ) -> None:
        node = self._node
        found: dict[str, WhoResponse] = {}
        missing = len(addresses)

        def on_response(
            address: str, value: tuple[Hello, object] | None, error: KvnodeError | None
        ) -> None:
            nonlocal missing
            missing -= 1
            if address in listed:
                self._tried(address, "" if error is None else str(error))
            if value is not None and (response := WhoResponse.parse(*value)) is not None:
                found[address] = response
            if not missing:
                then(found)

        if not addresses:
            then(found)
        for address in addresses:
            request = WhoRequest(address in listed, bool(node.settings.bootstrap_expect))
            call_address(
                node.transport,
                address,
                WHO,
                request,
                QUERY_TIMEOUT_S,
                partial(on_response, address),
            )


def _first_objection(nodes: Sequence[WhoResponse]) -> str:
    """Return why these nodes may not be the whole graph, or an empty string if they are."""
    reached = {each.hello.address for each in nodes}
    if len(reached) > NEIGHBORS_MAX:
        return f"more than {NEIGHBORS_MAX} nodes are waiting"
    for hello, is_empty, _, neighbors in nodes:
        if not is_empty:
            return f"{hello.name} holds data"
        if neighbors is None:
            return f"{hello.name} does not report its join addresses"
        if neighbors.objection:
            return f"{hello.name} {neighbors.objection}"
        for address in neighbors.listed:
            if address not in reached:
                return f"{hello.name} lists {address}, which this node cannot reach"
    return ""
