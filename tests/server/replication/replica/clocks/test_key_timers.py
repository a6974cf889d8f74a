"""Keys with a TTL expire neither early nor much too late, under any leader."""

import random
from types import SimpleNamespace

import pytest

from kvnode.errors import NoLeader
from kvnode.server.core.store.changes import TtlChange
from kvnode.server.core.store.cluster_time import ClusterTime
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.commands.kv_expiry import KvExpire
from kvnode.server.core.store.commands.sessions import KvPut
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.store import Store
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.clocks.key_timers import (
    EXPIRY_BATCH_MAX,
    SCAN_BATCH_MAX,
    KeyTimers,
)
from tests.server.replication.replica.fake_leader_clock import FakeLeaderClock
from tests.support.cluster import SimulatedCluster
from tests.support.store.checks import check
from tests.support.store.memory import MemoryEngine

SECOND = 10**9
TICK_S = 0.05


def put(key: bytes, ttl_s: float, value: bytes = b"v") -> KvPut:
    return KvPut(key, value, ttl_ns=int(ttl_s * SECOND))


class Leader:
    """A store, a clock and the timers. Expiries are applied immediately unless ``refuse`` is set."""

    def __init__(self) -> None:
        self.now = 500.0
        self.store = Store(MemoryEngine())
        self.gone: list[tuple[float, bytes]] = []
        self.refuse = False
        self.entries = 0
        self.clock = FakeLeaderClock(lambda: self.now)
        # It has no marks. ``test_key_deadlines.py`` uses a real one.
        timekeeper = SimpleNamespace(
            is_current=True, wanted_upto=0, time=lambda: ClusterTime(10**9)
        )
        self.timers = KeyTimers(self.store, self.clock, timekeeper, self.expire)
        self.held: list[Done[Result]] | None = None
        self.store.listeners[TtlChange] = self.timers.changed
        self.clock.lead(self.timers)

    def apply(self, *commands: Command) -> None:
        first = self.store.applied_index + 1
        self.store.apply_batch(list(enumerate(commands, first)))

    def expire(self, command: Command, done: Done[Result]) -> None:
        assert isinstance(command, KvExpire)
        self.entries += 1
        self.gone += [(round(self.now, 6), key) for key, _ in command.keys]
        if self.refuse:
            done(None, NoLeader(""))
        elif self.held is not None:
            self.held.append(done)
        else:
            self.apply(command)
            done(Result(True, 0), None)

    def run(self, seconds: float, tick_s: float = TICK_S) -> None:
        for _ in range(round(seconds / tick_s)):
            self.now += tick_s
            self.clock.tick()


@pytest.fixture
def leader() -> Leader:
    return Leader()


def test_key_expires_after_its_ttl_and_not_before(leader: Leader) -> None:
    """This also holds for a key written between two ticks."""
    leader.run(1)
    leader.now += 0.04
    began = leader.now
    leader.apply(put(b"a", 10))
    leader.run(20)
    [(when, key)] = leader.gone
    assert key == b"a"
    assert began + 9.999 <= when <= began + 10 + 2 * TICK_S


def test_rewriting_a_key_restarts_its_ttl(leader: Leader) -> None:
    leader.apply(put(b"a", 10))
    for _ in range(5):
        leader.run(8)
        leader.apply(put(b"a", 10))
    assert leader.gone == []
    leader.apply(put(b"a", 2))
    leader.run(3)
    assert len(leader.gone) == 1
    assert not leader.timers._since


@pytest.mark.parametrize("end", [KvSet(b"a", b"v"), KvDelete(b"a")], ids=repr)
def test_removing_the_ttl_or_the_key_cancels_the_timer(leader: Leader, end: Command) -> None:
    leader.apply(put(b"a", 10))
    leader.apply(end)
    assert not leader.timers._since
    leader.run(20)
    assert leader.gone == []


def test_process_pause_does_not_count_against_the_ttl(leader: Leader) -> None:
    """Writes that would have renewed the key could not be handled during the pause."""
    leader.apply(put(b"a", 10))
    leader.run(5)
    leader.now += 4
    leader.clock.tick()
    leader.run(3.5)
    assert leader.gone == []
    leader.run(1)
    assert len(leader.gone) == 1


def test_failed_expiry_is_retried(leader: Leader) -> None:
    leader.apply(put(b"a", 2))
    leader.refuse = True
    leader.run(5)
    assert 3 <= len(leader.gone) <= 4
    leader.refuse = False
    leader.run(2)
    assert leader.store.get(b"a") is None


def test_failed_expiry_is_not_retried_for_a_rewritten_key(leader: Leader) -> None:
    leader.apply(put(b"a", 2))
    leader.held = []
    leader.run(3)
    leader.apply(put(b"a", 10))
    leader.held[0](None, NoLeader(""))
    leader.run(9)
    assert len(leader.gone) == 1


def test_new_leader_restarts_the_ttls_that_have_no_mark(leader: Leader) -> None:
    leader.apply(*[put(b"%d" % number, 10) for number in range(3 * SCAN_BATCH_MAX)])
    leader.run(9)
    began = leader.now
    leader.clock.lead()
    leader.run(30)
    assert len(leader.gone) == 3 * SCAN_BATCH_MAX
    assert began + 9.999 <= min(when for when, _ in leader.gone)
    assert leader.store.count() == 0


def test_mass_expiry_uses_small_entries_and_a_limit_per_tick(leader: Leader) -> None:
    count = 4 * EXPIRY_BATCH_MAX
    leader.apply(*[put(b"%d" % number, 1) for number in range(count)])
    leader.run(1)
    gone: list[int] = []
    for _ in range(10):
        before = len(leader.gone)
        leader.run(TICK_S)
        gone.append(len(leader.gone) - before)
    assert max(gone) == EXPIRY_BATCH_MAX
    assert leader.store.count() == 0
    assert leader.entries >= count / 64


def test_nothing_is_proposed_while_earlier_expiries_are_in_flight(leader: Leader) -> None:
    leader.apply(*[put(b"%d" % number, 1) for number in range(3 * EXPIRY_BATCH_MAX)])
    leader.held = []
    leader.run(5)
    assert len(leader.gone) == EXPIRY_BATCH_MAX
    for done in leader.held:
        done(Result(True, 0), None)
    leader.run(5)
    assert len(leader.gone) == 2 * EXPIRY_BATCH_MAX
    leader.clock.lead()
    leader.run(5)
    assert len(leader.gone) == 3 * EXPIRY_BATCH_MAX, "an earlier term holds nothing back"


@pytest.mark.gate
@pytest.mark.integration
def test_heap_drops_deleted_keys(leader: Leader) -> None:
    for number in range(5_000):
        leader.apply(
            put(b"a%d" % (number % 10), 1000 + number % 7), KvDelete(b"a%d" % (number % 10))
        )
    assert len(leader.timers._deadlines._heap) < 2000


@pytest.mark.gate
@pytest.mark.integration
def test_heap_drops_superseded_deadlines(leader: Leader) -> None:
    for number in range(5_000):
        leader.apply(put(b"a", 1000 - number % 2 * 500))
    assert len(leader.timers._deadlines._heap) < 2000


def test_no_key_expires_early_under_random_writes(leader: Leader) -> None:
    """Compare a thousand random writes with a simple model of their deadlines."""
    rng = random.Random(7)
    due: dict[bytes, float] = {}
    for _ in range(1000):
        key = b"%d" % rng.randrange(30)
        leader.now += rng.random() * 0.1
        if rng.random() < 0.3:
            leader.apply(KvSet(key, b"v"))
            due.pop(key, None)
        else:
            ttl_s = rng.choice([0.5, 1.0, 3.0])
            leader.apply(put(key, ttl_s))
            due[key] = leader.now + ttl_s
        before = len(leader.gone)
        leader.clock.tick()
        for when, gone in leader.gone[before:]:
            assert due.pop(gone) <= when + 1e-6
    assert len(leader.gone) > 50
    assert check(leader.store) == []


# --- in a cluster


@pytest.fixture
def cluster() -> SimulatedCluster:
    """Three nodes, led by the first."""
    found = SimulatedCluster(3).found()
    found.led_by(0)
    found.run(0.1)
    return found


def test_key_written_through_any_node_expires_on_all_nodes(cluster: SimulatedCluster) -> None:
    cluster.submit(cluster.machines[2], put(b"a", 3))
    cluster.run(2.9)
    assert all(m.replica.store.get(b"a") is not None for m in cluster.machines)
    cluster.run(0.5)
    assert all(m.replica.store.get(b"a") is None for m in cluster.machines)
