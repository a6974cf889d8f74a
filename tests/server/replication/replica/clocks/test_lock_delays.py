"""Lock-delays may be extended, but are never shortened (RC-62)."""

import pytest

from kvnode.server.core.store.changes import SessionChange
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.sessions import (
    KvLock,
    ReapLockDelays,
    SessionCreate,
    SessionDestroy,
)
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.records import RELEASE
from kvnode.server.core.store.results import Result, TxnError, TxnErrorReason, TxnOutcome
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.clocks.lock_delays import MARKS_MAX, LockDelays
from tests.support.store.memory import MemoryEngine

SECOND = 10**9


class DelayTracker:
    """A store, a clock that the test sets, and their ``LockDelays``."""

    def __init__(self) -> None:
        self.now = 100.0
        self.store = Store(MemoryEngine())
        self.delays = LockDelays(self.store, lambda: self.now)
        self.store.listeners[SessionChange] = lambda index, who, session: (
            self.delays.ended(index) if who and session is None else None
        )
        self.sessions = 0

    def apply(self, *commands: Command) -> list[Result]:
        first = self.store.applied_index + 1
        return self.store.apply_batch(list(enumerate(commands, first)))

    def lock_and_destroy_session(self, *keys: bytes, delay_ns: int = 15 * SECOND) -> None:
        """Lock the keys with a new session, and then destroy the session."""
        self.sessions += 1
        who = f"{self.sessions:08d}-0c4d-4a44-8e0e-5d6f3f1f0a77"
        self.apply(SessionCreate(who, "", "n", delay_ns, RELEASE, "", 0, (), ()))
        index = self.store.applied_index
        assert all(r.value for r in self.apply(*[KvLock(k, b"", who, 0, index) for k in keys]))
        self.apply(SessionDestroy(who))


@pytest.fixture
def node() -> DelayTracker:
    return DelayTracker()


def test_delay_starts_when_the_node_applies_the_session_end(node: DelayTracker) -> None:
    assert not node.delays.is_running(b"a")
    node.lock_and_destroy_session(b"a")
    for passed, running in ((0.0, True), (14.999, True), (15.0, False), (100.0, False)):
        node.now = 100.0 + passed
        assert node.delays.is_running(b"a") is running
    assert not node.delays.is_running(b"other")


def test_each_session_end_has_its_own_timestamp(node: DelayTracker) -> None:
    for key in (b"a", b"b", b"c"):
        node.lock_and_destroy_session(key)
        node.now += 10
    assert [node.delays.is_running(key) for key in (b"a", b"b", b"c")] == [False, False, True]


def test_later_delay_on_a_key_outlasts_the_reaping_of_the_earlier_one(node: DelayTracker) -> None:
    node.lock_and_destroy_session(b"a")
    earlier = node.store.applied_index
    node.now += 20
    node.lock_and_destroy_session(b"a")
    node.apply(ReapLockDelays(earlier))
    assert node.delays.is_running(b"a")


def test_delay_runs_before_the_store_has_reported_the_session_end(node: DelayTracker) -> None:
    del node.store.listeners[SessionChange]
    node.now += 100
    node.lock_and_destroy_session(b"a")
    assert node.delays.is_running(b"a")


def test_longest_delay_is_one_minute(node: DelayTracker) -> None:
    node.lock_and_destroy_session(b"a", delay_ns=3600 * SECOND)
    node.now += 59.9
    assert node.delays.is_running(b"a")
    node.now += 0.1
    assert not node.delays.is_running(b"a")


def test_restarted_node_counts_from_its_start(node: DelayTracker) -> None:
    """The node cannot know the age of the delays in the store that it opens."""
    node.lock_and_destroy_session(b"a")
    node.now += 14
    restarted = LockDelays(node.store, lambda: node.now)
    node.now += 14
    assert restarted.is_running(b"a")
    assert not node.delays.is_running(b"a")
    node.now += 1
    assert not restarted.is_running(b"a")


def test_node_counts_from_the_installation_of_a_snapshot(node: DelayTracker) -> None:
    source = DelayTracker()
    source.lock_and_destroy_session(b"a")
    node.now += 30
    node.store.replace(source.store.engine)
    node.delays.restart()
    node.now += 14.9
    assert node.delays.is_running(b"a")
    node.now += 0.1
    assert not node.delays.is_running(b"a")


def test_elapsed_delays_can_be_reaped(node: DelayTracker) -> None:
    node.lock_and_destroy_session(b"a")
    node.now += 30
    node.lock_and_destroy_session(b"b")
    assert node.delays.elapsed_up_to() == 0
    node.now += 30.1
    first_end = node.delays.elapsed_up_to()
    assert node.store.delays_bound(first_end, 10) == 3
    node.apply(ReapLockDelays(first_end))
    assert node.store.lock_delay(b"a") is None
    assert node.store.lock_delay(b"b") is not None
    node.now += 30
    assert node.delays.elapsed_up_to() >= 6
    assert not node.delays.is_running(b"b")


def test_new_delay_is_timed_after_old_timestamps_are_dropped(node: DelayTracker) -> None:
    node.lock_and_destroy_session(b"a")
    node.now += 100
    node.delays.elapsed_up_to()
    node.lock_and_destroy_session(b"b")
    assert node.delays.is_running(b"b")
    assert not node.delays.is_running(b"a")
    node.now += 15
    assert not node.delays.is_running(b"b")


@pytest.mark.gate
@pytest.mark.integration
def test_timestamp_limit_extends_the_oldest_delays(node: DelayTracker) -> None:
    """RC-67."""
    node.lock_and_destroy_session(b"first")
    for number in range(MARKS_MAX + 50):
        node.now += 0.001
        node.lock_and_destroy_session(b"%d" % number)
    assert len(node.delays._indexes) == len(node.delays._times) == MARKS_MAX
    node.now = 100.0 + 15.0
    assert node.delays.is_running(b"first"), "extended, but only up to the next timestamp"
    node.now += 0.1
    assert not node.delays.is_running(b"first")


# --- commands that the leader proposes


def test_lock_is_stamped_with_the_checked_index_or_rejected(node: DelayTracker) -> None:
    node.lock_and_destroy_session(b"a")
    lock = KvLock(b"a", b"v", "x", 7)
    assert node.delays.check(lock) == Result(False, 3)
    assert node.delays.check(lock._replace(key=b"b")) == KvLock(b"b", b"v", "x", 7, 3)
    node.now += 15
    assert node.delays.check(lock) == lock._replace(as_of=3)
    assert node.delays.check(lock._replace(as_of=99)) == lock._replace(as_of=3), "leader's stamp"


def test_transaction_reports_only_its_delayed_locks(node: DelayTracker) -> None:
    """Lock-delays are checked before any other operation."""
    node.lock_and_destroy_session(b"a", b"b")
    txn = Txn(
        (
            TxnOp(Verb.GET, b"missing"),
            TxnOp(Verb.LOCK, b"a", session="x"),
            TxnOp(Verb.LOCK, b"free", session="x"),
            TxnOp(Verb.SET, b"a"),
            TxnOp(Verb.LOCK, b"b", session="x"),
        ),
        100,
    )
    problems = (TxnError(1, TxnErrorReason.LOCK_DELAY), TxnError(4, TxnErrorReason.LOCK_DELAY))
    assert node.delays.check(txn) == Result(TxnOutcome((), problems), 4)
    node.now += 15
    assert node.delays.check(txn) == txn._replace(as_of=4)
    plain = Txn((TxnOp(Verb.SET, b"a"),), 0)
    assert node.delays.check(plain) is plain
