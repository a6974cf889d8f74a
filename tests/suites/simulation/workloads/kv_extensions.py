"""Workload for kvnode's extensions: key TTLs, idempotent counter increments and prefix moves.

An independent model checks these invariants against the log order and true time:

- A key expires only after its full TTL has passed since its client sent it, under any leader and with
  one wrong wall clock. A rewritten key does not expire at its old deadline.
  It is late by a bounded part of the time in which the cluster served.
  After faults stop, every key with a TTL eventually expires.
- A retried write with an idempotency key is applied once. Each counter value is returned for one
  idempotency key only, and the counter equals the number of those keys.
- Five keys move between two prefixes, and every read on any node sees all five under one prefix.
"""

from dataclasses import dataclass

from kvnode.errors import KvnodeError
from kvnode.server.core.features import Feature
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.idempotency import Idempotent, ReapIdempotencyKeys
from kvnode.server.core.store.commands.kv import KvDelete, KvSet
from kvnode.server.core.store.commands.kv_batch import KeyWrite, KvBatch
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.commands.kv_counter import KvAdd
from kvnode.server.core.store.commands.kv_expiry import (
    KvCountdowns,
    KvDeadlines,
    KvExpire,
    MarkTime,
)
from kvnode.server.core.store.commands.sessions import KvPut
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.results import Result, Value
from kvnode.server.core.store.store import Store
from kvnode.server.replication.replica.clocks.key_timers import Timed
from kvnode.server.replication.replica.clocks.leader_clock import STEP_MAX_S
from kvnode.server.replication.replica.facade import Consistency
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.workloads.base import Workload
from tests.support.raft.checkers import Violation
from tests.support.store.reads import list_keys

COUNTER = b"n/counter"
TIMED_KEYS = 5
SIDES = (b"m/a/", b"m/b/")
NAMES = tuple(b"%d" % number for number in range(5))
MARK_GAP_S = 1.5
LATE_S = 5.0
OPEN_MAX = 12
"""Limit on writes with an unknown outcome that are being retried."""


@dataclass
class _Time:
    """The TTL state of one key."""

    index: int
    """Index of the entry that started the TTL."""
    began: float
    """True time at which the client sent it."""
    ttl_s: float
    served_s: float = 0.0
    """True time in which marks kept coming, since the write or the last outage."""


class KvExtensions(Workload):
    """Checks key expiry, idempotent writes and the atomicity of moves."""

    name = "beyond consul"
    commands = (
        KvPut,
        KvAdd,
        KvBatch,
        KvCopy,
        KvExpire,
        KvCountdowns,
        KvDeadlines,
        MarkTime,
        Idempotent,
        ReapIdempotencyKeys,
    )

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._numbers = 0
        self._times: dict[bytes, _Time] = {}
        self._sent: dict[int, float] = {}
        """When each write with a TTL was sent, by its unique nanoseconds."""
        self._open: dict[bytes, Idempotent] = {}
        """Increments that the client is still retrying, whether or not they were applied."""
        self._done: dict[bytes, int] = {}
        """Maps each idempotency key to the counter value that its write returned."""
        self._forgotten = 0
        """Number of idempotency keys that the leader has expired."""
        self._last_mark = 0.0, 0
        """The true time of the last mark, and its ``resumed``."""
        self._moving = False
        """Whether the keys to be moved have been created."""

    # -- operations ---------------------------------------------------------------------------

    def turn(self, client: Client) -> None:
        node = client.rng.choice(self.bench.up())
        kind = client.rng.choices(("count", "time", "move", "look"), (5, 4, 3, 3))[0]
        if kind == "count":
            self._count(client, node)
        elif kind == "time":
            self._write_timed(client, node)
        elif kind == "look" and self._moving:
            self._look(client, node)
        else:
            self._move(client, node)

    def _count(self, client: Client, node: SimNode) -> None:
        """Increment the counter, or retry an unacknowledged increment on any node."""
        if self._open and (len(self._open) >= OPEN_MAX or client.rng.random() < 0.6):
            once = client.rng.choice(list(self._open.values()))
            self.bench.note("write sent again")
        else:
            self._numbers += 1
            key = b"%d" % self._numbers
            once = Idempotent(key, key.zfill(16), 10**6, 1024, KvAdd(COUNTER, 1))
            self._open[key] = once

        def on_result(result: Result | None, _error: KvnodeError | None) -> None:
            if result is None:
                return
            self._open.pop(once.key, None)
            if result.value != self._done.get(once.key) and not self._forgotten:
                known = self._done.get(once.key)
                raise Violation(f"write {once.key!r} returned {result.value}, expected {known}")

        self.bench.write(client, node, once, on_result, f"count as {once.key!r}")

    def _write_timed(self, client: Client, node: SimNode) -> None:
        rng = client.rng
        key = b"x/%d" % rng.randrange(TIMED_KEYS)
        # A timer that starts early shows only if its TTL ends just before a tick.
        ttl_ns = int(rng.choice((0.299, 0.999, 2.0, 4.0, 8.0)) * 1e9) + len(self._sent)
        self._sent[ttl_ns] = self.bench.now
        if ttl_ns > 8e9:  # few writes reach this key, so that it outlives leaders
            key += b"/%d" % rng.randrange(TIMED_KEYS)
        value = rng.choice((b"same", b"other"))
        commands: tuple[Command, ...] = (
            KvPut(key, value, ttl_ns=ttl_ns),
            KvSet(key, value),
            KvDelete(key),
        )
        command = rng.choices(commands, (8, 1, 1))[0]
        if not len(self._sent) % 10 and node.level >= Feature.CLUSTER_TIME.level:
            command = KvDeadlines(
                tuple(self._times)
            )  # a leader does this only for much longer TTLs
        self.bench.write(client, node, command)

    def _move(self, client: Client, node: SimNode) -> None:
        if not self._moving:
            ops = [TxnOp(Verb.CHECK_NOT_EXISTS, side + NAMES[0]) for side in SIDES]
            ops += [TxnOp(Verb.SET, SIDES[0] + name, name) for name in NAMES]
            self.bench.write(client, node, Txn(tuple(ops), 0), text="put what moves")
            return
        source, target = client.rng.sample(SIDES, 2)
        command: Command = KvCopy(source, target, True, True, False, None, 100, 10_000, 100)
        pair = self.bench.oracle.get(source + NAMES[0])
        if pair is not None and pair.modify_index % 2 and node.level >= Feature.BATCHES.level:
            writes = [KeyWrite(target + name, 0, name) for name in NAMES]
            writes += [KeyWrite(source + name, pair.modify_index, None) for name in NAMES]
            command = KvBatch(tuple(writes))
        self.bench.write(client, node, command, text=f"move {source!r} to {target!r}")

    def _look(self, client: Client, node: SimNode) -> None:
        def look(store: Store) -> list[bytes]:
            return list(list_keys(store, b"m/"))

        def seen(keys: list[bytes] | None, _error: KvnodeError | None) -> None:
            if keys:
                self._check_side(keys, f"a look at {node.name}")

        consistency = client.rng.choice((Consistency.DEFAULT, Consistency.STALE))
        self.bench.read(client, node, f"look {consistency.value}", look, seen, consistency)

    # -- time ---------------------------------------------------------------------------------

    def started(self, node: SimNode) -> None:
        """Intercept the node's key expiry proposals."""
        assert node.replica is not None
        timers = node.replica.timers.key_timers
        propose = timers._expire

        def watched(keys: tuple[Timed, ...]) -> None:
            for key, since in keys:
                self._check_time(node, key, since)
            propose(keys)

        timers._expire = watched

    def _check_time(self, node: SimNode, key: bytes, since: int) -> None:
        """Check that the TTL can have elapsed on some clock when a leader proposes an expiry."""
        time = self._times.get(key)
        if time is None or time.index != since:
            return  # The key was rewritten, so the entry will not delete it.
        bench, began = self.bench, time.began
        most = (bench.now - began) * bench.clock_rate_max
        most += bench.steps_since(began) * STEP_MAX_S
        bench.note("key expired")
        if most < time.ttl_s - 1e-6:
            raise Violation(f"{node.name} deletes {key!r} of {time} at {bench.now}")

    def _check_lateness(self, resumed: int) -> None:
        bench, (marked_at, before) = self.bench, self._last_mark
        self._last_mark, gap_s = (bench.now, resumed), bench.now - marked_at
        for key, time in self._times.items():
            time.served_s += gap_s if gap_s <= MARK_GAP_S else 0
            time.served_s *= resumed == before
            if time.served_s * bench.clock_rate_min > time.ttl_s + LATE_S:
                raise Violation(f"{key!r} of {time} has not expired at {bench.now}")

    # -- the log ------------------------------------------------------------------------------

    def committed(self, index: int, command: Command, value: Value) -> None:
        match command:
            case Idempotent(key=key):
                self._counted(index, key, value)
            case ReapIdempotencyKeys():
                assert isinstance(value, int)
                self._forgotten += value
            case KvPut(key=key, ttl_ns=ttl_ns):
                self._times[key] = _Time(index, self._sent[ttl_ns], ttl_ns / 1e9)
            case KvSet(key=key) | KvDelete(key=key):
                self._times.pop(key, None)
            case MarkTime(time):
                self._check_lateness(time.resumed)
            case KvExpire(keys):
                self._expired(index, keys, value)
            case KvCopy(source=source) if source.startswith(b"m/"):
                self.bench.note("prefix moved" if value == len(NAMES) else "move refused")
                if value is True or (isinstance(value, int) and value != len(NAMES)):
                    raise Violation(f"{index}: {command} moved {value}")
                self._check_side(list(list_keys(self.bench.oracle, b"m/")), f"entry {index}")
            case KvBatch():
                self._check_side(list(list_keys(self.bench.oracle, b"m/")), f"entry {index}")
            case Txn():
                self._moving = self._moving or bool(list_keys(self.bench.oracle, b"m/"))
            case _:
                pass

    def _counted(self, index: int, key: bytes, value: Value) -> None:
        if self._forgotten:
            return  # After a clock jump expired the idempotency key, a retry is a new write.
        expected = self._done.setdefault(key, len(self._done) + 1)
        if value != expected:
            raise Violation(f"{index}: write {key!r} returned {value}, expected {expected}")

    def _expired(self, index: int, keys: tuple[Timed, ...], value: Value) -> None:
        gone = 0
        for key, since in keys:
            time = self._times.get(key)
            if time is not None and time.index == since:
                del self._times[key]
                gone += 1
            elif key in self._times and self.bench.oracle.get(key) is None:
                raise Violation(f"{index}: {key!r} was deleted, though written after {since}")
        if value != gone:
            raise Violation(f"{index}: {value} keys expired, expected {gone}")

    def _check_side(self, keys: list[bytes], where: str) -> None:
        if not any(keys == [side + name for name in NAMES] for side in SIDES):
            raise Violation(f"{where} saw a partial move: {keys}")

    # -- the end ------------------------------------------------------------------------------

    def missing(self) -> str | None:
        return f"the expiry of {next(iter(self._times))!r}" if self._times else None

    def finish(self, store: Store) -> None:
        pair = store.get(COUNTER)
        if self._forgotten:
            self.bench.note("writes forgotten")
        elif (0 if pair is None else int(pair.value)) != len(self._done):
            raise Violation(f"{pair} after {len(self._done)} writes")
        elif store.idempotency_key_count() != len(self._done):
            raise Violation(f"{store.idempotency_key_count()} keys of {len(self._done)} writes")
        if store.ttls():
            raise Violation(f"{store.ttls()} should be gone")
