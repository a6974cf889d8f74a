"""Leader leases and the voters' promises (thesis §6.4.1, RC-34)."""

from kvnode.server.core.raft.messages import (
    HeartbeatReply,
    Lease,
    LeaseReply,
    PreVote,
    PreVoteReply,
    Vote,
    VoteReply,
)
from kvnode.server.core.raft.types import Role, Term
from tests.support.raft.cluster import RaftCluster, RaftNode, nid

PROMISE_MS = 250
"""Five ticks. The election timeout is ten."""


def start(voters: int = 3) -> RaftCluster:
    """Return a cluster led by n1, whose nodes are allowed to give promises."""
    cluster = RaftCluster(voters, promise_ms=PROMISE_MS)
    for node in cluster.nodes.values():
        node.core.promised_until = 0  # skip the promise that a node honors at startup
    cluster.elect(1)
    return cluster


def request_lease(cluster: RaftCluster, now_us: int, promise_ms: int = PROMISE_MS) -> None:
    """Request a lease at the leader's next heartbeat, and leave the messages in flight."""
    cluster.tick([1])
    cluster[1].raw.request_lease(now_us, promise_ms)
    cluster.pump(cluster[1])


def denies_votes(node: RaftNode, *, learned: bool = False) -> bool:
    """Whether a node denies pre-votes and votes to a candidate with an up-to-date log."""
    if learned:  # first learn the new term from a message that is not a vote request
        node.raw.step(HeartbeatReply(nid(9), node.id, Term(node.raw.term + 1), 0))
    last = node.raw.log.last
    term = Term(node.raw.term + (0 if learned else 1))
    node.raw.step(PreVote(nid(8), node.id, Term(node.raw.term + 1), last))
    node.raw.step(Vote(nid(8), node.id, term, last, False))
    grants = [m for m in node.handle() if isinstance(m, PreVoteReply | VoteReply) and m.granted]
    return not grants


def test_lease_starts_when_the_granted_request_was_sent() -> None:
    """It does not start with the responses, because the promises may have almost expired by then."""
    cluster = start(5)
    raw = cluster.raw(1)
    request_lease(cluster, 1000)
    cluster.network, early = [], cluster.network
    request_lease(cluster, 2000)
    late, cluster.network = [m for m in cluster.network if isinstance(m, Lease)], []
    assert raw.leased_since_us == 0
    for message in early:
        if message.to in (nid(2), nid(3)):
            cluster.deliver(message)
    cluster.settle()
    assert raw.leased_since_us == 1000
    cluster.deliver(next(message for message in late if message.to == nid(4)))
    cluster.settle()
    assert raw.leased_since_us == 1000, "only two of five granted the later request"
    cluster.deliver(next(message for message in late if message.to == nid(2)))
    cluster.settle()
    assert raw.leased_since_us == 2000


def test_response_to_a_request_that_was_never_sent_is_ignored() -> None:
    cluster = start()
    request_lease(cluster, 1000)
    cluster.network = []
    cluster.raw(1).step(LeaseReply(nid(2), nid(1), Term(1), 5000))
    assert cluster.raw(1).leased_since_us == 0


def test_promise_blocks_voting_and_campaigning() -> None:
    """The promise holds even after a disconnect from the leader or a term change."""
    for learned in (False, True):
        cluster = start()
        request_lease(cluster, 1000)
        cluster.settle()
        follower = cluster[2]
        follower.raw.report_unreachable(nid(1))
        for _ in range(5):
            assert denies_votes(follower, learned=learned)
            learned = False
            follower.raw.tick()
        follower.raw.campaign()
        assert follower.raw.role is Role.FOLLOWER
        for _ in range(12):
            follower.raw.tick()
        assert follower.raw.role is not Role.FOLLOWER, "the promise has expired"


def test_promise_outlasts_the_election_timeout() -> None:
    """A leader with a longer election timeout requests longer promises."""
    long_ms = 6 * PROMISE_MS  # thirty ticks
    cluster = RaftCluster(3, promise_ms=long_ms)
    for node in cluster.nodes.values():
        node.core.promised_until = 0
    cluster.elect(1)
    request_lease(cluster, 1000, long_ms)
    cluster.settle()
    follower = cluster.raw(2)
    for _ in range(30):
        follower.tick()
        assert follower.role is Role.FOLLOWER
    for _ in range(3):
        follower.tick()
    assert follower.role is Role.PRE_CANDIDATE


def test_promise_survives_a_restart() -> None:
    cluster = start()
    request_lease(cluster, 1000)
    cluster.settle()
    follower = cluster.restart(2)
    for _ in range(5):
        assert denies_votes(follower)
        follower.raw.tick()
    for _ in range(3):
        follower.raw.tick()
    assert not denies_votes(follower)


def test_promise_is_given_only_once_its_length_is_on_disk() -> None:
    cluster = start()
    request_lease(cluster, 1000, PROMISE_MS + 1)
    cluster.settle()
    assert cluster.raw(1).leased_since_us == 0
    assert cluster.raw(2).promise_wanted_ms == PROMISE_MS + 1
    cluster.raw(2).allow_promises(PROMISE_MS + 1)
    request_lease(cluster, 2000, PROMISE_MS + 1)
    cluster.settle()
    assert cluster.raw(1).leased_since_us == 2000
    request_lease(cluster, 3000, 1 << 40)
    cluster.settle()
    assert cluster.raw(2).promise_wanted_ms == PROMISE_MS + 1, "an excessive request is ignored"


def test_timeout_now_ends_the_lease_for_the_rest_of_the_term() -> None:
    """The target can still take over after the transfer was aborted, and promises do not stop it."""
    cluster = start()
    request_lease(cluster, 1000)
    cluster.settle()
    leader = cluster[1]
    leader.raw.transfer_leadership(nid(2))
    assert leader.raw.leased_since_us == 0
    delayed = leader.handle()
    for now_us in range(2000, 2030):
        request_lease(cluster, now_us)
        cluster.settle()
    assert leader.raw.role is Role.LEADER
    assert not leader.raw.is_transferring
    assert leader.raw.leased_since_us == 0
    for message in delayed:
        cluster.deliver(message)
    cluster.settle()
    assert cluster.raw(2).role is Role.LEADER
    assert leader.raw.role is Role.FOLLOWER


def test_promises_do_not_block_a_leadership_transfer() -> None:
    """With five voters, the target needs the vote of a node that has promised, in addition to the
    leader's.
    """
    cluster = start(5)
    request_lease(cluster, 1000)
    cluster.settle()
    cluster[1].raw.transfer_leadership(nid(2))
    cluster.settle()
    assert cluster.raw(2).role is Role.LEADER


def test_lease_depends_on_the_current_voters() -> None:
    cluster = start()
    leader = cluster[1]
    request_lease(cluster, 1000)
    cluster.network = [message for message in cluster.network if message.to != nid(3)]
    cluster.settle()
    assert leader.raw.leased_since_us == 1000
    request_lease(cluster, 2000)
    cluster.network = [message for message in cluster.network if message.to != nid(2)]
    cluster.settle()
    assert leader.raw.leased_since_us == 2000
    members = leader.raw.membership
    voters = members.voters - {nid(3)}
    rest = tuple(member for member in members.members if member.node_id in voters)
    leader.raw.propose_membership(members._replace(voters=voters, members=rest))
    assert leader.raw.leased_since_us == 1000


def test_no_lease_before_the_terms_first_commit() -> None:
    """RC-22: the new leader does not know yet what its predecessors committed."""
    cluster = start()
    successor = cluster[2]
    cluster.isolate(1)
    for node in (cluster[2], cluster[3]):
        node.core.elapsed = 10
    successor.raw.campaign()
    cluster.pump(successor)
    while successor.raw.role is not Role.LEADER:
        cluster.deliver(cluster.network.pop(0))
    cluster.network = []  # this also drops the term's no-op
    successor.raw.request_lease(1000, PROMISE_MS)
    for message in successor.handle():
        if isinstance(message, Lease) and message.to == nid(3):
            cluster[3].raw.step(message)
    for message in cluster[3].handle():
        successor.raw.step(message)
    assert successor.raw.leased_since_us == 0
    cluster.run(2)
    assert successor.raw.leased_since_us == 1000
