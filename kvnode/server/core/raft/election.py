"""Leader election, pre-vote, check quorum and leadership transfer (Raft §5.2, thesis §3.4, §3.10, §9.6)."""

from kvnode.server.core.raft import replication
from kvnode.server.core.raft.core import Core
from kvnode.server.core.raft.messages import (
    PreVote,
    PreVoteReply,
    TimeoutNow,
    Vote,
    VoteReply,
)
from kvnode.server.core.raft.progress import Progress
from kvnode.server.core.raft.quorum import VoteResult, has_majority, vote_result
from kvnode.server.core.raft.types import NodeId, Role, Term


def tick_follower(core: Core) -> None:
    """Advance a non-leader's election timer. When it expires, campaign or at least forget the leader.

    A node does not campaign until its term and vote are durable. It could not send any request, and on
    a disk slower than the timeout every candidate would give up before its requests were sent. A
    node that may not campaign must not keep reporting a leader that has gone silent (RC-35).
    """
    core.elapsed += 1
    if core.elapsed < core.timeout:
        return
    if core.may_campaign and core.is_state_durable and not core.has_promised:
        campaign(core)
    elif core.leader_id is not None:
        core.become_follower(core.term, None)


def campaign(core: Core) -> None:
    """Start a pre-vote. The real election follows only if the pre-vote succeeds (RC-15)."""
    core.become_pre_candidate()
    if _tally(core) is not VoteResult.PENDING:
        return
    for node in core.other_voters():
        core.send(PreVote(core.id, node, Term(core.term + 1), core.log.last))


def elect(core: Core, *, transfer: bool) -> None:
    """Increment the term and request votes. ``transfer`` marks an election requested by the leader."""
    core.become_candidate()
    for node in core.other_voters():
        core.send(Vote(core.id, node, core.term, core.log.last, transfer))


def own_vote_durable(core: Core) -> None:
    """Count a candidate's vote for itself once that vote is on disk.

    Its vote requests are sent only now, so the election timer restarts.
    """
    if core.role is Role.CANDIDATE and core.durable == (core.term, core.id):
        core.votes[core.id] = True
        core.elapsed = 0
        _tally(core)


def has_active_leader(core: Core) -> bool:
    """Whether this node must ignore vote requests because a leader may still be active.

    That is the case if it heard from a leader within the minimum election timeout (thesis §4.2.3,
    RC-15), or if it is bound by a lease promise (RC-34).
    """
    return core.has_promised or (
        core.leader_id is not None
        and (core.role is Role.LEADER or core.elapsed < core.config.election_ticks)
    )


def suspect_leader(core: Core, node: NodeId) -> None:
    """Advance the election timer to the minimum timeout if the connection to the leader broke.

    If a lease promise is active, the timer reaches that value when the promise expires. Otherwise all
    followers would campaign at the same moment.
    """
    if core.role is Role.FOLLOWER and core.leader_id == node:
        promised = max(0, core.promised_until - core.tick_count)
        core.elapsed = max(core.elapsed, core.config.election_ticks - promised)


def handle_pre_vote(core: Core, message: PreVote) -> None:
    """Respond whether this node would vote for the sender. The term and vote stay (RC-13, RC-15)."""
    if has_active_leader(core):
        return
    is_up_to_date = core.log.is_up_to_date(message.last)
    if not is_up_to_date:
        core.last_at_rejection = core.log.last
    granted = message.term > core.term and is_up_to_date
    # A rejection carries this node's term, so that a candidate with an older term catches up (RC-18).
    term = message.term if granted else core.term
    core.send(PreVoteReply(core.id, message.sender, term, granted))


def handle_pre_vote_reply(core: Core, message: PreVoteReply) -> None:
    """Count a pre-vote response. A grant from the pre-vote for another term is ignored (RC-16)."""
    if core.role is not Role.PRE_CANDIDATE:
        return
    if message.granted and message.term != core.term + 1:
        return
    core.votes.setdefault(message.sender, message.granted)
    _tally(core)


def handle_vote(core: Core, message: Vote) -> None:
    """Grant at most one vote per term, to a candidate whose log is up to date (Raft §5.4.1, RC-12).

    Learners and nodes without a membership respond too, because they may have become voters without
    knowing it yet (RC-20).
    """
    assert message.term == core.term
    if core.has_promised and not message.transfer:
        return  # the promise also holds in a term learned from another node
    can_vote = core.vote is None and core.leader_id is None
    granted = (can_vote or core.vote == message.sender) and core.log.is_up_to_date(message.last)
    if granted:
        core.vote = message.sender
        core.elapsed = 0
        core.trace("granted_vote", {"term": core.term, "to": message.sender})
    core.send(VoteReply(core.id, message.sender, core.term, granted))


def handle_vote_reply(core: Core, message: VoteReply) -> None:
    """Count a vote response of the current term."""
    if core.role is Role.CANDIDATE and message.term == core.term:
        core.votes.setdefault(message.sender, message.granted)
        _tally(core)


def _tally(core: Core) -> VoteResult:
    """Tally the votes so far, and change role if the outcome is decided."""
    result = vote_result(core.membership.voters, core.votes)
    match result, core.role:
        case VoteResult.WON, Role.PRE_CANDIDATE:
            elect(core, transfer=False)
        case VoteResult.WON, Role.CANDIDATE:
            core.become_leader()
            replication.send_heartbeats(core)
        case VoteResult.LOST, _:
            core.become_follower(core.term, None)
        case _:
            pass
    return result


# -- the leader's side --------------------------------------------------------------------------


def check_quorum(core: Core) -> None:
    """Step down if no quorum has responded within an election timeout (thesis §6.2, RC-17)."""
    if has_majority(core.membership.voters, reachable(core)):
        return
    core.trace("lost_quorum", {"term": core.term, "index": core.log.commit_index})
    core.become_follower(core.term, None)


def reachable(core: Core) -> frozenset[NodeId]:
    """Leader: return this node and the members heard from within an election timeout.

    A member that has not responded to this leader yet counts as reachable for the first election
    timeout.
    """
    responsive = {node for node, progress in core.progress.items() if was_heard(core, progress)}
    return frozenset(responsive | {core.id})


def was_heard(core: Core, progress: Progress) -> bool:
    """Leader: whether a member was heard from within an election timeout."""
    return progress.heard_tick > core.tick_count - core.config.election_ticks


def responsive_members(core: Core) -> frozenset[NodeId]:
    """Leader: return the reachable members, except those that have never responded to this leader."""
    silent = {node for node, progress in core.progress.items() if not progress.has_responded}
    return reachable(core) - silent


def start_transfer(core: Core, target: NodeId) -> None:
    """Start a leadership transfer: bring ``target`` up to date, then send TimeoutNow (thesis §3.10,
    RC-19).
    """
    assert core.role is Role.LEADER
    assert target in core.membership.voters
    assert target != core.id
    core.transfer_to = target
    core.transfer_elapsed = 0
    core.trace("transfer_started", {"term": core.term, "to": target})
    advance_transfer(core)


def advance_transfer(core: Core) -> None:
    """Send TimeoutNow as soon as the transfer target has the whole log."""
    target = core.transfer_to
    if target is not None and core.progress[target].match_index == core.log.last_index:
        # The message can be delayed, so the target may campaign at any time in this term.
        core.lease_ended = True
        core.send(TimeoutNow(core.id, target, core.term))


def send_timeout_now_to_successor(core: Core) -> None:
    """Send TimeoutNow to the most up-to-date voter when a leader without a vote steps down (thesis §4.2.2).

    This saves the cluster an election timeout. Losing the message is harmless.
    """
    voters_by_index = [(core.progress[voter].match_index, voter) for voter in core.other_voters()]
    core.send(TimeoutNow(core.id, max(voters_by_index)[1], core.term))


def tick_transfer(core: Core) -> None:
    """Abort a leadership transfer after one election timeout and accept proposals again (RC-19)."""
    if core.transfer_to is None:
        return
    core.transfer_elapsed += 1
    if core.transfer_elapsed >= core.config.election_ticks:
        core.trace("transfer_abandoned", {"term": core.term, "to": core.transfer_to})
        core.transfer_to = None


def handle_timeout_now(core: Core, message: TimeoutNow) -> None:
    """Start an election at the leader's request, skipping the pre-vote (RC-19)."""
    if core.role is Role.FOLLOWER and core.is_voter and core.leader_id == message.sender:
        elect(core, transfer=True)
