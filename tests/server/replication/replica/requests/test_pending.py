"""Every request completes exactly once, and its error states whether it took effect (RC-58)."""

from typing import Any

import pytest

from kvnode.errors import LeadershipLost, LevelTooLow, NoLeader, NotLeader, Overloaded, Timeout
from kvnode.server.core.raft.types import Index, Term
from kvnode.server.core.store.commands.acl import RULES_CHANGED
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.core.store.results import RefusalReason, Refused, Result
from kvnode.server.replication.replica.requests.pending import (
    IN_CORE,
    SENT,
    PendingRequests,
    ReadRequest,
    WriteRequest,
)
from tests.support.cluster import Completion

COMMAND = KvSet(b"k", b"v")
DONE = Result(True, 1)


def write(pending, deadline: float = 7.0, *, local_only: bool = False) -> tuple[Any, Completion]:
    completion = Completion()
    request = WriteRequest(COMMAND, b"data", completion, deadline, local_only=local_only)
    pending.admit(request)
    return request, completion


def read(pending, deadline: float = 7.0, *, local_only: bool = False) -> tuple[Any, Completion]:
    completion = Completion()
    request = ReadRequest(completion, deadline, local_only=local_only)
    pending.admit(request)
    return request, completion


@pytest.fixture
def pending() -> PendingRequests:
    return PendingRequests(100, 1 << 20)


def propose(pending, index: int, term: int, request: WriteRequest) -> None:
    pending.take_writes()
    pending.proposed(Index(index), Term(term), request)


def test_request_completes_once_however_often_it_is_finished(pending) -> None:
    request, completion = write(pending)
    pending.finish(request, DONE)
    pending.finish(request, None, NoLeader())
    assert completion.value == DONE
    assert (pending.count, pending.bytes) == (0, 0)


def test_write_whose_index_is_reused_has_an_unknown_outcome(pending) -> None:
    """Another leader truncated its entry, but some other node may still commit it."""
    first, lost = write(pending)
    propose(pending, 12, 3, first)
    second, kept = write(pending)
    propose(pending, 12, 5, second)
    assert isinstance(lost.error, LeadershipLost)
    assert lost.effect == "unknown"
    pending.applied(Index(12), Term(5), DONE)
    assert kept.value == DONE
    assert pending.count == 0


def test_write_has_no_effect_if_another_entry_commits_at_its_index(
    pending,
) -> None:
    request, completion = write(pending)
    propose(pending, 12, 3, request)
    pending.applied(Index(12), Term(4), DONE)
    assert isinstance(completion.error, LeadershipLost)
    assert completion.effect == "no"


def test_write_covered_by_a_snapshot_has_an_unknown_outcome(pending) -> None:
    request, completion = write(pending)
    propose(pending, 12, 3, request)
    later, still = write(pending)
    propose(pending, 13, 3, later)
    pending.skipped_to(Index(12))
    assert completion.effect == "unknown"
    assert still.calls == 0


def test_timeout_error_depends_on_the_stage(pending) -> None:
    queued = write(pending)[1]
    waiting = read(pending)[1]
    logged, in_log = write(pending)
    pending.writes.remove(logged)
    pending.proposed(Index(1), Term(1), logged)
    confirmed, parked = read(pending)
    pending.reads.remove(confirmed)
    pending.await_store(Index(9), [confirmed])
    in_core, core = read(pending)
    pending.reads.remove(in_core)
    in_core.stage = IN_CORE
    pending.sweep(7.0)
    assert isinstance(queued.error, NoLeader)
    assert isinstance(waiting.error, NoLeader)
    assert isinstance(in_log.error, Timeout)
    assert in_log.effect == "unknown"
    for completion in (parked, core):
        assert isinstance(completion.error, Timeout)
        assert completion.effect == "no"
    assert pending.count == 0
    assert not pending.has_proposed
    assert pending.take_readable(Index(9)) == []


def test_sweep_leaves_forwarded_writes_to_the_transport(pending) -> None:
    """Only the transport knows whether it may have arrived."""
    request, completion = write(pending)
    pending.writes.clear()
    request.stage = SENT
    pending.sweep(100.0)
    assert completion.calls == 0
    pending.put_back([request])
    pending.sweep(100.0)
    assert isinstance(completion.error, NoLeader)


@pytest.mark.interpreted
def test_sweep_before_the_first_deadline_visits_no_request(pending) -> None:
    """Up to 20,000 requests may be pending, and sweeps run several times per second."""

    class Untouchable(WriteRequest):
        @property
        def deadline(self) -> float:  # type: ignore[override]
            raise AssertionError("the deadline was read")

        @deadline.setter
        def deadline(self, value: float) -> None: ...

    write(pending, 7.0)
    pending._open[Untouchable(COMMAND, b"", Completion(), 0.0)] = None
    pending.sweep(6.9)
    with pytest.raises(AssertionError):
        pending.sweep(7.0)


def test_earliest_deadline_is_recomputed_after_a_sweep(pending) -> None:
    completions = [write(pending, deadline)[1] for deadline in (3.0, 1.0, 2.0)]
    for now, responded in ((1.0, [0, 1, 0]), (2.0, [0, 1, 1]), (3.0, [1, 1, 1])):
        pending.sweep(now)
        assert [found.calls for found in completions] == responded


def test_requeued_writes_precede_newer_ones(pending) -> None:
    first, second = write(pending)[0], write(pending)[0]
    taken = pending.take_writes()
    third = write(pending)[0]
    pending.put_back(taken)
    assert list(pending.writes) == [first, second, third]


def test_short_writes_are_taken_before_long_ones_that_came_earlier(pending) -> None:
    long = []
    for _ in range(4):
        request = WriteRequest(COMMAND, bytes(5000), Completion(), 7.0)
        pending.admit(request)
        long.append(request)
    short = write(pending)[0]
    assert pending.take_writes(10_001) == [short, *long[:3]]
    pending.put_back(long[1:3])
    assert pending.take_writes(0) == []
    assert pending.take_writes(1) == [long[1]]


def test_queued_long_write_times_out_as_overloaded_if_there_is_a_leader(
    pending,
) -> None:
    completions = [Completion(), Completion()]
    pending.admit(WriteRequest(COMMAND, bytes(5000), completions[0], 1.0))
    pending.admit(WriteRequest(COMMAND, bytes(5000), completions[1], 2.0))
    pending.sweep(1.0, has_leader=True)
    pending.sweep(2.0)
    assert [type(found.error) for found in completions] == [Overloaded, NoLeader]
    assert [found.effect for found in completions] == ["no", "no"]
    assert not pending.has_queued


def test_queued_request_fails_with_timeout_if_there_is_a_leader(
    pending,
) -> None:
    completions = [write(pending, 1.0)[1], read(pending, 1.0)[1]]
    pending.sweep(1.0, has_leader=True)
    assert [type(found.error) for found in completions] == [Timeout, Timeout]
    assert [found.effect for found in completions] == ["no", "no"]


def test_every_error_of_a_retried_write_has_an_unknown_outcome(pending) -> None:
    found = []
    for fail in (
        lambda request: pending.finish(request, None, Overloaded()),
        lambda request: pending.finish(request, None, LevelTooLow()),
        lambda _request: pending.sweep(7.0),
        lambda _request: pending.fail_all(),
    ):
        request, completion = write(pending)
        request.may_have_run = True
        fail(request)
        found.append(completion.effect)
    assert found == ["unknown"] * 4


@pytest.mark.parametrize("reason", [int(RefusalReason.NOT_KEPT), RULES_CHANGED])
def test_rejection_that_hides_an_earlier_attempt_has_an_unknown_outcome(
    pending, reason: int
) -> None:
    """The client sent the write only once, and would conclude that it was not executed."""
    request, completion = write(pending)
    request.may_have_run = True
    pending.finish(request, Result(Refused(reason, 5), 5))
    assert completion.effect == "unknown"


def test_completed_request_is_not_requeued(pending) -> None:
    request, completion = write(pending)
    taken = pending.take_writes()
    pending.finish(request, DONE)
    pending.put_back(taken)
    assert not pending.writes
    assert completion.calls == 1


def test_local_only_requests_fail_and_the_others_keep_their_order(pending) -> None:
    """RC-59: one hop only."""
    own = [write(pending)[0], read(pending)[0]]
    forwarded = [write(pending, local_only=True)[1], read(pending, local_only=True)[1]]
    own.append(write(pending)[0])
    pending.fail_local_only(lambda: NotLeader("x"))
    assert all(isinstance(completion.error, NotLeader) for completion in forwarded)
    assert [*pending.writes, *pending.reads] == [own[0], own[2], own[1]]


@pytest.mark.interpreted
def test_queues_are_not_scanned_without_local_only_requests(
    pending,
) -> None:
    """Without a leader each new request triggers a cycle, so scanning the queues would be quadratic."""
    write(pending)
    pending._keep = None  # type: ignore[assignment, method-assign]
    pending.fail_local_only(lambda: NotLeader("x"))


def test_shutdown_fails_requests_in_every_stage(pending) -> None:
    logged, in_log = write(pending)
    propose(pending, 1, 1, logged)
    sent, on_the_way = write(pending)
    pending.take_writes()
    sent.stage = SENT
    queued = write(pending)[1]
    core = read(pending)[1]
    pending.take_reads(IN_CORE)
    confirmed, parked = read(pending)
    pending.reads.clear()
    pending.await_store(Index(5), [confirmed])
    waiting = read(pending)[1]
    pending.fail_all()
    assert (in_log.effect, on_the_way.effect) == ("unknown", "unknown")
    for completion in (queued, core, parked, waiting):
        assert isinstance(completion.error, NoLeader)
    assert (pending.count, pending.bytes) == (0, 0)
    pending.put_back([sent])
    assert not pending.writes


def test_no_request_is_admitted_after_shutdown(pending) -> None:
    """A callback may submit a new request while the pending ones are being failed."""
    again: list[Exception] = []

    def done(_value: object, _error: object) -> None:
        try:
            write(pending)
        except NoLeader as error:
            again.append(error)

    pending.admit(ReadRequest(done, 7.0))
    pending.admit(ReadRequest(done, 7.0))
    pending.fail_all()
    assert len(again) == 2
    assert pending.count == 0


def test_request_requeued_after_shutdown_fails(pending) -> None:
    request, completion = write(pending)
    taken = pending.take_writes()
    pending._closed = True
    pending.put_back(taken)
    assert isinstance(completion.error, NoLeader)
    assert request not in pending._open


def test_count_and_size_are_limited(pending) -> None:
    """RC-67."""
    small = PendingRequests(2, 1 << 20)
    write(small)
    read(small)
    with pytest.raises(Overloaded):
        read(small)
    narrow = PendingRequests(100, 260)
    write(narrow)
    with pytest.raises(Overloaded):
        write(narrow)


def test_callback_exception_does_not_affect_other_requests() -> None:
    seen: list[BaseException] = []
    pending = PendingRequests(100, 1 << 20, callback_failed=seen.append)

    def broken(_value: object, _error: object) -> None:
        raise RuntimeError("a bug in a route")

    pending.admit(ReadRequest(broken, 1.0))
    other = read(pending, 1.0)[1]
    pending.sweep(1.0)
    assert len(seen) == 1
    assert other.calls == 1


def test_reads_are_released_in_the_order_of_their_indexes(pending) -> None:
    for index in (5, 3, 4, 3):
        request = read(pending)[0]
        pending.await_store(Index(index), [request])
    assert len(pending.take_readable(Index(2))) == 0
    assert len(pending.take_readable(Index(4))) == 3
    assert len(pending.take_readable(Index(5))) == 1


def test_retried_write_keeps_an_error_that_already_has_an_unknown_outcome(pending) -> None:
    request, completion = write(pending)
    request.may_have_run = True
    error = LeadershipLost("leadership lost while committing log")
    pending.finish(request, None, error)
    assert completion.error is error
    assert completion.effect == "unknown"
