"""Workload of change feed readers that move between nodes, and of historical reads.

The expected changes are computed from the oracle's state after each commit. A reader keeps only its
position. Any node must return exactly the changes after it, or correctly report that the position is
compacted. A streaming feed waits on a node's watches like the HTTP feeds do, resumes from
``Watches.settled``, and must not miss a change either.

Clients also purge the history. Once a node has applied a purge, it must return none of the earlier
values of those keys, but still every change, the current values, and the values of all other keys.
The same holds for values that expire. Whatever one clock shows, none expires early, and all do in the end.
"""

from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from kvnode.errors import Compacted, KvnodeError, ValuePurged
from kvnode.server.core.feature_levels import level_of
from kvnode.server.core.features import Feature
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.history import Changes, HistoryChange, Position, TrimHistory
from kvnode.server.core.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.server.core.store.commands.purge import ExpireValues, PurgeHistory, SweepFiles
from kvnode.server.core.store.commands.txn import Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.records import KV, KVPair, decode_key, key_range
from kvnode.server.core.store.results import Value
from kvnode.server.core.store.store import Store
from kvnode.server.core.store.stored_changes import stored_changes, value_in
from kvnode.server.replication.replica.clocks.leader_clock import STEP_MAX_S
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.workloads.base import Workload
from tests.support.clock import derive
from tests.support.raft.checkers import Violation

WINDOWS = (5, 30, 200, 100_000)
"""History size limits, of which each seed picks one."""
WEEK_S = 7 * 86_400.0
_WRONG_S = 3600
"""A wrong clock is off by more than this."""
_PREFIXES = (b"", b"f/", b"f/1", b"k/", b"k/0", b"nothing/")
_KEYS = tuple(b"f/%d" % number for number in range(4))


class _Read(NamedTuple):
    """A node's response to a change feed read."""

    part: Changes | None
    """None if the position is compacted or ahead of the node."""
    floor: int
    applied: int


class _Past(NamedTuple):
    """A node's response to a historical read."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    found: bool
    pair: KVPair | None
    floor: int
    applied: int
    is_purged: bool = False


@dataclass
class _Reader:
    """A client's position in the change history."""

    prefix: bytes
    position: Position | None = None
    busy: bool = False


class ChangeFeed(Workload):
    """Writes under ``f/``, and checks the change feed for all keys."""

    name = "change feed"
    commands = (ExpireValues, PurgeHistory, SweepFiles, TrimHistory)

    def __init__(self, bench: Bench) -> None:
        super().__init__(bench)
        self._readers = [_Reader(prefix) for prefix in _PREFIXES]
        self._rows: dict[bytes, bytes] = {}
        """The oracle's encoded rows, kept to avoid decoding unchanged ones again."""
        self._state: dict[bytes, KVPair] = {}
        self._changes: list[tuple[int, bytes, KVPair | None, KVPair | None]] = []
        self._order: list[tuple[int, bytes]] = []
        """The index and key of each expected change."""
        self._purged_at: dict[tuple[bytes, int], int] = {}
        """The index of the purge that erased a value, by its key and modify index."""
        self._made_at: dict[int, float] = {}
        """The time of each entry: that of its stamp, or of its commit if the stamp is wrong."""

    @classmethod
    def window(cls, seed: int) -> int:
        """Return the history size limit for a seed."""
        return WINDOWS[seed % len(WINDOWS)]

    @classmethod
    def keep_s(cls, seed: int) -> float:
        """Return the age limit of values for a seed."""
        return derive(seed, "workload/change feed/keep").choice((3.0, 10.0, WEEK_S))

    # -- expected changes -------------------------------------------------------------------------

    def committed(self, index: int, command: Command, value: Value) -> None:
        now, stamped_at = self.bench.now, self.bench.stamped_at
        self._made_at[index] = stamped_at if now - _WRONG_S < stamped_at < now else now
        if isinstance(command, TrimHistory):
            self.bench.note("history trimmed")
            return
        if isinstance(command, ExpireValues):
            self._expired(index, command)
        if isinstance(command, PurgeHistory):
            for _, key, old, _ in self._changes:
                is_selected = key.startswith(command.key) if command.tree else key == command.key
                if is_selected and old is not None and old.value:
                    self._purged_at.setdefault((key, old.modify_index), index)
        rows = dict(self.bench.oracle.engine.scan(*key_range(KV, b"")))
        if rows == self._rows:
            return
        changed = {raw for raw, _ in rows.items() ^ self._rows.items()}
        self._rows = rows
        for raw in sorted(changed):
            key, record = raw[1:], rows.get(raw)
            old = self._state.pop(key, None)
            new = None if record is None else decode_key(raw, record)
            if new is not None:
                self._state[key] = new
            if old != new:
                self._changes.append((index, key, old, new))
                self._order.append((index, key))

    def _expired(self, index: int, command: ExpireValues) -> None:
        bench = self.bench
        for changed_at, key in command.changes:
            made_at = self._made_at[changed_at]
            age_s = bench.now - made_at
            most_s = age_s * bench.clock_rate_max + bench.steps_since(made_at) * STEP_MAX_S
            # For the last release, a wrong time of day and a jump of the monotonic clock are two faults.
            is_excused = bench.swarm.release and "wrong_time" in bench.swarm.faults
            if most_s < bench.swarm.history_keep_s and not (
                is_excused and bench.steps_since(made_at)
            ):
                raise Violation(f"the value of {key!r} at {changed_at} expired after {age_s:.1f} s")
            if (old := self._as_of(key, changed_at - 1)) is not None:
                self._purged_at.setdefault((key, old.modify_index), index)

    def missing(self) -> str | None:
        oracle = self.bench.oracle
        if (
            self.bench.swarm.history_keep_s < WEEK_S
            and oracle.level() >= Feature.VALUE_EXPIRY.level
        ):
            for index, key, revision in stored_changes(oracle.past()):
                if key in _KEYS and value_in(key, revision.record):
                    return f"the value of {key!r} at {index} to expire"
        return None

    def _is_purged(self, pair: KVPair | None, applied: int) -> bool:
        return (
            pair is not None
            and self._purged_at.get((pair.key, pair.modify_index), applied + 1) <= applied
        )

    def _visible(self, pair: KVPair | None, applied: int) -> tuple[KVPair | None, bool]:
        """Return a pair as a node at index ``applied`` must report it, and whether it is purged."""
        if not self._is_purged(pair, applied):
            return pair, False
        self.bench.note("purged value read")
        return pair._replace(value=b""), True

    def _check_past(self, key: bytes, past: _Past) -> None:
        if past.found and past.index < past.floor:
            self.bench.note("retained value read")
        if not past.found and past.floor <= past.index:
            raise Violation(f"{key!r} at {past.index}: known {past.found}, from {past.floor}")
        pair = self._as_of(key, past.index)
        expected = (None, True) if self._is_purged(pair, past.applied) else (pair, False)
        if past.found and (past.pair, past.is_purged) != expected:
            raise Violation(f"{key!r}: got {past}, expected {expected}")

    def _between(
        self, since: Position, until: Position, prefix: bytes
    ) -> list[tuple[int, bytes, KVPair | None, KVPair | None]]:
        start, stop = (bisect_right(self._order, _as_key(at)) for at in (since, until))
        return [change for change in self._changes[start:stop] if change[1].startswith(prefix)]

    def _as_of(self, key: bytes, index: int) -> KVPair | None:
        """Return a key's value at an index: the old value of its next change, or the current value."""
        for change in self._changes[bisect_left(self._order, (index + 1, b"")) :]:
            if change[1] == key:
                return change[2]
        return self._state.get(key)

    def _check(self, who: str, reader: _Reader, since: Position, read: _Read) -> None:
        """Compare a response with the expected changes, and advance the reader's position."""
        low = since.index if since.key is None else since.index - 1
        if read.part is None:
            if read.floor <= low <= read.applied:
                raise Violation(f"{who}: {since} is wrongly reported as compacted at {read.floor}")
            if low > read.applied:
                raise Violation(f"{who}: {since} is ahead of {read.applied}, and was read before")
            if low < read.floor:
                self.bench.note("feed was compacted")
                reader.position = None
            return
        if not read.floor <= low:
            raise Violation(f"{who}: changes from {since}, below the window at {read.floor}")
        reported = [_plain(change) for change in read.part.found]
        truth = [
            (index, key, self._visible(old, read.applied), self._visible(new, read.applied))
            for index, key, old, new in self._between(since, read.part.position, reader.prefix)
        ]
        if reported != truth:
            raise Violation(
                f"{who}: {reader.prefix!r} from {since}: got {reported}, expected {truth}"
            )
        if read.part.complete and read.part.position != (read.applied, None):
            raise Violation(f"{who}: complete at {read.part.position}, applied {read.applied}")
        reader.position = read.part.position
        self.bench.note("feed read")

    # -- clients ----------------------------------------------------------------------------------

    def turn(self, client: Client) -> None:
        node = client.rng.choice(self.bench.up())
        dice = client.rng.random()
        free = [reader for reader in self._readers if not reader.busy]
        if dice < 0.03 and node.level >= level_of(PurgeHistory(b"")):
            purge = PurgeHistory(self.rng.choice(_PREFIXES), tree=self.rng.random() < 0.5)
            self.bench.write(client, node, purge)
        elif dice < 0.4 or not free:
            self.bench.write(client, node, self._draw(client))
        elif dice < 0.85:
            self._read_on(client, node, client.rng.choice(free))
        else:
            self._look_back(client, node)

    def _draw(self, client: Client) -> Command:
        rng = client.rng
        key, value = rng.choice(_KEYS), b"%d" % rng.randrange(5)
        kind = rng.randrange(10)
        if kind < 6:
            return KvSet(key, value)
        if kind < 7:
            return KvDelete(key)
        if kind < 8:
            return KvDeleteTree(rng.choice((b"f/", b"f/1")))
        verbs = [
            (rng.choice((Verb.SET, Verb.SET, Verb.DELETE)), key) for key in rng.sample(_KEYS, 3)
        ]
        verbs.append((Verb.SET, key))
        return Txn(tuple(TxnOp(verb, name, value) for verb, name in verbs), 1000)

    def _read_on(self, client: Client, node: SimNode, reader: _Reader) -> None:
        since, rows_max = reader.position, client.rng.choice((1, 3, 1000))
        reader.busy = True

        def look(store: Store) -> _Read:
            if since is None:
                at = Position(store.applied_index, None)
                return _Read(
                    Changes((), at, True, True), store.history_floor(), store.applied_index
                )
            return _changes(store, since, reader.prefix, rows_max)

        def on_response(read: _Read | None, error: KvnodeError | None) -> None:
            reader.busy = False
            if read is None:
                return  # Keep the position and retry later.
            if since is None:
                assert read.part is not None, "a new feed starts at the current position"
                reader.position = read.part.position
            else:
                self._check(node.name, reader, since, read)

        self.bench.read(
            client, node, f"changes of {reader.prefix!r} from {since}", look, on_response
        )

    def _look_back(self, client: Client, node: SimNode) -> None:
        key = client.rng.choice(_KEYS)
        back = client.rng.choice((0, 1, 5, 40))

        def look(store: Store) -> _Past:
            return _past(store, key, max(0, store.applied_index - back))

        def on_response(past: _Past | None, error: KvnodeError | None) -> None:
            if past is not None:
                self._check_past(key, past)
                self.bench.note("past read")

        self.bench.read(client, node, f"{key!r} {back} back", look, on_response)

    # -- streaming feeds --------------------------------------------------------------------------

    def started(self, node: SimNode) -> None:
        assert node.replica is not None
        for prefix in (b"f/", b"k/"):
            position = Position(node.replica.store.applied_index, None)
            self._park(node, _Reader(prefix, position))

    def _park(self, node: SimNode, reader: _Reader) -> None:
        replica = node.replica
        assert replica is not None
        watches = replica.watches
        assert reader.position is not None, "set before the feed waits"
        has_read_all = reader.position.index >= watches.settled

        def woken(_index: int) -> None:
            assert reader.position is not None, "set before the feed waits"
            if has_read_all and watches.settled > reader.position.index:
                settled = Position(watches.settled, None)
                if missed := self._between(reader.position, settled, reader.prefix):
                    raise Violation(f"{node.name}: settled at {settled.index}, without {missed}")
                reader.position = settled
            self.bench.in_process(
                node, self.rng.uniform(0, 0.2), partial(self._notify, node, reader)
            )

        watches.watch(reader.prefix, is_prefix=True, callback=woken)

    def _notify(self, node: SimNode, reader: _Reader) -> None:
        assert node.replica is not None, "this runs in its process"
        store = node.replica.store
        # A node that has discarded its state is behind its feeds, which wait for the new state.
        while not store.is_discarded:
            since = reader.position
            assert since is not None, "set below"
            read = _changes(store, since, reader.prefix, 2)
            self._check(f"feed at {node.name}", reader, since, read)
            if reader.position is None:
                reader.position = Position(store.applied_index, None)
                break
            if read.part is None or read.part.complete:
                break
        self._park(node, reader)

    def _check_ranges(self, store: Store) -> None:
        """At every index that is in reach, each key is listed exactly or reported as missing."""
        past = store.past()
        candidates = [raw[1:] for raw in past.candidates(*key_range(KV, b""), reverse=False) if raw]
        known = sorted({key for _, key in self._order})
        indexes = range(past.retention.reach, store.data_index + 1)
        for index in self.rng.sample(indexes, min(5, len(indexes))):
            gaps = past.gaps_after(past.at_index(index))
            for key in self.rng.sample(known, min(20, len(known))):
                self._check_past(key, _past(store, key, index))
                is_covered = any(gap.covers(key) for gap in gaps)
                if self._as_of(key, index) and key not in candidates and not is_covered:
                    raise Violation(f"the keys at {index} lack {key!r}, and no gap covers it")

    def finish(self, store: Store) -> None:
        if isinstance(store, Store):  # the stores of releases read no ranges in the past
            self._check_ranges(store)
        for reader in self._readers:
            while (since := reader.position) is not None:
                read = _changes(store, since, reader.prefix, 2)
                self._check("at the end", reader, since, read)
                if read.part is None or read.part.complete:
                    break
        floor, applied = store.history_floor(), store.applied_index
        for key in _KEYS:
            for index in range(floor, applied + 1, 1 + (applied - floor) // 50):
                self._check_past(key, _past(store, key, index))


def _past(store: Store, key: bytes, index: int) -> _Past:
    window = (store.history_floor(), store.applied_index)
    try:
        return _Past(index, True, store.as_of(key, index), *window)
    except ValuePurged:
        return _Past(index, True, None, *window, is_purged=True)
    except Compacted:
        return _Past(index, False, None, *window)


def _changes(store: Store, since: Position, prefix: bytes, rows_max: int) -> _Read:
    try:
        part = store.changes(since, prefix, rows_max=rows_max)
    except Compacted:
        part = None
    return _Read(part, store.history_floor(), store.applied_index)


def _plain(change: HistoryChange) -> tuple[object, ...]:
    change = HistoryChange(*change)  # Earlier releases have fewer fields.
    return (
        change.index,
        change.key,
        (change.old, change.is_old_purged),
        (change.new, change.is_new_purged),
    )


def _as_key(position: Position) -> tuple[int, bytes]:
    index, key = position
    return (index, key) if key is not None else (index + 1, b"")
