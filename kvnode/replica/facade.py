"""What the rooms above see of a replica: requests with completions, and status as plain values.

Every completion is a plain call-back in the loop turn that decided it; nobody makes a task per
request down here. A completion is called exactly once, never from inside the call that asked.
"""

from __future__ import annotations

from enum import Enum
from typing import Any, Final, NamedTuple, Protocol

from kvnode.ports import Done
from kvnode.raft.types import Index, NodeId, Role, Term
from kvnode.replica.isolation import Isolation
from kvnode.replica.watches import Watches
from kvnode.store.commands.base import Command
from kvnode.store.commands.cluster import AutopilotConfiguration
from kvnode.store.encoding.records import Session
from kvnode.store.results import Result
from kvnode.store.store import Store


class Consistency(Enum):
    """How fresh a read must be (Consul's consistency modes)."""

    DEFAULT = "default"
    """Linearizable. The leader need not ask the others while it has a lease (``read_mode``)."""
    CONSISTENT = "consistent"
    """Linearizable, by the word of a majority."""
    STALE = "stale"
    """This node's own state, whatever it is."""


class ReadView(NamedTuple):
    """Permission to read ``replica.store`` at this very moment, and how fresh that is (RC-35)."""

    known_leader: bool
    last_contact_ms: int
    """Milliseconds since a leader was last heard; 0 on the leader and for linearizable reads. A
    node that never heard one counts from its start."""


LINEARIZABLE: Final = ReadView(known_leader=True, last_contact_ms=0)


class MemberStatus(NamedTuple):
    """One member as this node sees it."""

    node_id: NodeId
    name: str
    address: str
    """Peer address, ``host:port``."""
    http_address: str
    """Empty when not known."""
    voter: bool
    leader: bool
    connected: bool
    """True for the node itself."""
    match_index: Index
    """How far it follows; known on the leader only, else 0."""
    read_replica: bool = False
    """Never becomes a voter."""
    version: str = ""
    """Of kvnode, as it introduced itself; empty: not heard of yet."""
    level: int = 0
    """The highest feature level that it understands (``kvnode.feature_levels``)."""
    stuck_s: float = 0.0
    """For how long it has been behind without getting nearer; 0: it keeps up. Known on the leader only."""
    acl_mode: str = ""
    """See ``Hello.acl_mode``. Empty if the member has not reported it."""


class Status(NamedTuple):
    """One replica's state, for people, probes and metrics."""

    node_id: NodeId
    name: str
    cluster_id: str
    """Empty before the node belongs to a cluster."""
    role: Role
    term: Term
    leader_id: NodeId | None
    leader_name: str
    leader_address: str
    """Empty when no leader is known."""
    commit_index: Index
    applied_index: Index
    """On a follower up to a tick behind what it knows as committed: nobody reads the store meanwhile."""
    last_index: Index
    last_term: Term
    first_index: Index
    snapshot_index: Index
    """Log base: everything up to here is only in the store."""
    snapshot_term: Term
    last_contact_ms: int
    leader_lost_ms: int
    """For how long no leader has been known; 0 while one is."""
    catch_up_index: Index
    """The commit index that the first leader heard since the start had; 0 before. The node has
    caught up when ``applied_index`` reached it."""
    voters: int
    members: tuple[MemberStatus, ...]
    state: str
    """``starting``, ``bootstrapping``, ``joining``, ``running``, ``stopping``, ``removed``,
    ``failed``."""
    reason: str
    """Why the state is not ``running``, or what is wrong although it is: one sentence for an operator;
    else empty."""
    behind: str = ""
    """That this node is behind the leader and gets no nearer: how far, and for how long. Else empty."""


class UpgradeStatus(NamedTuple):
    """How far the members are on their way to a newer version; see ``upgrade``."""

    level: int
    """Of the cluster: what it uses."""
    next_level: int
    """The highest level that any member understands: what it will use."""
    waiting_for: str
    """What keeps it from that, for an operator; empty: there is no higher level."""
    remaining_s: int
    """Until the leader raises the level by itself; -1: something else is missing."""


class ServerHealth(NamedTuple):
    """What the leader thinks of one member; see ``autopilot``."""

    node_id: NodeId
    name: str
    address: str
    alive: bool
    """Heard within an election time-out."""
    leader: bool
    voter: bool
    last_contact_ms: int
    last_term: Term
    last_index: Index
    """How far its log is known to agree with the leader's."""
    healthy: bool
    stable_ms: int
    """For how long ``healthy`` has been what it is, as far as this leader saw."""


class ClusterHealth(NamedTuple):
    """What the leader thinks of all members."""

    healthy: bool
    failure_tolerance: int
    """How many healthy voters may fail before there is no majority."""
    servers: tuple[ServerHealth, ...]


class PodStatus(NamedTuple):
    """One line of ``GET /pods``."""

    address: str
    """Where it was asked, ``host:port`` of the peer port."""
    reachable: bool
    error: str
    name: str
    node_id: str
    cluster_id: str
    role: str
    term: int
    applied_index: int
    lag: int
    """Entries behind the most advanced pod asked."""
    keys: int
    digest_index: int
    """The newest index for which every reachable pod knows its digest; 0: there is none."""
    digest: str
    """32 hex digits: digest of the data at ``digest_index``; equal on equal data. Empty: none."""
    version: str = ""
    """Of kvnode."""
    level: int = 0
    """The highest feature level that it understands (``kvnode.feature_levels``)."""


class PodValue(NamedTuple):
    """What one pod holds under a key, in its own copy of the data."""

    address: str
    """As in ``PodStatus``."""
    value: bytes | None = None
    """None: there is no such key."""
    error: str = ""
    """Why it is not known; empty: it is."""


class ReplicaFacade(Protocol):
    """What ``kvnode.http`` and ``kvnode.agent`` need; ``replica.replica.Replica`` is one."""

    store: Store
    watches: Watches
    """Who waits for which change. Register inside a read's ``done`` and no change is missed."""
    session_watches: Watches
    """The same for sessions, by their ids."""
    registry_watches: Watches
    """The same for the registry, by the names of its indexes (``store.commands.catalog.touch``)."""
    event_watches: Watches
    """The same for events; watch the empty prefix."""
    isolation: Isolation
    """Reports when the watches stop firing because new entries no longer reach this node."""

    def write(self, command: Command, done: Done[Result]) -> None:
        """Replicate one command, from any node.

        A node that does not lead forwards once; while no leader is known it holds the request for
        ``leader_wait_s`` (7 s, as Consul does), then fails with ``NoLeader``.

        Errors: ``NoLeader``, ``Overloaded``, ``DiskNearlyFull`` (took_effect "no"),
        ``LeadershipLost``, ``Timeout``, ``PeerUnreachable`` (look at ``took_effect``), ``BadRequest``.
        """
        ...

    def read(self, consistency: Consistency, done: Done[ReadView]) -> None:
        """Wait until this node's store may be read; read it inside ``done``, synchronously."""
        ...

    def read_now(self, consistency: Consistency) -> ReadView | None:
        """Return the permission that ``read`` gives, if it would wait for nothing: stale, or by a lease."""
        ...

    def renew_session(self, session_id: str, done: Done[Session]) -> None:
        """Restart a session's clock, from any node: no log entry.

        Answered once the leader was confirmed after the call (RC-61). ``done(None, None)``: there is
        no such session, or it is about to end. An id has 36 characters.

        Errors: ``NoLeader``, ``Overloaded``, ``BadRequest``. Trying again is always safe.
        """
        ...

    def await_restore_prepared(self, wait_s: float, done: Done[None]) -> None:
        """Wait up to ``wait_s`` until every reachable voter has prepared the staged pieces of a restore.

        Errors: ``DiskNearlyFull`` if a voter has no space for the restored state.
        """
        ...

    def status(self) -> Status:
        """A snapshot of this node's state. Cheap, never blocks."""
        ...

    def pods(self, addresses: tuple[str, ...], done: Done[list[PodStatus]]) -> None:
        """Ask every address (and every known member) for its state; takes at most 2 s."""
        ...

    def pod_values(
        self, key: bytes, addresses: tuple[str, ...], done: Done[list[PodValue]]
    ) -> None:
        """Ask the same pods for what they hold under a key; takes at most 3 s."""
        ...

    def remove_member(self, node_id: NodeId, done: Done[Any], *, readmit_s: float = 0) -> None:
        """Remove a member, through the leader. Errors also: ``MembershipRefused``.

        With ``readmit_s`` (at most an hour) no node of its name is let in again for so long: for pods that
        are about to be stopped for good.
        """
        ...

    def transfer_leadership(self, target: NodeId | None, done: Done[Any]) -> None:
        """Hand leadership to ``target``, or to the most advanced voter."""
        ...

    def autopilot_configuration(self) -> AutopilotConfiguration:
        """How the leader looks after the members, as this node's store has it."""
        ...

    def health(self, done: Done[ClusterHealth]) -> None:
        """Ask the leader what it thinks of the members. Errors: ``NoLeader``."""
        ...

    def ask_upgrade(self, done: Done[UpgradeStatus]) -> None:
        """Ask the leader what an upgrade waits for; without one this node says what it sees."""
        ...

    def finalize_upgrade(self, done: Done[int]) -> None:
        """Let the cluster use now what all members understand; answers with its feature level.

        After that no member can go back to an older version. Errors: as ``write``; ``LevelTooLow`` while a
        member is too old.
        """
        ...

    def force_leave(self, name: str, done: Done[bool]) -> None:
        """Remove the members of this name or id that nothing is heard of; False: there is no such member.

        Errors: ``NoLeader``, ``MembershipRefused``.
        """
        ...

    def join(self, address: str, done: Done[str]) -> None:
        """Look for a cluster at this address as well, or for a newcomer; answers with the name found there.

        Errors: ``BadRequest``, ``PeerUnreachable`` (also for a node of another cluster), ``Timeout``.
        """
        ...
