"""Single-voter membership changes and their safety checks (thesis §4.1, §4.2; RC-42 to RC-46).

A change is one log entry that holds the complete new membership. It takes effect for elections and
commits as soon as it is appended, and is rolled back with the log. Joint consensus is not needed,
because the majorities of two memberships that differ by one voter always overlap.
"""

from kvnode.errors import MembershipRefused, NotLeader
from kvnode.server.core.raft import election
from kvnode.server.core.raft.core import Core
from kvnode.server.core.raft.quorum import has_majority
from kvnode.server.core.raft.types import EntryKind, LogId, Membership, Role
from kvnode.server.core.wire_limits import MEMBERSHIP_BYTES_MAX


def propose(core: Core, new: Membership) -> LogId:
    """Append a new membership and return the position of its entry.

    Raises:
        NotLeader: This node is not the leader, or is transferring leadership.
        MembershipRefused: A safety check failed; the message names it. Nothing was appended.
    """
    if core.role is not Role.LEADER or core.transfer_to is not None:
        raise NotLeader(core.leader_id if core.role is not Role.LEADER else None)
    _check_change(core, new)
    data = new.encode()
    if len(data) > MEMBERSHIP_BYTES_MAX:
        raise MembershipRefused("the membership would exceed the size limit of a log entry")
    position = core.append([(EntryKind.MEMBERSHIP, data)])
    core.track_members(position.index)
    core.trace(
        "membership_changed",
        {
            "term": core.term,
            "index": position.index,
            "voters": sorted(new.voters),
            "learners": sorted(new.learners),
        },
    )
    return position


def _check_change(core: Core, new: Membership) -> None:
    old = core.membership
    if core.log.commit_index < core.term_start:
        # Otherwise two leaders could commit conflicting changes (Ongaro, raft-dev 2015; RC-43).
        raise MembershipRefused("the leader has not committed an entry in its term yet")
    if core.log.membership_index > core.log.commit_index:
        raise MembershipRefused("another membership change is not committed yet")
    if len(old.voters ^ new.voters) > 1:
        raise MembershipRefused("only one voter can change at a time")
    if not new.voters:
        raise MembershipRefused("the last voter cannot be removed")
    if new.voters & new.learners:
        raise MembershipRefused("a node cannot be both a voter and a learner")
    if not new.read_replicas <= new.learners:
        raise MembershipRefused("a read replica must be a learner")
    if {m.node_id for m in new.members} != new.voters | new.learners:
        raise MembershipRefused("every member needs a record")
    if (new.voters | new.learners) & frozenset(old.removed):
        raise MembershipRefused("a removed node id cannot rejoin the cluster")
    if old.voters != new.voters and not has_majority(new.voters, election.responsive_members(core)):
        # RC-45: never switch to a membership that cannot commit entries.
        raise MembershipRefused("the reachable voters would not be a majority after the change")


def after_commit(core: Core) -> None:
    """Step down if this leader is not a voter, once its membership and its no-op are committed (RC-46)."""
    committed = core.log.commit_index >= max(core.log.membership_index, core.term_start)
    if core.role is Role.LEADER and committed and not core.is_voter:
        core.trace("stepped_down_not_voter", {"term": core.term})
        election.send_timeout_now_to_successor(core)
        core.become_follower(core.term, None)
