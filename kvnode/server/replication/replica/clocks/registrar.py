"""The leader registers the cluster's members in the catalog and maintains their health.

Every member is a catalog node with the service ``consul`` and the check ``serfHealth``. The leader
reconciles the catalog with the membership continuously, so a deleted registration is
restored.

A member that stops responding fails in two stages, both timed by the leader's clock:

1. After ``node_unreachable_s`` it gets the critical check ``_node_unreachable``, which takes its services
   out of rotation. No session can be bound to that check, because it exists only while it is critical. A
   member that announced its shutdown gets more time, so a rolling restart changes no service's health. In a
   StatefulSet it skips this stage, because its pod returns and its services run in other pods. The output
   of ``serfHealth`` changes too, which makes health responses show it as critical (``as_reported``).
2. After ``node_failure_s``, ``serfHealth`` becomes critical. This timeout is long, and restarts with each
   new leader, because it invalidates the sessions created through that node. Their clients usually run
   elsewhere, and should not lose their locks when a node restarts or its pod moves.

Both are undone after a short period of continuous contact.

A member that leaves is deregistered, which invalidates its sessions that have the default check.
Sessions without checks do not depend on a node, and survive.

These observations and those of ``probers`` decide which voters run the cluster's own checks (``SetProbers``).
"""

from contextlib import suppress
from typing import Final

from kvnode.common.net.addresses import parse_address
from kvnode.server.core.raft.types import Index, Member
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.commands.cluster_node import CLUSTER_HEALTH, SetProbers, read_probers
from kvnode.server.core.store.encoding.catalog import (
    CLUSTER_NODE,
    CRITICAL,
    MEMBER_CHECK,
    MEMBER_LOST,
    PASSING,
    UNREACHABLE_CHECK,
    Check,
    Service,
)
from kvnode.server.core.store.encoding.catalog import Node as CatalogNode
from kvnode.server.replication.replica.clocks.cluster_record import ClusterRecord
from kvnode.server.replication.replica.clocks.leader_clock import LeaderClock, Propose
from kvnode.server.replication.replica.clocks.probers import ProberMonitor
from kvnode.server.replication.replica.membership.operation.addresses import (
    AddressBook,
    current_address,
)
from kvnode.server.replication.replica.node import NodeContext

SERVICE: Final = "consul"
"""The service that every server registers, under the name that Consul's clients expect."""
RECOVERY_S: Final = 1.0
"""A member must be continuously reachable for this long before it is healthy again."""
RESTART_FACTOR: Final = 3
"""After a graceful shutdown, a member has this many times ``node_unreachable_s`` to return."""
ROUND_S: Final = 0.25
"""The interval between reconciliation rounds."""
SETTLED_S: Final = 5.0
"""A member that has been reachable for this long is reconciled less often."""
STABLE_PER_ROUND: Final = 16
"""The number of such stable members that are reconciled per round."""
STABLE_ROUNDS_MIN: Final = 4
"""A stable member is reconciled at most once in this many rounds."""
RECORD_ROUNDS: Final = 4
"""The address and the metadata of the cluster's node are reconciled after this many rounds."""
SWEEP_ROUNDS: Final = 240
"""The catalog is scanned for former members after this many rounds (one minute), and after each
membership change.
"""
SWEEP_PAGE_SIZE: Final = 500
"""The number of catalog nodes scanned per round."""
_ALIVE: Final = "Agent alive and reachable"


class _Contact:
    """How long the members with one name have been continuously reachable or unreachable."""

    __slots__ = ("has_responded", "heard_s", "is_restarting", "silent_s")

    def __init__(self) -> None:
        self.heard_s = 0.0
        self.silent_s = 0.0
        """Starts one election timeout after the last response, or after the start of the term."""
        self.has_responded = False
        """Whether the member has responded to this leader. Until then it is only presumed reachable."""
        self.is_restarting = False
        """Whether the member has announced its shutdown and has not recovered since."""

    def add(self, step_s: float, *, is_reachable: bool, is_stopping: bool) -> None:
        self.heard_s = self.heard_s + step_s if is_reachable and self.has_responded else 0.0
        self.silent_s = 0.0 if is_reachable else self.silent_s + step_s
        self.is_restarting = is_stopping or (self.is_restarting and self.heard_s < RECOVERY_S)


class Registrar:
    """Keeps the members registered in the catalog while this node is the leader."""

    def __init__(
        self,
        node: NodeContext,
        clock: LeaderClock,
        book: AddressBook,
        probers: ProberMonitor,
        propose: Propose,
    ) -> None:
        """``propose`` must append to the log immediately."""
        self._node = node
        self._clock = clock
        self._propose_now = propose
        self._book = book
        self._probers = probers
        self._cluster_record = ClusterRecord(node.settings.cluster_hosts)
        self._contacts: dict[str, _Contact] = {}
        self._pending: set[str] = set()
        """The names of nodes for which a proposal is in flight."""
        self._round_at = 0.0
        """The time of the previous round, by the leader's clock."""
        self._first_tick = 0
        """The Raft tick at which this node became the leader."""
        self._rounds = 0
        self._round_commit = 0
        """The commit index at the previous round."""
        self._has_changed = self._is_sweeping = False
        self._swept: CatalogNode | None = None
        """The last catalog node scanned, or None to start from the beginning."""

    def begin(self) -> None:
        """Restart every member's failure timeout, because this node has become the leader."""
        self.stop()
        self._round_at = self._clock.now
        self._first_tick = self._node.raft.ticks
        self.members_changed()
        if not self._node.raft.is_transferring:
            self._register_new_members()

    def stop(self) -> None:
        """Clear all state, because this node is no longer the leader."""
        self._contacts.clear()
        self._pending.clear()
        self._cluster_record = ClusterRecord(self._node.settings.cluster_hosts)

    def _register_new_members(self) -> None:
        """Register the members that are missing from the catalog, ahead of any queued request.

        A client of a new cluster may create a session immediately, which requires its node.
        """
        self._has_changed = False
        catalog = self._node.store.catalog()
        for name, members in self._members().items():
            if catalog.node(name) is None:
                self._propose(name, self._register(name, members, catalog, PASSING))

    def run(self) -> None:
        """Reconcile the catalog with the membership, if a round is due."""
        if self._has_changed:  # a new member's clients will soon register services on it
            self._register_new_members()
        step_s = self._clock.now - self._round_at
        if step_s < ROUND_S:
            return
        self._round_at = self._clock.now
        catalog, named = self._node.store.catalog(), self._members()
        self._contacts = {name: self._contacts.get(name) or _Contact() for name in named}
        for number, (name, members) in enumerate(named.items()):
            contact = self._contacts[name]
            self._observe(contact, members, step_s)
            if contact.heard_s > SETTLED_S and not self._is_due(number, len(named)):
                continue
            command = self._register(name, members, catalog, self._status(name, catalog))
            if not _is_registered(command, catalog):
                self._propose(name, command)
            self._update_unreachable_check(name, catalog)
        if self._is_sweeping or self._rounds % SWEEP_ROUNDS == 0:
            self._sweep(catalog, named)
        if catalog.node(CLUSTER_NODE):
            self._maintain_cluster_node(catalog, named)
        self._rounds += 1
        self._round_commit = self._node.raft.log.commit_index

    def _maintain_cluster_node(
        self, catalog: CatalogReader, named: dict[str, list[Member]]
    ) -> None:
        if not _same(catalog.check(CLUSTER_NODE, MEMBER_CHECK), CLUSTER_HEALTH):
            self._propose(CLUSTER_NODE, Register(CLUSTER_NODE, checks=(CLUSTER_HEALTH,)))
        before = read_probers(self._node.store.engine.get)
        names = [name for name in named if self._can_probe(named[name], is_prober=name in before)]
        if names and tuple(names) != before and CLUSTER_NODE not in self._pending:
            self._node.trace("probers_changed", {"probers": ",".join(names)})
            self._propose(CLUSTER_NODE, SetProbers(tuple(names)))
        if names:
            self._update_cluster_record(catalog, names)

    def _update_cluster_record(self, catalog: CatalogReader, live: list[str]) -> None:
        stored = catalog.node(CLUSTER_NODE)
        # A new record has no tagged addresses, and is completed without delay.
        if stored is None or (stored.tagged_addresses and self._rounds % RECORD_ROUNDS):
            return
        membership = self._node.raft.membership
        names = sorted(
            each.name for each in membership.members if each.node_id in membership.voters
        )
        voters = [voter for name in names if (voter := catalog.node(name)) is not None]
        if not voters:
            return
        record = self._cluster_record.updated(stored, voters, live, self._clock.now)
        if record != stored:
            self._propose(CLUSTER_NODE, Register(CLUSTER_NODE, record, checks=(CLUSTER_HEALTH,)))

    def _can_probe(self, members: list[Member], *, is_prober: bool) -> bool:
        """Whether a voter is live and keeps up. To become a prober, it must also have recovered."""
        raft, member = self._node.raft, self._preferred_member(members)
        contact = self._contacts[member.name]
        if (
            member.node_id not in raft.membership.voters
            or contact.silent_s
            or contact.is_restarting
            or not self._probers.is_eligible(member.node_id)
        ):
            return False
        if is_prober or member.node_id == raft.id:
            return True
        return (
            contact.heard_s >= RECOVERY_S and raft.match_index(member.node_id) >= self._round_commit
        )

    def _observe(self, contact: _Contact, members: list[Member], step_s: float) -> None:
        raft = self._node.raft
        is_reachable = is_stopping = False
        for member in members:
            hello = self._book.hello_of(member.node_id)
            is_stopping |= hello is not None and hello.stopping
            is_reachable |= raft.is_reachable(member.node_id)
            if not contact.has_responded:
                heard_tick = raft.ticks - raft.ticks_since_heard(member.node_id)
                contact.has_responded = heard_tick > self._first_tick
        contact.add(step_s, is_reachable=is_reachable, is_stopping=is_stopping)

    def _update_unreachable_check(self, name: str, catalog: CatalogReader) -> None:
        contact = self._contacts[name]
        if catalog.check(name, UNREACHABLE_CHECK) is not None:
            if contact.heard_s >= RECOVERY_S:
                self._propose(name, Deregister(name, check_id=UNREACHABLE_CHECK))
        elif self._is_unreachable(contact):
            check = Check(
                name,
                UNREACHABLE_CHECK,
                "Node Unreachable",
                CRITICAL,
                output=MEMBER_LOST,
                is_local=True,
            )
            self._propose(name, Register(name, checks=(check,)))

    def _is_unreachable(self, contact: _Contact) -> bool:
        settings = self._node.settings
        limit_s = settings.node_unreachable_s
        if not contact.silent_s or limit_s >= settings.node_failure_s:
            return False
        if contact.is_restarting:
            if settings.kubernetes_statefulset:
                return False
            limit_s *= RESTART_FACTOR
        elif not contact.has_responded:  # it may have been silent under the previous leader too
            limit_s /= 2
        return contact.silent_s + settings.election_timeout_ms / 1000 >= limit_s

    def _sweep(self, catalog: CatalogReader, named: dict[str, list[Member]]) -> None:
        """Scan the next page of catalog nodes, and deregister former members."""
        page = catalog.nodes_after(self._swept, SWEEP_PAGE_SIZE)
        former_members = [
            node.name for node in page if node.name not in named and _is_member(node.name, catalog)
        ]
        for name in former_members:
            self._propose(name, Deregister(name, keeps_unbound=True))
        for node in page:  # earlier releases registered the service on read replicas too
            is_agent = node.name in named and self._is_agent(named[node.name])
            if is_agent and catalog.service(node.name, SERVICE) is not None:
                self._propose(node.name, Deregister(node.name, service_id=SERVICE))
        # Repeat this page until its former members are gone. A proposal may fail, or be skipped because
        # another one for the same node is in flight.
        if not former_members:
            self._swept = page[-1] if len(page) == SWEEP_PAGE_SIZE else None
        self._is_sweeping = bool(former_members) or self._swept is not None

    def _is_due(self, number: int, count: int) -> bool:
        """Whether the stable member at position ``number`` is reconciled in this round."""
        positions = max(count, STABLE_ROUNDS_MIN * STABLE_PER_ROUND)
        return (number - self._rounds * STABLE_PER_ROUND) % positions < STABLE_PER_ROUND

    def members_changed(self) -> None:
        """Rescan the whole catalog from the next round on, because a membership was committed."""
        self._has_changed = True
        self._rounds = 0
        self._swept = None

    def _members(self) -> dict[str, list[Member]]:
        """Group the members by name. A name has two members while a new incarnation replaces an old one."""
        log = self._node.raft.log
        # Use the committed membership, because an uncommitted removal may still be rolled back.
        membership = log.membership_at(max(log.commit_index, Index(min(1, log.last_index))))
        named: dict[str, list[Member]] = {}
        for member in sorted(membership.members, key=lambda member: member.name):
            named.setdefault(member.name, []).append(member)
        return named

    def _status(self, name: str, catalog: CatalogReader) -> str:
        check = catalog.check(name, MEMBER_CHECK)
        contact = self._contacts[name]
        if contact.silent_s >= self._node.settings.node_failure_s:
            return CRITICAL
        if check is None or contact.heard_s >= RECOVERY_S:
            return PASSING
        return check.status

    def _register(
        self, name: str, members: list[Member], catalog: CatalogReader, status: str
    ) -> Register:
        member = self._preferred_member(members)
        host, port = self._address(member)
        before = catalog.node(name)
        node = CatalogNode(
            member.node_id,
            name,
            host,
            tuple((kind, host) for kind in ("lan", "lan_ipv4", "wan", "wan_ipv4")),
            before.meta if before is not None and before.meta else _NODE_META,
        )
        voter = member.node_id in self._node.raft.membership.voters
        service = Service(name, SERVICE, SERVICE, meta=_service_meta(voter=voter), port=port)
        check = Check(
            name,
            MEMBER_CHECK,
            "Serf Health Status",
            status,
            output=_ALIVE
            if status == PASSING and not self._is_suspected(name, catalog)
            else MEMBER_LOST,
            is_local=True,
        )
        return Register(
            name, node, None if self._is_agent(members) else service, (check,), forced=True
        )

    def _is_suspected(self, name: str, catalog: CatalogReader) -> bool:
        """Whether a member is in the first stage of a failure, and has not recovered."""
        contact = self._contacts.get(name)
        is_silent = contact is not None and contact.heard_s < RECOVERY_S
        return is_silent and catalog.check(name, UNREACHABLE_CHECK) is not None

    def _is_agent(self, members: list[Member]) -> bool:
        """Whether a name belongs to a read replica, which Consul's clients must not take for a server."""
        return all(member.node_id in self._node.raft.membership.read_replicas for member in members)

    def _preferred_member(self, members: list[Member]) -> Member:
        is_reachable = self._node.raft.is_reachable
        return next((member for member in members if is_reachable(member.node_id)), members[0])

    def _address(self, member: Member) -> tuple[str, int]:
        advertised = current_address(self._node, self._book, member)
        with suppress(ValueError):
            address = parse_address(advertised, 0)
            return address.host, address.port
        return advertised, 0

    # -- proposing ----------------------------------------------------------------------------------

    def _propose(self, name: str, command: Command) -> None:
        if name in self._pending:
            return
        self._pending.add(name)
        if isinstance(command, Register) and command.checks[0].status == CRITICAL:
            is_lost = command.checks[0].check_id == MEMBER_CHECK
            event = "member_lost" if is_lost else "member_unreachable"
            self._node.trace(event, {"member": name, "term": self._node.raft.term})
        done = self._clock.in_this_term(lambda _succeeded: self._pending.discard(name))
        self._propose_now(command, done)


_NODE_META: Final = (("consul-network-segment", ""),)


def _service_meta(*, voter: bool) -> tuple[tuple[str, str], ...]:
    return (("non_voter", "false" if voter else "true"), ("raft_version", "3"))


def _is_registered(command: Register, catalog: CatalogReader) -> bool:
    """Whether the catalog already contains everything that the command would register."""
    node, service, check = command.record, command.service, command.checks[0]
    assert node is not None
    return (
        _same(catalog.node(command.node), node)
        and (service is None or _same(catalog.service(command.node, service.service_id), service))
        and _same(catalog.check(command.node, check.check_id), check)
    )


def _same(
    found: CatalogNode | Service | Check | None, wanted: CatalogNode | Service | Check
) -> bool:
    return found is not None and found._replace(create_index=0, modify_index=0) == wanted


def _is_member(name: str, catalog: CatalogReader) -> bool:
    """Whether a catalog node was registered as a member. Nodes registered by clients lack this check."""
    check = catalog.check(name, MEMBER_CHECK)
    return check is not None and check.is_local and name != CLUSTER_NODE
