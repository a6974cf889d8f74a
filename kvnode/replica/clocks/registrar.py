"""Members in the catalog: the leader registers them as nodes, and keeps their health.

Every member is a node of the catalog with the service ``consul`` and the check ``serfHealth``. The leader
compares that with the membership several times a second and proposes what is missing, so a registration
that somebody took away comes back.

**When a member is unhealthy.** A member's check turns critical once the leader has not heard it for
``node_failure_s``, and passing again when it has heard it for a moment without a break. The time is the
leader's own, without its pauses, and starts anew with each leader. It is long on purpose: sessions made
through a node belong to it, their clients are mostly elsewhere, and a node that is restarted, or whose pod
moves, must not cost them their locks. What a dead *client* held is freed by the session's TTL.

A member that leaves is deregistered, and ends with it the sessions that kept the default check; sessions
without checks do not depend on a node, and go on.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from kvnode.net.addresses import parse_address
from kvnode.raft.types import Index, Member
from kvnode.replica.clocks.leader_clock import LeaderClock, Propose
from kvnode.replica.membership.addresses import AddressBook, shown_address
from kvnode.replica.node import Node
from kvnode.store.catalog_reads import Registry
from kvnode.store.commands.base import Command
from kvnode.store.commands.catalog import Deregister, Register
from kvnode.store.encoding.catalog import CRITICAL, MEMBER_CHECK, PASSING, Check, Service
from kvnode.store.encoding.catalog import Node as CatalogNode

SERVICE: Final = "consul"
"""What clients look for: the service that every server offers."""
RECOVERY_S: Final = 1.0
"""For so long a member must have been heard without a break before it is healthy again."""
ROUND_S: Final = 0.25
"""So often the catalog is compared with the membership."""
SETTLED_S: Final = 5.0
"""Who has been heard for so long is compared less often where there are many members."""
COMPARED: Final = 16
"""So many of them in each round."""
SWEEP_ROUNDS: Final = 240
"""Every so many rounds (a minute), and after each change of membership, the whole catalog is searched for
members that have left."""
SWEPT: Final = 500
"""So many of its nodes in each round."""
_ALIVE: Final = "Agent alive and reachable"
_LOST: Final = "Agent not live or unreachable"


class _Contact:
    """How long the leader has heard, or not heard, the members of one name."""

    __slots__ = ("heard_s", "silent_s")

    def __init__(self) -> None:
        self.heard_s = 0.0
        self.silent_s = 0.0

    def add(self, step_s: float, *, heard: bool) -> None:
        self.heard_s = self.heard_s + step_s if heard else 0.0
        self.silent_s = 0.0 if heard else self.silent_s + step_s


class Registrar:
    """Keeps the members in the catalog, while this node leads."""

    def __init__(self, node: Node, clock: LeaderClock, book: AddressBook, propose: Propose) -> None:
        """``propose`` appends to the log at once."""
        self._node = node
        self._clock = clock
        self._propose_now = propose
        self._book = book
        self._contacts: dict[str, _Contact] = {}
        self._pending: set[str] = set()
        """Names of nodes about which something is proposed and not decided yet."""
        self._round_at = 0.0
        """When the last round was, by the clock."""
        self._rounds = 0
        self._has_changed = self._is_sweeping = False
        self._swept: CatalogNode | None = None
        """Up to which node the catalog was searched; None: the search begins with the first."""

    def begin(self) -> None:
        """This node leads from now on: every member gets its time in full."""
        self.stop()
        self._round_at = self._clock.now
        self.members_changed()
        if not self._node.raft.is_transferring:
            self._introduce()

    def stop(self) -> None:
        """This node does not lead."""
        self._contacts.clear()
        self._pending.clear()

    def _introduce(self) -> None:
        """Register members that nobody has registered, before any request that is waiting: a client of
        a new cluster may make a session at once.
        """
        self._has_changed = False
        registry = self._node.store.registry()
        for name, members in self._members().items():
            if registry.node(name) is None:
                self._propose(name, self._register(name, members, registry, PASSING))

    def run(self) -> None:
        """Compare the catalog with the membership, several times a second."""
        if self._has_changed:  # a newcomer is ready in a moment, and its clients register services
            self._introduce()
        step_s = self._clock.now - self._round_at
        if step_s < ROUND_S:
            return
        self._round_at = self._clock.now
        registry, named = self._node.store.registry(), self._members()
        self._contacts = {name: self._contacts.get(name, _Contact()) for name in named}
        is_reachable = self._node.raft.is_reachable
        for number, (name, members) in enumerate(named.items()):
            contact = self._contacts[name]
            contact.add(step_s, heard=any(is_reachable(member.node_id) for member in members))
            if contact.heard_s > SETTLED_S and not self._is_turn_of(number, len(named)):
                continue
            command = self._register(name, members, registry, self._status(name, registry))
            if not _is_registered(command, registry):
                self._propose(name, command)
        if self._is_sweeping or self._rounds % SWEEP_ROUNDS == 0:
            self._sweep(registry, named)
        self._rounds += 1

    def _sweep(self, registry: Registry, named: dict[str, list[Member]]) -> None:
        """Search the next nodes of the catalog for members that have left."""
        page = registry.nodes_after(self._swept, SWEPT)
        left = [
            node.name for node in page if node.name not in named and _is_member(node.name, registry)
        ]
        for name in left:
            self._propose(name, Deregister(name, keeps_unbound=True))
        # It stays until they are gone: something else about them may be under way, or this fail.
        if not left:
            self._swept = page[-1] if len(page) == SWEPT else None
        self._is_sweeping = bool(left) or self._swept is not None

    def _is_turn_of(self, number: int, count: int) -> bool:
        """Whether a member that is well is compared with the catalog in this round."""
        return (number - self._rounds * COMPARED) % count < COMPARED

    def members_changed(self) -> None:
        """A membership was committed: look at the whole catalog, from the next round on."""
        self._has_changed = True
        self._rounds = 0
        self._swept = None

    def _members(self) -> dict[str, list[Member]]:
        """Members by name: while one is replaced by a newer incarnation there are two."""
        log = self._node.raft.log
        # A removal that is not committed may still be rolled back.
        membership = log.membership_at(max(log.commit_index, Index(min(1, log.last_index))))
        named: dict[str, list[Member]] = {}
        for member in sorted(membership.members, key=lambda member: member.name):
            named.setdefault(member.name, []).append(member)
        return named

    def _status(self, name: str, registry: Registry) -> str:
        check = registry.check(name, MEMBER_CHECK)
        contact = self._contacts[name]
        if contact.silent_s >= self._node.settings.node_failure_s:
            return CRITICAL
        if check is None or contact.heard_s >= RECOVERY_S:
            return PASSING
        return check.status

    def _register(
        self, name: str, members: list[Member], registry: Registry, status: str
    ) -> Register:
        member = self._chosen(members)
        host, port = self._address(member)
        before = registry.node(name)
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
            output=_ALIVE if status == PASSING else _LOST,
            is_local=True,
        )
        return Register(name, node, service, (check,), forced=True)

    def _chosen(self, members: list[Member]) -> Member:
        is_reachable = self._node.raft.is_reachable
        return next((member for member in members if is_reachable(member.node_id)), members[0])

    def _address(self, member: Member) -> tuple[str, int]:
        shown = shown_address(self._node, self._book, member)
        with suppress(ValueError):
            address = parse_address(shown, 0)
            return address.host, address.port
        return shown, 0

    # -- proposing ----------------------------------------------------------------------------------

    def _propose(self, name: str, command: Command) -> None:
        if name in self._pending:
            return
        self._pending.add(name)
        if isinstance(command, Register) and command.checks[0].status == CRITICAL:
            self._node.trace("member_lost", {"member": name, "term": self._node.raft.term})
        done = self._clock.in_this_term(lambda _carried_out: self._pending.discard(name))
        self._propose_now(command, done)


_NODE_META: Final = (("consul-network-segment", ""),)


def _service_meta(*, voter: bool) -> tuple[tuple[str, str], ...]:
    return (("non_voter", "false" if voter else "true"), ("raft_version", "3"))


def _is_registered(command: Register, registry: Registry) -> bool:
    """Whether the registry says already what the command would."""
    node, service, check = command.record, command.service, command.checks[0]
    assert node is not None
    assert service is not None
    return (
        _same(registry.node(command.node), node)
        and _same(registry.service(command.node, service.service_id), service)
        and _same(registry.check(command.node, check.check_id), check)
    )


def _same(
    found: CatalogNode | Service | Check | None, wanted: CatalogNode | Service | Check
) -> bool:
    return found is not None and found._replace(create_index=0, modify_index=0) == wanted


def _is_member(name: str, registry: Registry) -> bool:
    """Whether a node was registered as a member; whoever registers one itself has no such check."""
    check = registry.check(name, MEMBER_CHECK)
    return check is not None and check.is_local
