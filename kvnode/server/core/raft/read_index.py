"""ReadIndex: linearizable reads without writing to the log (thesis §6.4, RC-30 to RC-32).

A read waits for a heartbeat round that started after the read arrived. The leader numbers the rounds
within its term, and a response confirms every round up to its number. All reads that are pending when a
round starts share that round. At most one round is open, so load makes rounds larger rather than more
frequent.

A round goes only to the quorum that confirmed the previous one, because those voters respond fastest.
Each regular heartbeat goes to all voters and carries the open round's number, so other voters can
confirm the round if that quorum is silent. The round after a regular heartbeat goes to all voters, to
find the fastest ones again.

A follower's request states the follower's term, which proves as much as its response to a round would. A
leader that forms a majority with that follower therefore needs no round (RC-33).
"""

from kvnode.server.core.raft import replication
from kvnode.server.core.raft.core import Core
from kvnode.server.core.raft.quorum import has_majority
from kvnode.server.core.raft.types import NodeId, Role, Term


def start_round(core: Core) -> None:
    """Leader: start a round for the pending reads, once the term's no-op is committed (RC-22)."""
    if (
        core.role is not Role.LEADER
        or not core.waiting_reads
        or core.open_rounds
        or core.log.commit_index < core.term_start
    ):
        return
    core.read_round += 1
    core.open_rounds.append((core.read_round, core.log.commit_index, core.waiting_reads))
    core.waiting_reads = []
    last_quorum = core.read_quorum
    replication.send_heartbeats(
        core, last_quorum if has_majority(core.membership.voters, last_quorum) else None
    )
    confirm_rounds(core)


def confirm_rounds(core: Core) -> None:
    """Release the reads of every round that a majority of voters has confirmed."""
    while core.open_rounds:
        number, index, reads = core.open_rounds[0]
        confirmed = {node for node, p in core.progress.items() if p.read_round >= number}
        quorum = core.membership.voters & (confirmed | {core.id})
        if not has_majority(core.membership.voters, quorum):
            return
        core.read_quorum = quorum
        core.open_rounds.popleft()
        core.confirmed_reads.append((index, reads))


def is_confirmed_by(core: Core, follower: NodeId, term: Term) -> bool:
    """Whether the commit index is a read index for the reads of ``follower``, without a round.

    ``term`` is the follower's term at a moment after those reads arrived. A newer leader needs the vote of
    one of the two nodes, so none had been elected by then.
    """
    return (
        core.role is Role.LEADER
        and term == core.term
        and core.log.commit_index >= core.term_start
        and has_majority(core.membership.voters, frozenset((core.id, follower)))
    )


def broadcast_heartbeat(core: Core) -> None:
    """Send a regular heartbeat, which repeats the open round, and forget the fastest quorum."""
    core.read_quorum = frozenset()
    replication.send_heartbeats(core)
