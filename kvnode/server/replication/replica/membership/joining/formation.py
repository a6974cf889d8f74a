"""Makes an empty node part of a cluster, by bootstrapping or joining (RC-50, RC-55, RC-56).

A node without a cluster works in rounds. It gets addresses from discovery and sends a ``who`` request
to each:

- If a node belongs to a cluster, this node asks to join that cluster.
- If ``bootstrap_expect`` nodes are found, all empty and expecting the same number, and this node's name
  sorts first, it bootstraps. Each node first makes a durable *pledge* to join this cluster and no
  other, and the first log entry is written only after all have pledged. Two nodes that discovered
  overlapping sets of peers can therefore never both succeed. Among nodes that expect different numbers,
  only one that expects 1 (``--bootstrap``) collects pledges.
- Otherwise it looks further, along the join addresses of other nodes (``join_graph``). It joins a cluster
  that invites it, or bootstraps if the whole graph responds and is empty (RC-85).
- Otherwise it waits and retries. Discovery only supplies addresses; it decides nothing.

A node that finds a release below the level floor waits, unless a member reports that its cluster has reached
the floor (RC-88). The old node may hold the cluster's data.

A pledge is released only when the bootstrapper's response shows that the cluster was never created.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvnode.common.conditions import Severity, declare
from kvnode.errors import KvnodeError, MembershipRefused
from kvnode.server.core.feature_levels import LEVEL_FLOOR, version_too_old_message
from kvnode.server.core.raft.types import Entry, Member, NodeId
from kvnode.server.core.wire_limits import ADDRESSES_MAX
from kvnode.server.replication.ports import Done, Hello
from kvnode.server.replication.replica.lifecycle import Trigger
from kvnode.server.replication.replica.membership.joining.admission import JOIN
from kvnode.server.replication.replica.membership.joining.bootstrap import (
    Pledge,
    WhoResponse,
    cluster_id_of,
    connected_members,
    first_entries,
    initial_members,
    may_collect,
)
from kvnode.server.replication.replica.membership.joining.join_graph import JoinGraph
from kvnode.server.replication.replica.membership.joining.manual_joins import (
    QUERY_TIMEOUT_S,
    ManualJoins,
)
from kvnode.server.replication.replica.membership.joining.namesake import choose_role
from kvnode.server.replication.replica.membership.joining.peers import (
    PeerFinder,
    join_request,
    own_pledge,
)
from kvnode.server.replication.replica.membership.operation.addresses import AddressBook
from kvnode.server.replication.replica.methods import Audience, PeerMethod
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.peer_client import call_address

PLEDGE: Final = PeerMethod("pledge", Audience.NEWCOMERS, str | None, bool)

_CLUSTER_AWAITED: Final = declare(
    "cluster_awaited",
    Severity.PROBLEM,
    meaning="The node has neither bootstrapped nor joined a cluster yet.",
    remedy="If this persists, check --retry-join and --bootstrap-expect, and read its log.",
    is_public=True,
    urgency=20,
)
_ROLE_MISMATCH: Final = declare(
    "role_mismatch",
    Severity.PROBLEM,
    meaning="The setting read_replica differs from the role with which the node joined.",
    remedy="Make the setting match the node's role, and restart the node.",
    is_public=True,
    urgency=10,
    stores_writes=True,
)


class Formation:
    """Runs discovery rounds until this node belongs to a cluster."""

    def __init__(
        self,
        node: NodeContext,
        book: AddressBook,
        peers: PeerFinder,
        manual_joins: ManualJoins,
        *,
        discover: Callable[[Done[list[str]]], None],
        tried: Callable[[str, str], None],
        wall_clock: Callable[[], float],
        write_first: Callable[[list[Entry], Callable[[], None]], None],
        campaign: Callable[[], None],
    ) -> None:
        """Store the dependencies. Nothing happens until ``start`` is called.

        Args:
            node: This node.
            book: Holds the latest addresses from discovery.
            peers: Refreshed when this node's pledge or cluster changes.
            manual_joins: Additional addresses to try.
            discover: Fetches addresses from discovery.
            tried: Receives each contacted address and its error message, which is empty on success.
            wall_clock: Returns the Unix time.
            write_first: Writes the first entries of a new cluster, then calls back.
            campaign: Starts an election.
        """
        self._node = node
        self._book = book
        self._peers = peers
        self._manual_joins = manual_joins
        self._discover = discover
        self._graph = JoinGraph(node, tried)
        self._wall_clock = wall_clock
        self._write_first = write_first
        self._campaign = campaign
        self._busy = False
        self._adopting = False
        """The node's cluster is decided, and its id is being written to disk."""
        self._joining = False
        """A join request is pending, during which the node gives no pledge."""
        self._saves = 0
        """Number of identity writes in progress. ``own_pledge`` does not reflect them yet."""
        self._saved = 0
        """Total number of identity writes started."""
        self._saved_before_round = 0
        self.reason = "looking for peers"
        """The reason that the node is waiting, as a message for operators."""
        node.serve(PLEDGE, self.serve_pledge)
        node.conditions.watch(_CLUSTER_AWAITED, lambda: "" if node.cluster_id else self.reason)
        node.conditions.watch(_ROLE_MISMATCH, lambda: _role_mismatch(node))

    def may_start_over(self, removed_by: str) -> bool:
        """Whether this node is empty and has no pledge to a cluster other than ``removed_by``.

        A node that was admitted or included in the bootstrap, but was removed before it learned of
        that, can never join under its id. It loses nothing by starting over with a new id.
        """
        if not self._node.is_empty or self._saves or self._adopting:
            return False
        pledge = own_pledge(self._node)
        return pledge is None or pledge.cluster_id == removed_by

    def start(self) -> None:
        """Complete an interrupted bootstrap, or start the discovery rounds."""
        node = self._node
        if node.cluster_id:
            node.life.handle(Trigger.BECOME_MEMBER)
            return
        node.life.handle(Trigger.BOOTSTRAP if node.settings.bootstrap_expect else Trigger.JOIN)
        pledge = own_pledge(node)
        if pledge is not None and node.raft.log.last_index > 0:
            # The first entry was written but the cluster id was not, so the cluster already exists.
            self._adopt(pledge.cluster_id)
        else:
            self._start_round()

    @property
    def _is_finished(self) -> bool:
        return self._adopting or bool(self._node.cluster_id) or self._node.stopped

    @property
    def _is_outdated(self) -> bool:
        """Whether the round's responses predate a change of this node's pledge."""
        return bool(self._saves) or self._saved != self._saved_before_round

    def _wait(self, reason: str = "") -> None:
        """Schedule the next round, and update ``reason`` if one is given."""
        self.reason = reason or self.reason
        self._node.trace("cluster_awaited", {"reason": self.reason})
        self._busy = False
        delay = self._node.settings.discovery_interval_s
        jitter = 0.5 + self._node.rng.random()
        self._node.scheduler.call_later(delay * jitter, self._start_round)

    # -- a round --------------------------------------------------------------------------------------

    def _start_round(self) -> None:
        if self._busy or self._is_finished:
            return
        self._busy = True
        if self._node.settings.has_discovery:
            self._discover(self._discovered)
        else:
            self._discovered([], None)

    def _discovered(self, addresses: list[str] | None, error: KvnodeError | None) -> None:
        if error is not None:
            self.reason = f"discovery failed: {error}"
        wanted = list(addresses or self._book.seeds)[:ADDRESSES_MAX]
        if addresses:
            self._book.learn_seeds(wanted)
        pledge = own_pledge(self._node)
        pledged = [member.address for member in pledge.members] if pledge is not None else []
        listed = list(dict.fromkeys((*wanted, *self._manual_joins.addresses)))
        has_discovery = self._node.settings.has_discovery
        queried = len({*listed, *pledged})
        self._saved_before_round = self._saved

        def on_responses(responses: list[WhoResponse]) -> None:
            if has_discovery and not queried:
                self._wait("" if error is not None else "discovery returned no addresses yet")
            elif self._is_outdated:
                self._wait()
            else:
                self._decide(responses, queried)

        is_complete = bool(addresses) or not has_discovery
        self._graph.query_listed(listed, pledged, on_responses, is_complete=is_complete)

    def _decide(self, responses: list[WhoResponse], queried: int) -> None:
        """Join, bootstrap or wait, once every address has responded or failed."""
        if self._is_finished:
            return
        own, settings = self._node.own_member(), self._node.settings
        if obstacle := _outdated_node(responses):
            self._wait(obstacle)
            return
        pledge = own_pledge(self._node)
        for hello, *_ in responses:
            their_cluster, node_id = hello.cluster_id, hello.node_id
            if (
                their_cluster
                and node_id != own.node_id
                and hello.level >= LEVEL_FLOOR
                and (pledge is None or pledge.allows(their_cluster, node_id))
            ):
                self._join(hello)
                return
        if pledge is not None:
            if pledge.is_void(own.node_id, responses):
                self._save("", "", self._wait)
            else:
                self._wait(f"pledged to a cluster that {pledge.bootstrapper_name} is bootstrapping")
            return
        expect = settings.bootstrap_expect
        found = initial_members(own, expect, responses) if expect else ""
        if isinstance(found, str):
            self._graph.explore(responses, partial(self._decide_by_graph, queried))
        else:
            self._bootstrap(found)

    def _decide_by_graph(self, queried: int, responses: list[WhoResponse], objection: str) -> None:
        """Join, bootstrap or wait, after this node's own addresses have led to neither (RC-85)."""
        if self._is_finished:
            return
        graph, settings = self._graph, self._node.settings
        if self._is_outdated:
            self._wait()
            return
        if obstacle := _outdated_node(responses):
            graph.has_settled(None)
            self._wait(obstacle)
            return
        current = [each for each in responses if each.hello.level >= LEVEL_FLOOR]
        if (inviter := graph.inviter(current)) is not None:
            if graph.has_settled(inviter.cluster_id):
                self._join(inviter)
            else:
                self._wait(
                    f"about to join the cluster of {inviter.name}, which contacted this node"
                )
            return
        found: tuple[Member, ...] | str
        if expect := settings.bootstrap_expect:
            found = connected_members(self._node.own_member(), expect, responses, objection)
        else:
            reason = settings.no_bootstrap_reason or "not configured to bootstrap one"
            found = f"no cluster found among {queried} addresses; {reason}"
        if isinstance(found, str):
            graph.has_settled(None)
            self._wait(found)
            return
        # A restarted server has forgotten its callers, so the wait begins again.
        boots = {each.hello.node_id: each.hello.boot for each in responses}
        if graph.has_settled(tuple((member, boots.get(member.node_id)) for member in found)):
            self._bootstrap(found)
        else:
            self._wait(f"found {len(found)} servers; about to bootstrap unless a cluster appears")

    # -- bootstrapping ------------------------------------------------------------------------------

    def _bootstrap(self, members: tuple[Member, ...]) -> None:
        """Store this node's own pledge, then collect the others."""
        own = self._node.raft.id
        pledge = Pledge(cluster_id_of(own, members), own, members)
        self.reason = "collecting pledges"
        self._save("", pledge.encode(), lambda: self._request_pledges(pledge))

    def _request_pledges(self, pledge: Pledge) -> None:
        others = [m for m in pledge.members if m.node_id != pledge.bootstrapper]
        missing = len(others)
        rejected_by: list[str] = []
        level = self._node.transport.hello.level

        def on_response(
            name: str, value: tuple[Hello, bool] | None, error: KvnodeError | None
        ) -> None:
            nonlocal missing, level
            missing -= 1
            if error is not None or value is None or not value[1]:
                rejected_by.append(name)
            else:
                level = min(level, value[0].level)
            if missing == 0 and not rejected_by:
                self._create_cluster(pledge, level)
            elif missing == 0:
                self._wait(f"no pledge from {', '.join(sorted(rejected_by))}")

        if not others:
            self._create_cluster(pledge, level)
        for member in others:
            call_address(
                self._node.transport,
                member.address,
                PLEDGE,
                pledge.encode(),
                QUERY_TIMEOUT_S,
                partial(on_response, member.name),
            )

    def _create_cluster(self, pledge: Pledge, level: int) -> None:
        """Write the cluster's first entries and then its id. All members have pledged and support
        ``level``.
        """
        assert own_pledge(self._node) == pledge, "the pledge changed during the bootstrap"
        if not self._node.stopped:
            entries = first_entries(pledge.members, level, self._wall_clock())
            is_alone = len(pledge.members) == 1
            self._write_first(entries, partial(self._adopt, pledge.cluster_id, is_alone=is_alone))

    def serve_pledge(self, sender: Hello, text: str | None, done: Done[bool]) -> None:
        """Handle a request for this node's pledge. Responds with True only after the pledge is durable."""
        try:
            pledge = Pledge.decode(text) if text else None
        except ValueError:
            pledge = None
        settings = self._node.settings
        expect = settings.bootstrap_expect
        current_pledge = own_pledge(self._node)
        if (
            pledge is None
            or self._saves
            or self._joining
            or not self._node.is_empty
            or sender.node_id != pledge.bootstrapper
            or sender.level < LEVEL_FLOOR
            or not (
                may_collect(sender.expect, expect) if expect else settings.pledges_without_expect
            )
            or not 0 < sender.expect <= len(pledge.members)
            or self._node.raft.id not in {m.node_id for m in pledge.members}
            # The same bootstrapper may retry, because it has not created the cluster of the old pledge.
            or (current_pledge is not None and current_pledge.bootstrapper != pledge.bootstrapper)
        ):
            done(False, None)
            return
        self._save("", pledge.encode(), lambda: done(True, None))

    # -- joining --------------------------------------------------------------------------------------

    def _join(self, hello: Hello) -> None:
        """Send a join request to a member of a running cluster."""
        node = self._node
        self.reason = f"asking {hello.name} to join its cluster"
        self._joining = True
        node.life.handle(Trigger.JOIN)

        def on_response(
            value: tuple[Hello, NodeId | None] | None, error: KvnodeError | None
        ) -> None:
            self._joining = False
            if self._is_finished:
                return
            if value is not None and value[0].cluster_id == hello.cluster_id:
                self._adopt(hello.cluster_id)
            elif isinstance(error, MembershipRefused):
                self._wait(f"{hello.name} rejected the join request: {error}")
            else:
                self._wait()

        def request(read_replica: bool | None) -> None:
            if read_replica is None:
                on_response(None, None)
                return
            payload = join_request(node, read_replica=read_replica)
            timeout = node.settings.leader_wait_s + QUERY_TIMEOUT_S
            call_address(node.transport, hello.address, JOIN, payload, timeout, on_response)

        choose_role(node, hello, request)

    def on_hello(self, hello: Hello) -> None:
        """Adopt the pledged cluster if a peer's ``Hello`` shows that it exists.

        This does not apply to the bootstrapper, because no peer can know the cluster before it does.
        """
        node = self._node
        pledge = own_pledge(node) if not node.cluster_id else None
        if (
            pledge is not None
            and pledge.bootstrapper != node.raft.id
            and hello.cluster_id == pledge.cluster_id
        ):
            self._adopt(pledge.cluster_id)

    def _adopt(self, cluster_id: str, *, is_alone: bool = False) -> None:
        """Persist ``cluster_id`` as this node's cluster. A lone bootstrapper then campaigns."""
        if not self._adopting:
            self._adopting = True
            self._save(cluster_id, "", lambda: self._adopted(cluster_id, is_alone=is_alone))

    def _adopted(self, cluster_id: str, *, is_alone: bool) -> None:
        node = self._node
        node.transport.hello = node.transport.hello._replace(cluster_id=cluster_id)
        self._book.forget_other_clusters(cluster_id)
        node.life.handle(Trigger.BECOME_MEMBER)
        node.trace("cluster_joined", {"cluster": cluster_id, "term": node.raft.term})
        self._peers.refresh()
        if is_alone:
            self._campaign()
        node.wake()

    def _save(self, cluster_id: str, pledge: str, then: Callable[[], None]) -> None:
        self._saves += 1
        self._saved += 1

        def saved() -> None:
            self._saves -= 1
            self._peers.refresh()
            then()

        self._node.identity.save(cluster_id, pledge, self._node.if_durable(saved))


def _outdated_node(responses: list[WhoResponse]) -> str:
    """Return a message if a node is below the level floor, and no cluster is known to have left it behind."""
    hellos = [each.hello for each in responses]
    outdated = next((hello for hello in hellos if hello.level < LEVEL_FLOOR), None)
    if outdated is None or any(hello.cluster_level >= LEVEL_FLOOR for hello in hellos):
        return ""
    return version_too_old_message(outdated.name, outdated.version, LEVEL_FLOOR)


def _role_mismatch(node: NodeContext) -> str:
    """Return a message if ``read_replica`` differs from the role with which the node joined."""
    membership, own = node.raft.membership, node.raft.id
    wanted = node.settings.read_replica
    if node.settings.is_implied_agent:
        return ""
    if membership.member(own) is None or wanted == (own in membership.read_replicas):
        return ""
    if membership.voters == {own}:
        return (
            "this node is the only voter, but is configured as a read replica. Delete the setting "
            "read_replica (or server = false), and restart the node"
        )
    mismatch = "not a read replica, but is configured as one"
    if not wanted:
        mismatch = "a read replica, but is not configured as one"
    return (
        f"this node is {mismatch}: it keeps the role it joined with. To change it, remove the node (kvnode "
        "operator raft remove-peer) and start it again"
    )
