"""The interface of a replica for the layers above it: callback-based requests, and status values.

No task is created per request. A request's callback is called exactly once, in the event-loop iteration
that determines the result, and never from within the call that submitted the request.
"""

from collections.abc import Callable
from datetime import datetime
from enum import Enum
from typing import Any, Final, NamedTuple, Protocol

from kvnode.common.conditions import Conditions
from kvnode.common.net.documents.nodes import NodeStatus
from kvnode.server.core.catalog.check_changes import CheckChanges
from kvnode.server.core.catalog.removals import RecentRemovals
from kvnode.server.core.raft.types import Index, NodeId, Role, Term
from kvnode.server.core.store.admin_log import NOBODY, Author
from kvnode.server.core.store.cluster_time import ClusterTime
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.cluster import AutopilotConfiguration
from kvnode.server.core.store.encoding.records import Session
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.store import Store
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.application_log import ApplicationLog
from kvnode.server.replication.replica.change_signal import ChangeSignal
from kvnode.server.replication.replica.isolation import Isolation
from kvnode.server.replication.replica.locks.turns import LockTurns
from kvnode.server.replication.replica.long_reads import LongReads
from kvnode.server.replication.replica.member_query import MemberQuery
from kvnode.server.replication.replica.member_reports import (
    DenialsQuery,
    NodeDenials,
    NodeUsage,
    UsageQuery,
)
from kvnode.server.replication.replica.probing import Probing
from kvnode.server.replication.replica.watches import Watches


class Consistency(Enum):
    """How fresh a read must be (Consul's consistency modes)."""

    DEFAULT = "default"
    """Linearizable. A leader with a lease serves it without contacting other nodes (``read_mode``)."""
    CONSISTENT = "consistent"
    """Linearizable, and always confirmed by a quorum."""
    STALE = "stale"
    """Served from this node's local state, however old it is. Until the node's first catch-up, the read is
    linearizable instead, or fails immediately if no leader is known.
    """
    LOCAL = "local"
    """Like ``STALE``, but also before the first catch-up. It is for describing the node, not its data."""

    __hash__ = (
        object.__hash__
    )  # each blocking query hashes it eight times, and Enum does so in Python


class ReadView(NamedTuple):
    """Permits an immediate read of ``replica.store``, and describes how stale it may be (RC-35)."""

    known_leader: bool
    last_contact_ms: int
    """Milliseconds since the last contact with a leader, or since startup if there has been none. 0 on
    the leader and for linearizable reads.
    """


LINEARIZABLE: Final = ReadView(known_leader=True, last_contact_ms=0)


class MemberStatus(NamedTuple):
    """The status of one member, as known to this node."""

    node_id: NodeId
    name: str
    address: str
    """Peer address, ``host:port``."""
    http_address: str
    """Empty if unknown."""
    voter: bool
    leader: bool
    connected: bool
    """Always true for this node itself."""
    match_index: Index
    """The last index replicated to the member. Known only on the leader; 0 elsewhere."""
    read_replica: bool = False
    """Whether the member is a read replica, which never becomes a voter."""
    version: str = ""
    """The kvnode version from the member's handshake. Empty if there has been none."""
    level: int = 0
    """The highest feature level that the member supports (``kvnode.server.core.feature_levels``)."""
    stuck_s: float = 0.0
    """How long the member has lagged without catching up; 0 if it keeps up. Known only on the leader."""
    acl_mode: str = ""
    """See ``Hello.acl_mode``. Empty if the member has not reported it."""


class Status(NamedTuple):
    """The status of one node, for operators, probes and metrics."""

    node_id: NodeId
    name: str
    cluster_id: str
    """Empty until the node belongs to a cluster."""
    role: Role
    term: Term
    leader_id: NodeId | None
    leader_name: str
    leader_address: str
    """Empty when no leader is known."""
    commit_index: Index
    applied_index: Index
    """May trail ``commit_index`` by up to a tick on a follower whose store is not being read."""
    last_index: Index
    last_term: Term
    first_index: Index
    snapshot_index: Index
    """The log base: entries up to this index have been compacted into the store."""
    snapshot_term: Term
    last_contact_ms: int
    leader_lost_ms: int
    """Milliseconds since a leader was last known; 0 while one is."""
    catch_up_index: Index
    """The commit index of the first leader contacted since startup, or 0 before that contact. The node
    has caught up once ``applied_index`` reaches it.
    """
    voters: int
    members: tuple[MemberStatus, ...]
    state: str
    """One of ``starting``, ``bootstrapping``, ``joining``, ``running``, ``suspended``, ``stopping``,
    ``removed`` and ``failed``.
    """
    reason: str
    """A sentence for the operator on why the node is not ``running``, or on a problem of a running
    node. Otherwise empty.
    """
    behind: str = ""
    """If this node lags without catching up, a description of how far and for how long. Otherwise empty."""
    address: str = ""
    """This node's advertised peer address."""
    commit_stalled_s: float = 0.0
    """How long this leader has failed to commit any of its pending entries; 0 while it makes progress."""


class UpgradeStatus(NamedTuple):
    """The progress of a rolling upgrade; see ``membership.operation.upgrade``."""

    level: int
    """The feature level in effect."""
    next_level: int
    """The highest level that any member supports, which is the target of the upgrade."""
    waiting_for: str
    """A description of what blocks the upgrade. Empty if there is no higher level."""
    remaining_s: int
    """Seconds until the leader raises the level automatically, or -1 if no automatic raise is scheduled."""


class ServerHealth(NamedTuple):
    """The leader's assessment of one member; see ``membership.operation.autopilot``."""

    node_id: NodeId
    name: str
    address: str
    alive: bool
    """Whether the member has responded within an election timeout."""
    leader: bool
    voter: bool
    last_contact_ms: int
    last_term: Term
    last_index: Index
    """The last index at which the member's log is known to match the leader's."""
    healthy: bool
    stable_ms: int
    """Milliseconds since ``healthy`` last changed, as observed by this leader."""


class ClusterHealth(NamedTuple):
    """The leader's assessment of all members."""

    healthy: bool
    failure_tolerance: int
    """The number of healthy voters that can fail without losing the quorum."""
    servers: tuple[ServerHealth, ...]


class NodeValue(NamedTuple):
    """The value of a key in one node's local copy of the data."""

    address: str
    """The ``host:port`` of the peer port that was queried."""
    value: bytes | None = None
    """None if the key does not exist."""
    error: str = ""
    """Why the value is unknown. Empty on success."""


class TimeOfDay(Protocol):
    """The time of day, checked against the other members' clocks; see ``wall_clock``."""

    def time(self) -> float:
        """Return the Unix time."""
        ...

    def now(self) -> datetime:
        """Return the time in UTC."""
        ...

    def judge(self, has_expired: Callable[[datetime], bool]) -> bool:
        """Return the result of a test at the present time, or raise ``NotNow`` if a clock has just jumped."""
        ...

    def read(self, done: Callable[[int, int], None]) -> None:
        """Call ``done`` with the range in which a quorum's clocks put the Unix time, in microseconds."""
        ...


class ReplicaFacade(Protocol):
    """The operations that ``http`` and ``agent`` use. ``Replica`` implements them."""

    store: Store
    watches: Watches
    """Watches on keys. Register in the same call that reads the store, so that no change is missed."""
    session_watches: Watches
    """Watches on sessions, by session ID."""
    catalog_watches: Watches
    """Watches on the catalog, by index name (``store.commands.catalog_rows.advance_index``)."""
    query_watches: Watches
    """Like ``catalog_watches``, but the end of any session also wakes them."""
    event_watches: Watches
    """Watches on user events. Watch the empty prefix."""
    long_reads: LongReads
    """Tracks the views that stay open for as long as a client takes to receive them."""
    change_signal: ChangeSignal
    """Wakes background tasks after any change; see ``futures.ChangePoller``."""
    isolation: Isolation
    """Reports when the watches stop firing because new entries no longer reach this node."""
    removals: RecentRemovals
    """The IDs that were recently deregistered from this node."""
    check_changes: CheckChanges
    """The latest changes of health checks that this node has applied."""
    application_log: ApplicationLog
    """Logs automatic deregistrations at a limited rate."""
    conditions: Conditions
    """The states of this node that its operator should see."""
    lock_turns: LockTurns
    """Orders the requests that wait for a lock."""
    member_usage: MemberQuery[UsageQuery, NodeUsage]
    """Collects the clients of all members."""
    member_denials: MemberQuery[DenialsQuery, NodeDenials]
    """Collects the clients that lack a permission on any member."""
    member_settings: MemberQuery[None, str]
    """Collects the settings of all members."""
    probing: Probing
    """Connects the health checks that this node runs with its peers."""
    cluster_time: Callable[[], ClusterTime]
    """Returns the count of time by which data is deleted."""

    @property
    def wall_clock(self) -> TimeOfDay:
        """The clock by which tokens expire."""
        ...

    @property
    def is_new(self) -> bool:
        """Whether the node has never caught up, so that its store must not be shown to clients."""
        ...

    @property
    def should_shed_clients(self) -> bool:
        """Whether another node could serve clients better. An ordinary election does not count."""
        ...

    def is_applying(self) -> bool:
        """Return whether committed entries, or a restore, remain to be applied in later iterations."""
        ...

    def write(self, command: Command, done: Done[Result]) -> None:
        """Replicate one command of a client. Can be called on any node.

        A follower forwards the command to the leader. If no leader is known, the request waits for
        ``leader_wait_s`` (7 s, as in Consul) and then fails with ``NoLeader``. An ``UpdateCheck`` that
        changes nothing may succeed without a log entry (``clocks.heartbeats``).

        After ``BadRequest``, ``NoLeader``, ``Overloaded`` or ``DiskNearlyFull``, nothing was written.
        After ``LeadershipLost``, ``Timeout`` or ``PeerUnreachable``, check ``took_effect``.
        """
        ...

    def write_internal(self, command: Command, done: Done[Result]) -> None:
        """Like ``write``, for a command that no client has sent. It does not count as use (RC-76)."""
        ...

    def read(self, consistency: Consistency, done: Done[ReadView]) -> None:
        """Call ``done`` when the store satisfies ``consistency``. Read it synchronously in ``done``."""
        ...

    def read_now(self, consistency: Consistency) -> ReadView | None:
        """Return a view if the store can be read without waiting (stale or leased reads), else None."""
        ...

    def is_in_sync(self) -> bool:
        """Whether this node serves, is in contact with a leader, and has applied all known commits.

        This permits no read, because the leader may have committed more. Watches will report that.
        """
        ...

    def renew_session(self, session_id: str, done: Done[Session]) -> None:
        """Restart a session's TTL. Can be called on any node, and writes no log entry.

        Completes after a quorum has confirmed the leader (RC-61). The result is None if the session
        does not exist or is about to expire. ``session_id`` must have 36 characters.

        Errors: ``NoLeader``, ``Timeout``, ``Overloaded``, ``BadRequest``. Retrying is always safe.
        """
        ...

    @property
    def reserve_bytes(self) -> int:
        """The disk space that must stay free on this node's volume (RC-70)."""
        ...

    def await_restore_prepared(self, wait_s: float, done: Done[None]) -> None:
        """Wait up to ``wait_s`` until every reachable member has prepared the staged pieces of a restore.

        Errors: ``DiskNearlyFull`` if a member has no space for the restored state.
        """
        ...

    def leader_address(self) -> str:
        """Return ``status().leader_address`` without computing the other fields."""
        ...

    def status(self) -> Status:
        """Return this node's current status. Cheap, and never blocks."""
        ...

    def query_nodes(self, addresses: tuple[str, ...], done: Done[list[NodeStatus]]) -> None:
        """Query the status of the given addresses and of all known members. Takes at most 2 s."""
        ...

    def query_values(
        self, key: bytes, addresses: tuple[str, ...], done: Done[list[NodeValue]]
    ) -> None:
        """Query the local value of a key on each node that ``query_nodes`` finds. Takes at most 3 s."""
        ...

    def remove_member(
        self, node_id: NodeId, done: Done[Any], *, readmit_s: float = 0, author: Author = NOBODY
    ) -> None:
        """Remove a member through the leader. Fails like ``write``, or with ``MembershipRefused``.

        ``readmit_s`` (at most an hour) bars nodes with the same name from joining for that long. Use it
        for pods that are about to be stopped permanently.
        """
        ...

    def transfer_leadership(self, target: NodeId | None, done: Done[Any]) -> None:
        """Transfer leadership to ``target``, or to the most up-to-date voter if it is None."""
        ...

    def autopilot_configuration(self) -> AutopilotConfiguration:
        """Return the autopilot configuration from this node's store."""
        ...

    def health(self, done: Done[ClusterHealth]) -> None:
        """Fetch the leader's assessment of the members' health. Errors: ``NoLeader``."""
        ...

    def request_upgrade_status(self, done: Done[UpgradeStatus]) -> None:
        """Fetch the upgrade status from the leader, or report the local view if there is no leader."""
        ...

    def finalize_upgrade(self, done: Done[int]) -> None:
        """Raise the feature level now to the highest that all members support, and return it.

        Afterwards no member can be downgraded. Fails like ``write``, or with ``LevelTooLow`` while a
        member is too old.
        """
        ...

    def force_leave(self, name: str, done: Done[bool], *, author: Author = NOBODY) -> None:
        """Remove the unreachable members with this name or ID. The result is False if no member has it.

        Errors: ``NoLeader``, ``MembershipRefused``.
        """
        ...

    def join(self, address: str, done: Done[str]) -> None:
        """Contact the node at ``address`` to join its cluster or to invite it, and return its name.

        Errors: ``BadRequest``, ``PeerUnreachable`` (also for a node of another cluster), ``Timeout``.
        """
        ...
