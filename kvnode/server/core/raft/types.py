"""Value types of the Raft core: node ids, log positions, entries and memberships.

All of them are immutable and comparable. ``Entry`` and ``LogId`` are named tuples rather than
dataclasses, because one is created per record on the hot path and they are encoded as plain arrays on
the wire and on disk.
"""

import json
from enum import Enum, IntEnum
from typing import NamedTuple, NewType

NodeId = NewType("NodeId", str)
"""A node's identity. It is generated once per data directory (an *incarnation*) and never reused."""

Term = NewType("Term", int)
"""A Raft term, starting at 0 (Raft §5.1)."""

Index = NewType("Index", int)
"""Position in the log; the first entry is 1, and 0 means "before the log" (Raft §5.3)."""


class LogId(NamedTuple):
    """The index and term of a log entry, printed as ``42@7``."""

    index: Index  # type: ignore[assignment]  # a field, not tuple.index
    term: Term

    def __str__(self) -> str:
        return f"{self.index}@{self.term}"


ZERO = LogId(Index(0), Term(0))
"""The position before the first entry."""


class Role(Enum):
    """A node's role in its current term (Raft §5.1, thesis §9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class EntryKind(IntEnum):
    """The type of an entry's data. The numbers are written to disk, so never reuse one."""

    NOOP = 0
    """An empty entry, appended by each new leader (RC-22) or to pad the log up to a chosen index."""
    COMMAND = 1
    """A command for the store, opaque to the core."""
    MEMBERSHIP = 2
    """``Membership.encode()``; takes effect when appended (thesis §4.1)."""


class Entry(NamedTuple):
    """One record of the log."""

    index: Index  # type: ignore[assignment]  # a field, not tuple.index
    term: Term
    kind: EntryKind
    data: bytes

    @property
    def id(self) -> LogId:
        """The entry's index and term."""
        return LogId(self.index, self.term)


class HardState(NamedTuple):
    """The state that must be durable before a message that depends on it is sent (Raft fig. 2, RC-1,
    RC-2).

    The commit index is not included (RC-6). After a restart it starts at the store's applied index and
    is then learned from the leader.
    """

    term: Term
    vote: NodeId | None


class Member(NamedTuple):
    """The id, name and address of a cluster member."""

    node_id: NodeId
    name: str
    """The stable name, such as the pod name. A name can rejoin with a new node id."""
    address: str
    """``host:port`` of the peer port when the node joined. It is a hint for dialing, not an identity."""


class Membership(NamedTuple):
    """The members of the cluster. The thesis calls this the configuration (§4.1).

    Attributes:
        voters: Members that count towards a quorum.
        learners: Members that receive the log but do not vote. Disjoint from ``voters``.
        members: One record per voter and learner, ordered by node id.
        removed: Removed node ids, which may never rejoin (RC-47). Oldest first, at most
            ``REMOVED_MAX``.
        read_replicas: The learners that are never promoted.
        kept_out: Names that may not rejoin for a number of seconds. Each node counts from when it
            learns of the ban, and the leader removes a ban once it has expired.
    """

    voters: frozenset[NodeId] = frozenset()
    learners: frozenset[NodeId] = frozenset()
    members: tuple[Member, ...] = ()
    removed: tuple[NodeId, ...] = ()
    read_replicas: frozenset[NodeId] = frozenset()
    kept_out: tuple[tuple[str, int], ...] = ()

    def member(self, node_id: NodeId) -> Member | None:
        """Return the record of a node, or None."""
        for member in self.members:
            if member.node_id == node_id:
                return member
        return None

    def by_name(self, name: str) -> Member | None:
        """Return the member with this name. While a node is being replaced, the voter is preferred."""
        found = [m for m in self.members if m.name == name]
        found.sort(key=lambda m: (m.node_id not in self.voters, m.node_id))
        return found[0] if found else None

    def nodes(self) -> list[NodeId]:
        """Return the ids of all voters and learners, sorted."""
        return sorted(self.voters | self.learners)

    def with_learner(self, member: Member, *, read_replica: bool = False) -> Membership:
        """Return a copy with ``member`` added as a learner, and optionally marked as a read replica."""
        members = tuple(sorted((*(m for m in self.members if m.node_id != member.node_id), member)))
        read_replicas = self.read_replicas | ({member.node_id} if read_replica else frozenset())
        return self._replace(
            learners=self.learners | {member.node_id}, members=members, read_replicas=read_replicas
        )

    def with_voter(self, node_id: NodeId) -> Membership:
        """Return a copy with a learner promoted to voter."""
        return self._replace(
            voters=self.voters | {node_id},
            learners=self.learners - {node_id},
            read_replicas=self.read_replicas - {node_id},
        )

    def without(self, node_id: NodeId) -> Membership:
        """Return a copy with a node removed and its id added to ``removed``."""
        return Membership(
            voters=self.voters - {node_id},
            learners=self.learners - {node_id},
            members=tuple(m for m in self.members if m.node_id != node_id),
            removed=(*(r for r in self.removed if r != node_id), node_id)[-REMOVED_MAX:],
            read_replicas=self.read_replicas - {node_id},
            kept_out=self.kept_out,
        )

    def with_ban(self, name: str, seconds: int) -> Membership:
        """Return a copy in which ``name`` may not rejoin for ``seconds``. 0 lifts the ban."""
        others = tuple(ban for ban in self.kept_out if ban[0] != name)
        new_ban = ((name, seconds),) if seconds else ()
        return self._replace(kept_out=tuple(sorted((*others, *new_ban)))[:KEPT_OUT_MAX])

    def encode(self) -> bytes:
        """Return the canonical JSON encoding, so that equal memberships yield equal bytes."""
        value: dict[str, object] = {
            "voters": sorted(self.voters),
            "learners": sorted(self.learners),
            "members": [list(m) for m in self.members],
            "removed": list(self.removed),
        }
        if self.read_replicas:  # omitted when empty, as in older versions
            value["read_replicas"] = sorted(self.read_replicas)
        if self.kept_out:
            value["kept_out"] = [list(ban) for ban in self.kept_out]
        return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()

    @staticmethod
    def decode(data: bytes) -> Membership:
        """Decode the output of ``encode``.

        Raises:
            ValueError: The data is malformed or nested too deeply.
        """
        try:
            value = json.loads(data)
            return Membership(
                voters=frozenset(NodeId(str(v)) for v in value["voters"]),
                learners=frozenset(NodeId(str(v)) for v in value["learners"]),
                members=tuple(
                    Member(NodeId(str(i)), str(n), str(a)) for i, n, a in value["members"]
                ),
                removed=tuple(NodeId(str(v)) for v in value["removed"]),
                read_replicas=frozenset(NodeId(str(v)) for v in value.get("read_replicas", ())),
                kept_out=tuple((str(n), int(s)) for n, s in value.get("kept_out", ())),
            )
        except (KeyError, TypeError, RecursionError) as error:
            raise ValueError(f"not a membership: {error}") from error


KEPT_OUT_MAX = 100
"""Maximum length of ``Membership.kept_out``."""

REMOVED_MAX = 1000
"""Maximum length of ``Membership.removed``."""


class SnapshotMeta(NamedTuple):
    """A snapshot's last included entry and the membership in effect there (RC-36)."""

    last: LogId
    membership: Membership
