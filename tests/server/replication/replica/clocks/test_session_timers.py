"""Sessions expire neither early nor much too late (RC-61)."""

import random
from collections.abc import Callable
from itertools import pairwise

import pytest

from kvnode.server.core.store.changes import SessionChange
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.sessions import SessionCreate, SessionDestroy
from kvnode.server.core.store.encoding.records import RELEASE
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.clocks.session_timers import (
    EXPIRY_BATCH_MAX,
    SCAN_BATCH_MAX,
    SessionTimers,
)
from tests.server.replication.replica.fake_leader_clock import FakeLeaderClock
from tests.support.store.memory import MemoryEngine

SECOND = 10**9
TICK_S = 0.05


def name(number: int) -> str:
    return f"{number:08d}-0c4d-4a44-8e0e-5d6f3f1f0a77"


class Leader:
    """A store, a ticking clock and the timers. Expiries apply immediately unless ``refuse`` is set."""

    def __init__(self) -> None:
        self.now = 500.0
        self.store = Store(MemoryEngine())
        self.members = {"n1"}
        self.ends: list[tuple[float, str]] = []
        self.refuse = False
        self.clock = FakeLeaderClock(lambda: self.now)
        self.timers = SessionTimers(
            self.store, self.clock, self.end, lambda node: node in self.members
        )
        self.store.listeners[SessionChange] = lambda _index, who, session: (
            self.timers.created(session) if session is not None else self.timers.ended(who)
        )
        self.clock.lead(self.timers)

    def apply(self, *commands: Command) -> None:
        first = self.store.applied_index + 1
        self.store.apply_batch(list(enumerate(commands, first)))

    def create(self, number: int, ttl_s: float = 10.0, node: str = "n1", *checks: str) -> str:
        ttl_ns = int(ttl_s * SECOND)
        self.apply(SessionCreate(name(number), "", node, 0, RELEASE, "", ttl_ns, checks, ()))
        return name(number)

    def end(self, session_id: str) -> None:
        self.ends.append((round(self.now, 6), session_id))
        if self.refuse:
            self.timers.failed(session_id)
        else:
            self.apply(SessionDestroy(session_id))

    def run(self, seconds: float, each: Callable[[], None] = lambda: None) -> None:
        for _ in range(round(seconds / TICK_S)):
            self.now += TICK_S
            each()
            self.clock.tick()


@pytest.fixture
def leader() -> Leader:
    return Leader()


def test_session_expires_after_twice_its_ttl(leader: Leader) -> None:
    """The expiry must fall within (TTL, 2 * TTL + 1 s]."""
    who = leader.create(1)
    leader.run(19.9)
    assert leader.ends == []
    leader.run(0.2)
    assert [ended for _, ended in leader.ends] == [who]
    assert 520.0 <= leader.ends[0][0] <= 520.1
    assert leader.store.session(who) is None


def test_renewal_restarts_the_ttl(leader: Leader) -> None:
    who = leader.create(1)
    for _ in range(10):
        leader.run(19.0)
        renewed = leader.timers.renew(who)
        assert renewed is not None
        assert renewed.session_id == who
    assert leader.ends == []
    leader.run(19.9)
    assert leader.ends == []
    leader.run(0.2)
    assert len(leader.ends) == 1


def test_session_without_ttl_never_expires(leader: Leader) -> None:
    who = leader.create(1, 0.0, "n1", "serfHealth")
    leader.run(1000.0)
    assert leader.ends == []
    assert leader.timers.renew(who) is not None


def test_unknown_session_is_not_renewed(leader: Leader) -> None:
    assert leader.timers.renew(name(9)) is None


def test_destroying_a_session_cancels_its_timer(leader: Leader) -> None:
    who = leader.create(1)
    leader.apply(SessionDestroy(who))
    leader.run(30.0)
    assert leader.ends == []


def test_failed_expiry_is_retried_until_it_is_applied(leader: Leader) -> None:
    leader.create(1)
    leader.refuse = True
    leader.run(25.0)
    assert 4 <= len(leader.ends) <= 6
    leader.refuse = False
    leader.run(2.0)
    count = len(leader.ends)
    assert leader.store.session(name(1)) is None
    leader.run(30.0)
    assert len(leader.ends) == count


def test_renewal_is_rejected_while_the_expiry_is_in_flight() -> None:
    """The expiry may be committed at any moment, which would break the renewal's promise."""
    leader = Leader()
    who = leader.create(1)
    leader.end = lambda session_id: leader.ends.append((leader.now, session_id))  # type: ignore[method-assign]
    leader.timers._end = leader.end
    leader.run(20.1)
    assert leader.store.session(who) is not None
    assert leader.timers.renew(who) is None
    leader.timers.failed(who)
    assert leader.timers.renew(who) is not None, "renewable again after a failed expiry"


def test_new_leader_restarts_every_ttl(leader: Leader) -> None:
    for number in range(3):
        leader.create(number)
    leader.run(19.0)
    leader.clock.lose()
    leader.now += 5.0
    leader.clock.lead()
    leader.run(19.9)
    assert leader.ends == []
    leader.run(0.3)
    assert len(leader.ends) == 3


def test_follower_expires_nothing(leader: Leader) -> None:
    leader.create(1)
    leader.clock.lose()
    leader.run(100.0)
    assert leader.ends == []


def test_leader_pause_does_not_count_against_the_ttl(leader: Leader) -> None:
    """Renewals could not be handled during the pause."""
    leader.create(1)
    leader.run(10.0)
    leader.now += 60.0
    leader.clock.tick()
    leader.run(8.5)
    assert leader.ends == []
    leader.run(1.0)
    assert len(leader.ends) == 1


def test_many_sessions_are_scanned_and_expired_in_pages(leader: Leader) -> None:
    """A new leader must not stall. Sessions that it scans later merely live longer."""
    count = 3 * SCAN_BATCH_MAX + 7
    for number in range(count):
        leader.create(number)
    leader.clock.lead()
    leader.clock.tick()
    assert len(leader.timers._deadlines) == SCAN_BATCH_MAX
    leader.run(19.9)
    assert leader.ends == []
    ticks: list[int] = []
    leader.run(1.0, lambda: ticks.append(len(leader.ends)))
    assert max(after - before for before, after in pairwise(ticks)) <= (EXPIRY_BATCH_MAX)
    assert len(leader.ends) == count
    assert len(leader.timers._deadlines) == 0


def test_removing_a_node_ends_only_the_sessions_that_depend_on_it(leader: Leader) -> None:
    """The timers react only to removal. A critical ``serfHealth`` check is covered in
    ``test_registrar``.
    """
    leader.members.add("n2")
    bound = leader.create(1, 0.0, "n2", "serfHealth")
    bound_with_ttl = leader.create(2, 10.0, "n2", "serfHealth")
    free = leader.create(3, 10.0, "n2")
    other = leader.create(4, 10.0, "n1", "serfHealth")
    leader.run(5.0)
    assert leader.ends == []
    leader.members.remove("n2")
    leader.timers.members_changed()
    leader.run(0.2)
    assert sorted(ended for _, ended in leader.ends) == [bound, bound_with_ttl]
    assert leader.timers.renew(free) is not None
    assert leader.timers.renew(other) is not None


def test_session_created_for_a_removed_node_expires_immediately(leader: Leader) -> None:
    who = leader.create(1, 0.0, "gone", "serfHealth")
    leader.run(0.1)
    assert [ended for _, ended in leader.ends] == [who]


@pytest.mark.gate
@pytest.mark.integration
def test_timers_of_destroyed_sessions_do_not_accumulate(leader: Leader) -> None:
    """RC-67: a destroyed session with a one-day TTL must not occupy the heap for a day."""
    for number in range(5000):
        leader.create(number, 86_400.0)
        leader.apply(SessionDestroy(name(number)))
    assert len(leader.timers._deadlines._heap) <= 1001
    leader.create(9999)
    leader.run(20.1)
    assert len(leader.ends) == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_no_session_expires_early_under_random_operations(seed: int) -> None:
    """The operations are creates, renewals, destroys, pauses and leader changes."""
    rng = random.Random(seed)
    leader = Leader()
    promised: dict[str, float] = {}
    handed_over = False
    early: list[str] = []
    apply_end = leader.timers._end

    def end(who: str) -> None:
        # A renewal between two ticks counts from the earlier tick.
        if leader.now < promised[who] - 2 * TICK_S:
            early.append(who)
        apply_end(who)

    leader.timers._end = end

    def random_operation() -> None:
        nonlocal handed_over
        what = rng.random()
        known = sorted(promised)
        if what < 0.03:
            ttl = rng.choice((0.5, 1.0, 3.0))
            promised[leader.create(len(promised) + 1, ttl)] = leader.now + 2 * ttl
        elif what < 0.2 and known:
            session = leader.timers.renew(rng.choice(known))
            if session is not None:
                promised[session.session_id] = leader.now + 2 * session.ttl_ns / SECOND
        elif what < 0.21 and known:
            leader.apply(SessionDestroy(rng.choice(known)))
        elif what < 0.22:
            leader.now += rng.uniform(0, 5)
        elif what < 0.23:
            handed_over = True
            leader.clock.lead()
        leader.refuse = rng.random() < 0.1

    leader.run(120.0, random_operation)
    leader.refuse = False
    leader.run(30.0)
    assert not leader.store.sessions(), "all sessions expire once renewals stop"
    assert early == []
    assert len(leader.ends) > 10
    assert handed_over
