"""The invariant checker distinguishes lost entries from interrupted writes."""

import pytest

from kvnode.server.core.raft.messages import AppendEntriesReply
from kvnode.server.core.raft.types import ZERO, Entry, EntryKind, HardState, Index, NodeId, Term
from tests.support.planted import fails_with
from tests.support.raft.checkers import Invariants, Violation

N = NodeId("n")


def entry(index: int, term: int) -> Entry:
    return Entry(Index(index), Term(term), EntryKind.COMMAND, b"%d@%d" % (index, term))


def state(term: int) -> HardState:
    return HardState(Term(term), None)


@pytest.fixture
def invariants() -> Invariants:
    """Return a checker that knows of a disk with entries 1@6, 2@7 and 3@7."""
    made = Invariants()
    made.recovered(N, state(7), ZERO, [])
    made.disk_entries(N, [entry(1, 6), entry(2, 7), entry(3, 7)])
    return made


@fails_with(Invariants._check_nothing_lost, "held is None or", "held is None or held < had or")
def test_a_later_leader_may_replace_a_tail_by_older_entries(invariants: Invariants) -> None:
    invariants.disk_hard_state(N, state(9))
    invariants.disk_writing(N, [entry(2, 6), entry(3, 9)])
    invariants.recovered(N, state(9), ZERO, [entry(1, 6), entry(2, 6), entry(3, 9)])


@pytest.mark.parametrize(
    "found",
    [
        [(1, 6), (2, 7)],
        [(1, 6), (2, 6)],
        [(1, 6), (2, 6), (3, 9)],
        [(1, 6), (2, 7), (3, 9)],
        [],
    ],
)
def test_changed_entry_without_a_write_in_progress_is_a_violation(
    invariants: Invariants, found: list[tuple[int, int]]
) -> None:
    with pytest.raises(Violation, match="lost durable entry"):
        invariants.recovered(N, state(9), ZERO, [entry(*place) for place in found])


def test_losing_a_completed_write_is_a_violation(invariants: Invariants) -> None:
    invariants.disk_writing(N, [entry(4, 7)])
    invariants.disk_entries(N, [entry(4, 7)])
    with pytest.raises(Violation, match="lost durable entry 4@7"):
        invariants.recovered(N, state(7), ZERO, [entry(1, 6), entry(2, 7), entry(3, 7)])


@fails_with(Invariants.began, "disk.base.index < base.index", "False")
def test_received_snapshot_counts_as_durable_before_the_log_is_reset(
    invariants: Invariants,
) -> None:
    invariants.committed += [entry(index, 7) for index in range(1, 10)]
    invariants.began(N, entry(9, 7).id, 9)
    invariants.sending(
        AppendEntriesReply(
            N,
            NodeId("leader"),
            Term(7),
            Index(9),
            rejected=False,
            match_index=Index(9),
            hint_term=Term(0),
        )
    )
