"""Searches for a second cluster among the addresses at which this node expects its own (RC-76).

A *round* queries each discovered address and each member's address at which no member is connected. If
a node of another cluster responds, the two exchange their standings, and ``yield_rule`` decides on each
side. A node that is the only voter completes a round before it serves, because no election delays it.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from kvnode.common.conditions import Severity, declare
from kvnode.common.net.addresses import is_ip
from kvnode.common.net.cluster_ids import are_different, is_related, predecessor_of
from kvnode.errors import KvnodeError, RemoteProtocolError
from kvnode.server.core.raft.types import Index, NodeId
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.membership.joining.invitations import Invitations
from kvnode.server.replication.replica.membership.joining.yield_decision import YieldDecision
from kvnode.server.replication.replica.membership.joining.yield_rule import Standing, must_yield
from kvnode.server.replication.replica.membership.operation.addresses import AddressBook
from kvnode.server.replication.replica.membership.operation.lag import LagMonitor
from kvnode.server.replication.replica.methods import POD, Audience, PeerMethod, Request, Response
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.peer_client import call_address
from kvnode.server.replication.replica.requests.use import is_tentative, is_used

QUERY_TIMEOUT_S: Final = 2.0
QUERIES_MAX: Final = 16
"""Maximum number of addresses per round. Further ones take turns."""
INTERVAL_S: Final = 2.0
IDLE_INTERVAL_S: Final = 30.0
"""The interval between rounds while every address belongs to a connected member, or is its unused port."""
STARTUP_WAIT_S: Final = 3.0
"""The longest time for which the first round delays the only voter."""
ELECTION_TIMEOUTS: Final = 5
"""The time in election timeouts that a cluster with a quorum may need to reconnect and elect a leader."""
CALLER_REPORT_S: Final = 10.0
"""For how long a node reports another cluster after that has queried it."""

_SECOND_CLUSTER: Final = declare(
    "second_cluster",
    Severity.PROBLEM,
    meaning="Another cluster runs at addresses that belong to this one.",
    remedy="Delete no data yet. See Two clusters in docs/operations/disaster-recovery.md.",
    is_public=True,
    urgency=82,
    stores_writes=True,
)


class _Rival(NamedTuple):
    """A node of another cluster."""

    hello: Hello
    is_listed: bool
    """Whether discovery supplied its address."""


class _Caller(NamedTuple):
    """A serving voter of another cluster that has found this node."""

    name: str
    reported_until: float


_NO_CALLER: Final = _Caller("", float("-inf"))

STANDING: Final = PeerMethod("standing", Audience.OTHER_CLUSTERS, Standing, Standing | None)


class SecondClusterSearch:
    """Runs the rounds of one node, and responds to those of other clusters."""

    def __init__(
        self,
        node: NodeContext,
        book: AddressBook,
        lag: LagMonitor,
        yield_decision: YieldDecision,
        invitations: Invitations,
        discover: Callable[[Done[list[str]]], None],
    ) -> None:
        self._node = node
        self._book = book
        self._lag = lag
        self._yield_decision = yield_decision
        self._invitations = invitations
        self._discover = discover
        self._seeds: list[str] = []
        self._owners: dict[str, NodeId] = {}
        """The node of this cluster that last responded at each address."""
        self._rivals: dict[str, _Rival] = {}
        self._first_address = node.identity.record.first_address
        self._caller = _NO_CALLER
        self._queried_at: dict[str, float] = {}
        self._election_from = node.scheduler.time() if node.is_read_replica else None
        """Since when this node's cluster has had the chance to elect a leader. None on a server that has had
        no leader since it started, because that must decide before it takes part in an election.
        """
        self._open = 0
        """The number of lookups and queries that the current round waits for."""
        self._round_at = float("-inf")
        self._idle_until = 0.0
        self._role = (False, False)
        """Whether this node was serving, and whether it was in charge, at the start of the last round."""
        self._after_round: Callable[[], None] | None = None
        node.serve(STANDING, self.serve_standing)
        node.conditions.watch(
            _SECOND_CLUSTER, lambda: "" if self._yield_decision.problem else self.problem
        )

    @property
    def problem(self) -> str:
        """A message for the operator while two clusters exist; otherwise empty."""
        names = {rival.hello.name for rival in self._rivals.values()}
        if self._node.scheduler.time() < self._caller.reported_until:
            names.add(self._caller.name)
        if self._yield_decision.problem or not names:
            return self._yield_decision.problem
        return f"a second cluster runs on {', '.join(sorted(names))}"

    @property
    def delays_startup(self) -> bool:
        """Whether the node must not campaign yet."""
        return self._after_round is not None

    def before_serving(self, then: Callable[[], None]) -> None:
        """On the only voter, call ``then`` after the first round, or after ``STARTUP_WAIT_S``."""
        node = self._node
        self._after_round = then
        node.scheduler.call_later(STARTUP_WAIT_S, self._end_startup)
        self.poll(node.scheduler.time())

    def members_changed(self) -> None:
        """Stop reporting a caller that may have joined this cluster. If it has not, it calls again."""
        if any(each.name == self._caller.name for each in self._node.raft.membership.members):
            self._caller = _NO_CALLER

    def _end_startup(self) -> None:
        then, self._after_round = self._after_round, None
        if then is not None:
            then()

    def poll(self, now: float) -> None:
        """Start a round if one is due. Called on every tick."""
        node = self._node
        has_leader = node.raft.leader_id is not None
        if has_leader:
            self._election_from = now
        if self._open or not node.cluster_id or node.life.is_suspended:
            return
        if not self._first_address and predecessor_of(node.cluster_id):
            self._first_address = node.transport.hello.address
            node.identity.record_first_address(self._first_address, node.journal_done)
        self._invitations.learn_age(now)
        if self._relies_on_voters:
            self._rivals.clear()
            if not self._invitations.is_cluster_new:  # only this node may list a late server
                return
        if now < self._round_at + INTERVAL_S and (
            not self._rivals or self._current_role == self._role
        ):
            return
        is_complete = has_leader and all(node.transport.connected().values())
        if is_complete and now < self._idle_until:
            self._round_at = now
            return
        self._round_at, self._role, self._open = now, self._current_role, 1
        if node.settings.has_discovery:
            self._discover(self._query_all)
        else:
            self._query_all([], None)

    def _query_all(self, seeds: list[str] | None, _error: KvnodeError | None) -> None:
        if self._node.stopped:
            return
        self._seeds = seeds or self._seeds
        addresses = self._unexplained_addresses()
        self._invitations.retain(self._owners.items())
        is_idle = self._unused_ports(addresses).issuperset(addresses)
        self._idle_until = self._round_at + IDLE_INTERVAL_S if is_idle else 0.0
        self._rivals = {at: rival for at, rival in self._rivals.items() if at in addresses}
        self._queried_at = {at: self._queried_at.get(at, float("-inf")) for at in addresses}
        for address in sorted(addresses, key=self._queried_at.__getitem__)[:QUERIES_MAX]:
            self._queried_at[address] = self._round_at
            self._query(address, POD, None, self._on_pod)
        self._finish_step()

    def _unused_ports(self, unexplained: list[str]) -> set[str]:
        """Return the other readings of the join addresses that already lead to a member.

        They are still queried in each round, because a second node of that host may listen there.
        """
        explained = set(self._seeds).difference(unexplained)
        pairs = self._node.settings.ambiguous_seeds
        unused = {address for pair in pairs if explained.intersection(pair) for address in pair}
        return unused.difference(self._rivals)

    def _unexplained_addresses(self) -> list[str]:
        """Return the addresses at which no connected member is known to listen, those of agents last.

        Agents do not connect to each other, so one assumes that the others are present. Without a leader it
        queries those to which it could yield, because one of them may have been recovered. Querying
        hundreds of others would only delay that.
        """
        node, book = self._node, self._book
        membership = node.raft.membership
        agents = membership.read_replicas
        present = {peer for peer, is_up in node.transport.connected().items() if is_up}
        present.add(node.raft.id)
        assumed = agents if node.raft.id in agents else frozenset()
        members = sorted(membership.members, key=lambda member: member.node_id in agents)
        addresses = dict.fromkeys([*self._seeds, *map(book.address, members)])
        self._owners = {at: owner for at, owner in self._owners.items() if at in addresses}
        owners = [*((book.address(each), each.node_id) for each in members), *self._owners.items()]
        explained = {at for at, owner in owners if owner in assumed}
        if node.raft.leader_id is None:
            explained.difference_update(self._seeds if self._has_addresses else addresses)
        explained |= {at for at, owner in owners if owner in present}
        explained |= {node.transport.hello.address, ""}
        return [address for address in addresses if address not in explained]

    def _query(
        self,
        address: str,
        method: PeerMethod[Request, Response],
        payload: Request,
        then: Callable[[str, Hello, Response], None],
    ) -> None:
        def on_response(value: tuple[Hello, Response] | None, _error: KvnodeError | None) -> None:
            if value is None:
                self._rivals.pop(address, None)
            elif not self._node.stopped:
                then(address, *value)
            self._finish_step()

        self._open += 1
        call_address(self._node.transport, address, method, payload, QUERY_TIMEOUT_S, on_response)

    def _finish_step(self) -> None:
        self._open -= 1
        if not self._open:
            self._end_startup()

    def _on_pod(self, address: str, hello: Hello, _status: object) -> None:
        node = self._node
        self._idle_until = 0.0
        self._owners.pop(address, None)
        known = self._rivals.pop(address, None)
        is_listed = self._is_listed(address, hello)
        if not are_different(hello.cluster_id, node.cluster_id):
            self._owners[address] = hello.node_id
            if not hello.cluster_id and (is_listed or self._is_member(address, hello)):
                self._invitations.consider(address, hello)
            return
        if self._relies_on_voters:
            return
        if not is_listed and not is_related(hello.cluster_id, node.cluster_id):
            return  # a stranger has taken over the address of a member
        self._rivals[address] = _Rival(hello, is_listed)
        if known is None:
            self._log_found(hello)
            if self._election_from is not None and not node.is_read_replica:
                self._election_from = node.scheduler.time()  # a partition may just have healed
        self._query(address, STANDING, self._standing(hello), self._on_standing)

    @property
    def _relies_on_voters(self) -> bool:
        """Whether this node ignores other clusters. Hundreds of agents need not repeat the voters' search."""
        raft = self._node.raft
        return raft.leader_id is not None and raft.id not in raft.membership.voters

    def _is_listed(self, address: str, hello: Hello) -> bool:
        return address in self._seeds and not _is_misdirected(address, hello.address)

    def _on_standing(self, address: str, peer: Hello, theirs: Standing | None) -> None:
        if theirs is not None:
            self._compare(address, peer, theirs)

    def serve_standing(self, sender: Hello, theirs: Standing, done: Done[Standing]) -> None:
        """Handle ``standing``: compare the sender's cluster with this one, and describe this one."""
        if not self._compare(sender.address, sender, theirs):
            done(None, RemoteProtocolError("malformed standing"))
            return
        if theirs.is_serving_voter:
            self._report_caller(sender)
        ours = self._standing(sender)
        self._idle_until = 0.0
        if not ours.has_found_peer and sender.address in self._unexplained_addresses():
            self._round_at = float("-inf")
        # The sender cannot wait until this node has dialed it. It trusts these only for its own decision.
        ours = ours._replace(
            lists_peer=ours.lists_peer or sender.address in self._seeds,
            has_peer_as_member=ours.has_peer_as_member or self._is_member(sender.address, sender),
        )
        done(ours, None)

    def _report_caller(self, caller: Hello) -> None:
        if not self.problem:
            self._log_found(caller)
        self._caller = _Caller(caller.name, self._node.scheduler.time() + CALLER_REPORT_S)

    def _log_found(self, hello: Hello) -> None:
        self._node.trace("second_cluster_found", {"name": hello.name, "cluster": hello.cluster_id})

    def _compare(self, address: str, peer: Hello, theirs: Standing) -> bool:
        """Yield to the peer's cluster if necessary. Return False if the standing is not that cluster's."""
        cluster_id = peer.cluster_id
        if theirs.cluster_id != cluster_id or not are_different(cluster_id, self._node.cluster_id):
            return False
        ours, has_agents = self._standing(peer), bool(self._node.raft.membership.read_replicas)
        if must_yield(ours, theirs, has_addresses=self._has_addresses, has_agents=has_agents):
            self._yield_decision.yield_to(peer.cluster_id, address)
        return True

    @property
    def _has_addresses(self) -> bool:
        """Whether discovery may lead to another node."""
        node = self._node
        own = {at for at, owner in self._owners.items() if owner == node.raft.id}
        others = set(self._seeds) - own - {node.transport.hello.address}
        return bool(others) or (node.settings.has_discovery and not self._seeds)

    @property
    def _current_role(self) -> tuple[bool, bool]:
        return self._is_serving, self._is_in_charge

    @property
    def _is_serving(self) -> bool:
        raft = self._node.raft
        has_caught_up = bool(self._lag.start_index) or raft.has_term_commit
        return has_caught_up and raft.leader_id is not None and raft.id in raft.membership.voters

    @property
    def _is_in_charge(self) -> bool:
        # The store of a new leader, or of a node that lost power, may not show yet that clients have used it.
        node = self._node
        raft, applied = node.raft, Index(node.store.applied_index)
        if node.is_leader:
            return raft.log.term_at(applied) == raft.term
        return raft.membership.voters == {raft.id} and applied == raft.log.last_index

    def _is_member(self, address: str, peer: Hello) -> bool:
        """Return whether a member was last seen at this address, and the peer continues that member.

        A recovery keeps the node's ID. A node that bootstraps on an empty volume keeps only its name.
        """
        node = self._node
        membership = node.raft.membership
        is_recovered = is_related(peer.cluster_id, node.cluster_id)
        member = membership.member(peer.node_id) if is_recovered else membership.by_name(peer.name)
        return member is not None and self._book.address(member) == address

    def _standing(self, peer: Hello) -> Standing:
        node, raft = self._node, self._node.raft
        found = {at: r for at, r in self._rivals.items() if r.hello.cluster_id == peer.cluster_id}
        peer_addresses = [at for at, rival in found.items() if rival.hello.node_id == peer.node_id]
        # An agent weighs each node by itself, because ``has_moved`` describes only that node.
        weighed = peer_addresses if node.is_read_replica else list(found)
        since = self._election_from
        election_s = ELECTION_TIMEOUTS * node.settings.election_timeout_ms / 1000
        is_electing = since is not None and node.scheduler.time() < since + election_s
        return Standing(
            cluster_id=node.cluster_id,
            is_superseded=node.life.is_suspended,
            is_serving=self._is_serving,
            has_leader=raft.leader_id is not None or is_electing,
            is_read_replica=node.is_read_replica,
            is_in_charge=self._is_in_charge,
            is_tentative=is_tentative(node, peer.cluster_id),
            has_data=is_used(node),
            voters=len(raft.membership.voters),
            last_index=raft.log.last_index,
            has_found_peer=bool(found),
            lists_peer=any(found[at].is_listed for at in weighed),
            has_peer_as_member=any(self._is_member(at, peer) for at in peer_addresses),
            has_moved=self._first_address not in ("", node.transport.hello.address),
        )


def _is_misdirected(dialed: str, advertised: str) -> bool:
    """Return whether a host name led to a node that has another name, as an outdated DNS record does."""
    hosts = [address.rpartition(":")[0].strip("[].").lower() for address in (dialed, advertised)]
    short, long = sorted(hosts, key=len)
    return not any(map(is_ip, hosts)) and not f"{long}.".startswith(f"{short}.")
