"""Raft messages, one named tuple per type.

Every message starts with ``sender``, ``to`` and ``term``. Except in ``PreVote`` and in a granted
``PreVoteReply``, ``term`` is the sender's current term, which was durable before the message was sent
(RC-2). Fields are encoded in the order in which they are declared.
"""

from typing import NamedTuple

from kvnode.server.core.raft.types import Entry, Index, LogId, NodeId, SnapshotMeta, Term


class PreVote(NamedTuple):
    """Asks whether the receiver would vote for the sender. Changes no state (thesis §9.6)."""

    sender: NodeId
    to: NodeId
    term: Term
    """The term in which the sender would campaign: its current term + 1."""
    last: LogId
    """Last entry of the sender's log (Raft §5.4.1)."""


class PreVoteReply(NamedTuple):
    """Response to ``PreVote``."""

    sender: NodeId
    to: NodeId
    term: Term
    """The request's term if granted, otherwise the responder's current term."""
    granted: bool


class Vote(NamedTuple):
    """Requests a vote in ``term``. The paper calls it RequestVote (Raft §5.2)."""

    sender: NodeId
    to: NodeId
    term: Term
    last: LogId
    transfer: bool
    """Set in a leadership transfer, so that nodes with an active leader still vote (RC-19)."""


class VoteReply(NamedTuple):
    """Response to ``Vote``, sent only after the vote is durable (RC-2)."""

    sender: NodeId
    to: NodeId
    term: Term
    granted: bool


class AppendEntries(NamedTuple):
    """Replicates the entries that follow ``prev`` (Raft §5.3). Without entries it is a probe."""

    sender: NodeId
    to: NodeId
    term: Term
    prev: LogId
    entries: tuple[Entry, ...]
    commit_index: Index


class AppendEntriesReply(NamedTuple):
    """Reports how far the sender's durable log is known to match the leader's (RC-3)."""

    sender: NodeId
    to: NodeId
    term: Term
    prev_index: Index
    """``prev.index`` of the request, which lets the leader recognize stale rejections."""
    rejected: bool
    match_index: Index
    """On success, the last index that matches and is durable. On rejection, a hint for the next probe:
    no later entry can match (RC-26).
    """
    hint_term: Term
    """On rejection, the responder's term at ``match_index``; otherwise 0."""


class Heartbeat(NamedTuple):
    """Asserts leadership (Raft §5.2). Carries no entries and is never queued behind any (RC-69)."""

    sender: NodeId
    to: NodeId
    term: Term
    commit_index: Index
    """At most the receiver's ``match_index`` (RC-25)."""
    read_round: int
    """Number of the newest ReadIndex round, or 0 before the first. Increases within a term (RC-31)."""


class HeartbeatReply(NamedTuple):
    """Confirms the receiver's leadership for every round up to ``read_round``."""

    sender: NodeId
    to: NodeId
    term: Term
    read_round: int


class InstallSnapshot(NamedTuple):
    """Tells a follower to replace its state with a snapshot (thesis §5.1).

    When the leader's core emits this message, the driver streams its newest state instead of sending
    it. The receiving driver passes the message to its core once the whole stream is durable.
    """

    sender: NodeId
    to: NodeId
    term: Term
    meta: SnapshotMeta


class TimeoutNow(NamedTuple):
    """Tells the target of a leadership transfer to campaign immediately (thesis §3.10)."""

    sender: NodeId
    to: NodeId
    term: Term


class Lease(NamedTuple):
    """Asks a voter to promise not to vote or campaign for a while (thesis §6.4.1, RC-34)."""

    sender: NodeId
    to: NodeId
    term: Term
    asked_us: int
    """Send time on the leader's clock. Opaque to the receiver."""
    promise_ms: int
    """Duration of the promise, counted from the arrival of the message."""


class LeaseReply(NamedTuple):
    """Grants the promise requested by ``Lease``."""

    sender: NodeId
    to: NodeId
    term: Term
    asked_us: int
    """Copied from the request."""


Message = (
    PreVote
    | PreVoteReply
    | Vote
    | VoteReply
    | AppendEntries
    | AppendEntriesReply
    | Heartbeat
    | HeartbeatReply
    | InstallSnapshot
    | TimeoutNow
    | Lease
    | LeaseReply
)
