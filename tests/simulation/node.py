"""A simulated machine: a persistent disk, and the successive processes that run on it.

Each process (a "life") runs the real replica, log, identity and snapshot code on the memory engine,
with a simulated clock, threads and network. The invariant checker sees all of its messages and writes.
"""

from __future__ import annotations

import copy
import random
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from kvnode import __version__
from kvnode.disk.journal import Operation
from kvnode.errors import (
    CorruptLog,
    DiskFailed,
    ForeignDirectory,
    InvariantBroken,
    KvnodeError,
    MustStop,
    Removed,
)
from kvnode.feature_levels import LEVEL
from kvnode.ports import Done, Hello, LogBase, Recovered, Scale
from kvnode.raft.messages import Message
from kvnode.raft.types import ZERO, HardState, Membership, NodeId, Term
from kvnode.replica.replica import Replica
from kvnode.replica.settings import ReplicaSettings
from kvnode.replica.state.restoring import Volume
from kvnode.scheduling.steps import Steps
from kvnode.store.engine import Rows, StagedBatch, Write
from kvnode.transport.handshake import PROTOCOL
from tests.simulation.checkers import Invariants, NoInvariants, Violation
from tests.store.memory import MemoryEngine, MemoryEngineFactory, StagedRows, taken
from tests.support.builds import CURRENT, Build
from tests.support.clock import NodeClock, World, derive
from tests.support.disk import Faults, SimCrash, SimDisk
from tests.support.network import Network, SimTransport
from tests.support.threads import SimJournal, SimWorker

DATA = "/data"
CAPACITY = 4 << 20
"""Volume size in bytes, small enough that log segments have the minimum size."""


Worked = Callable[[int], None]
"""Charges simulated CPU time for a number of records read or written."""


class _Engine(MemoryEngine):
    """A memory engine whose flush is subject to disk faults and crashes."""

    __slots__ = ("_sim_disk",)

    def __init__(self, engine_disk: Any, sim_disk: SimDisk) -> None:
        super().__init__(engine_disk)
        self._sim_disk = sim_disk

    def flush(self) -> None:
        self._sim_disk.operate("state", write=False, sync=True)
        super().flush()


class _SlowEngine(_Engine):
    """An engine that charges simulated time for each record. Snapshot reads are free."""

    __slots__ = ("_worked",)

    def __init__(self, engine_disk: Any, sim_disk: SimDisk, worked: Worked) -> None:
        super().__init__(engine_disk, sim_disk)
        self._worked = worked
        rows = self._rows

        def get(key: bytes) -> bytes | None:
            worked(1)
            value: bytes | None = rows.get(key)
            return value

        self.get = get

    def scan(self, start: bytes, stop: bytes | None, *, reverse: bool = False) -> Rows:
        for row in super().scan(start, stop, reverse=reverse):
            self._worked(1)
            yield row

    def write(self, batch: Sequence[Write]) -> None:
        self._worked(len(batch))
        super().write(batch)

    def writing(self, batch: Collection[Write], prepared: StagedBatch | None = None) -> Steps[None]:
        rows = list(batch)
        yield lambda: self._worked(len(rows))
        if isinstance(prepared, StagedRows):
            rows = prepared.rows + rows
        super().write(rows)

    def stage_in_steps(self, batch: Iterable[Write]) -> Steps[StagedBatch]:
        rows = yield from taken(batch)
        yield lambda: self._worked(len(rows))
        return StagedRows(rows)


class SimEngines(MemoryEngineFactory):
    """``EngineFactory`` whose flushes and switches are operations of the simulated disk."""

    __slots__ = ("_sim_disk", "_worked")

    def __init__(self, sim_disk: SimDisk, worked: Worked | None) -> None:
        super().__init__()
        self._sim_disk = sim_disk
        self._worked = worked

    def _engine(self, engine_disk: Any) -> MemoryEngine:
        if self._worked is None:
            return _Engine(engine_disk, self._sim_disk)
        return _SlowEngine(engine_disk, self._sim_disk, self._worked)

    def open_current(self) -> MemoryEngine:
        super().open_current()
        return self._engine(self._current)

    def create_next(self) -> MemoryEngine:
        self._sim_disk.operate("state", write=True)
        super().create_next()
        return self._engine(self._next)

    def switch_to_next(self) -> None:
        self._sim_disk.operate("state", write=False, sync=True)
        super().switch_to_next()

    def copy_disk(self) -> Any:
        """Return a copy of the engine's data for clones and rollbacks."""
        return copy.deepcopy(self._current)

    def restore(self, disk: Any) -> None:
        """Replace the engine's data with a copy from ``copy_disk``."""
        self._current = copy.deepcopy(disk)
        self._next = None


@dataclass
class SimEnvironment:
    """The environment that all nodes of a simulation share."""

    seed: int
    world: World
    network: Network
    invariants: Invariants
    settings: ReplicaSettings
    trace: Callable[[str], None]
    is_traced: bool
    """Whether tracing is enabled."""
    discover: Callable[[SimNode, Done[list[str]]], None]
    scale: Callable[[SimNode, Done[Scale]], None] | None
    """Queries the StatefulSet's desired size. None if the nodes are not in a StatefulSet."""
    disk_latency: Callable[[random.Random], float]
    record_s: float
    """Simulated CPU seconds per store record read or written."""
    new_node_id: Callable[[str], str]
    level: Callable[[], int]
    """Returns the cluster's committed feature level."""
    exited: Callable[[SimNode], None]
    """Called when a process exits on its own."""
    note: Callable[[str], None]
    """Increments a coverage counter."""
    ended: Callable[[SimNode], None]
    """Called when a process dies without power loss, so that its connections are reset."""
    started: Callable[[SimNode], None]
    applied: Callable[[SimNode], None]
    event: Callable[[SimNode, str, dict[str, Any]], None]
    """``started``, ``applied`` and ``event`` call the workload hooks of the same names."""


class SimNode:
    """A simulated machine with a stable name."""

    def __init__(self, around: SimEnvironment, ordinal: int) -> None:
        self.around = around
        self.name = f"kv-{ordinal}"
        self.rng = derive(around.seed, f"machine/{self.name}")
        self.disk = SimDisk(derive(around.seed, f"disk/{self.name}"))
        self.engines = self._new_engines()
        self._engines_of: NodeId | None = None
        self.life = 0
        self.rate = 1.0
        self.build: Build = CURRENT
        """The build that this machine runs."""
        self.version_since = 0.0
        """True time of the last change of build."""
        self.replica: Replica | None = None
        self.clock: NodeClock | None = None
        self.transport: SimTransport | None = None
        self.journal: SimJournal | None = None
        self.worker: SimWorker | None = None
        self.address_generation = 0
        self.ordinal = ordinal
        self.settings = around.settings
        if ordinal >= around.settings.bootstrap_expect:
            # Only the initial nodes may bootstrap. Otherwise, enough empty nodes could bootstrap a
            # second cluster while the first one is down.
            self.settings = replace(around.settings, bootstrap_expect=0)
        self.fatal: MustStop | None = None
        """The fatal error that stopped the current or last process."""
        self.expects_fatal = False
        """Whether a fault was injected that may stop the node."""
        self.decayed = False
        """Whether the disk was corrupted since the last successful start."""
        self.outdated = False
        """Whether the volume was rolled back or is a clone."""
        self.retired = False
        """Whether an operator removed the node, so that it must not be restarted."""
        self.applied = 0
        """The highest index whose digest was checked in the current process."""
        self._has_unreported_applies = False
        self._observed: tuple[Any, ...] | None = None
        """The Raft state at the last invariant check. The check is repeated only after a change."""
        self.blank()

    # -- the volume ---------------------------------------------------------------------------

    def repair(self) -> bool:
        """Clear the disk's faults, and return whether it had any."""
        sound = Faults(capacity=CAPACITY)
        had, self.disk.faults = self.disk.faults != sound, sound
        return had

    def roll_back(self, files: dict[str, bytes], engine: Any) -> None:
        """Replace the volume with an earlier copy."""
        self.repair()
        self.outdated = True
        self.disk.restore(files)
        self.engines = self._new_engines()
        self.engines.restore(engine)
        assert self._engines_of is not None
        self.around.invariants.forget_disk(self._engines_of)

    def twin(self, files: dict[str, bytes], engine: Any) -> SimNode:
        """Return a second machine with the same name and an earlier copy of this volume."""

        def ignore(*_: Any) -> None:
            """Hide the clone from the workloads."""

        around = replace(
            self.around,
            invariants=NoInvariants(),
            started=ignore,
            applied=ignore,
            event=ignore,
            ended=ignore,
            exited=ignore,
        )
        twin = SimNode(around, self.ordinal)
        twin.address_generation = 1000 + self.life
        twin.life = 1000 + self.life
        twin._engines_of = self._engines_of
        twin.roll_back(files, engine)
        return twin

    def blank(self) -> None:
        """Replace the volume with an empty one."""
        if self.settings.bootstrap_expect == 1 and self.around.invariants.membership is not None:
            # With bootstrap_expect=1 and empty discovery results, the node would bootstrap a second
            # cluster. An operator who wipes its volume must disable bootstrapping (decision 0006).
            self.settings = replace(self.settings, bootstrap_expect=0)
        self.repair()
        self.decayed = self.outdated = False
        self.disk.wipe()
        self.disk.mkdir(DATA)
        self.disk.sync_dir("/")
        self.engines = self._new_engines()

    def _new_engines(self) -> SimEngines:
        return SimEngines(self.disk, self._worked if self.around.record_s else None)

    def _worked(self, records: int) -> None:
        if self.clock is not None:
            self.clock.worked += records * self.around.record_s

    @property
    def address(self) -> str:
        """The address that the current process listens on."""
        return f"{self.name}.g{self.address_generation}:8300"

    @property
    def is_up(self) -> bool:
        """Whether a process is running or paused."""
        return self.replica is not None

    @property
    def node_id(self) -> NodeId | None:
        """The ID of the current incarnation, or None if the node is down."""
        return self.replica.raft.id if self.replica is not None else None

    # -- processes ----------------------------------------------------------------------------

    def change_version(self, build: Build) -> None:
        """Use another build from the next start onward."""
        if build is not self.build:
            self.build, self.version_since = build, self.around.world.now

    def start(self) -> bool:
        """Start a process. Return False if it died during startup and may be started again."""
        assert self.replica is None, "started twice"
        around = self.around
        self.life += 1
        self.fatal = None
        self.applied = 0
        self._has_unreported_applies = False
        self._observed = None
        clock = NodeClock(around.world, self.name, self.rate, start=self.rng.uniform(0, 1e6))
        self.clock = clock
        clock.after_event = self.check
        if self.rng.random() < 0.05:
            self.disk.crash_after = self.rng.randrange(40)
        try:
            self._open(clock)
        except SimCrash:
            around.trace(f"{self.name} died while starting")
            self._end_of_life(power_lost=self.rng.random() < 0.5)
            return False
        except MustStop as error:
            around.trace(f"{self.name} refused to start: {error}")
            self._end_of_life(power_lost=False)
            self.on_fatal(error)
            return False
        self.disk.crash_after = None
        self.decayed = False
        return True

    def _open(self, clock: NodeClock) -> None:
        around, disk, build = self.around, self.disk, self.build
        identities = build.module("disk.identity")
        rng = derive(around.seed, f"life/{self.name}/{self.life}")
        latency = derive(around.seed, f"latency/{self.name}/{self.life}")
        quarantine = build.module("disk.quarantine")
        check = quarantine.check_corruption_marker if build.is_current else quarantine.check_mark
        check(disk, DATA)
        opened = identities.open_identity(
            disk,
            DATA,
            self.name,
            lambda: around.new_node_id(self.name),
            lambda: 1 + rng.getrandbits(62),
        )
        identity = opened.identity
        if self._engines_of != identity.record.node_id:
            # A new incarnation starts with an empty state directory, because the old one was
            # quarantined.
            self.engines = self._new_engines()
            self._engines_of = identity.record.node_id
        journals = build.module("disk.journal")
        core, recovered = journals.open_journal(disk, f"{DATA}/raft", fresh=opened.fresh)
        if opened.fresh:
            identity = identity._replace(log_made=True)
            identities.write_identity(disk, DATA, identity)
        node_id = identity.record.node_id
        around.invariants.recovered(
            node_id, recovered.hard_state, recovered.base.last, recovered.entries
        )
        self.worker = SimWorker(clock, disk, rng, lambda: around.disk_latency(latency))
        self.journal = SimJournal(
            journals,
            core,
            clock,
            disk,
            rng,
            lambda: around.disk_latency(latency),
            lambda operation: self._writing(journals, node_id, operation),
            lambda operation: self._durable(journals, node_id, operation),
        )
        hello = Hello(
            PROTOCOL,
            identity.record.cluster_id,
            node_id,
            self.name,
            identity.record.boot,
            self.address,
            "",
            self.settings.bootstrap_expect,
            identity.record.runs,
            recovered.hard_state.term,
            recovered.base.last.index + len(recovered.entries),
        )
        if build.is_current:
            hello = hello._replace(
                level=LEVEL, cluster_level=identity.record.level, version=__version__
            )
        unpack = build.module("transport.framing").unpack_frame
        self.transport = SimTransport(around.network, self.name, hello, clock, self._sent, unpack)
        try:
            identity_file = build.module("disk.identity_store").IdentityFile
            replica = build.replica(
                settings=build.settings(self._settings()),
                identity=identity_file(disk, DATA, identity, self.worker),
                recovered=recovered,
                journal=self.journal,
                engines=self.engines,
                snapshots=build.module("disk.snapshots").FileSnapshotStore(
                    disk, f"{DATA}/snapshots"
                ),
                worker=self.worker,
                transport=self.transport,
                scheduler=clock,
                rng=rng,
                discover=lambda done: around.discover(self, done),
                scale=None if around.scale is None else partial(around.scale, self),
                on_fatal=self.on_fatal,
                trace=self._trace,
            )
        except BaseException:
            self.transport.stop()
            raise
        if build.is_current and (ord(self.name[-1]) + self.life) % 2:
            # Too little space for a second copy, so this node defers the keys of a restore.
            replica.restorer.volume = Volume(lambda: 1, reserve=1)
        log = replica.raft.log
        around.invariants.began(node_id, log.base, log.last_index)
        around.trace(
            f"{self.name} life {self.life} is {node_id} boot {identity.record.boot} "
            f"{replica.raft.describe()}"
        )
        self.replica = replica
        around.started(self)
        replica.start()

    def _settings(self) -> ReplicaSettings:
        """Return the settings for this process. With leases, election timeouts vary by a factor of 2."""
        settings = self.settings
        if settings.read_mode == "lease":
            draw = derive(self.around.seed, f"time-out/{self.name}/{self.life}")
            timeout_ms = settings.election_timeout_ms * draw.choice((1, 2))
            settings = replace(settings, election_timeout_ms=timeout_ms)
        return settings

    def _writing(self, journal: Any, node_id: NodeId, operation: Operation) -> None:
        if isinstance(operation, journal.Save):
            self.around.invariants.disk_writing(node_id, operation.entries)

    def _durable(self, journal: Any, node_id: NodeId, operation: Operation) -> None:
        invariants = self.around.invariants
        match operation:
            case journal.Save(hard_state, entries):
                if hard_state is not None:
                    invariants.disk_hard_state(node_id, hard_state)
                invariants.disk_entries(node_id, tuple(entries))
            case journal.Compact(base):
                invariants.disk_base(node_id, base.last, reset=False)
            case journal.Reset(base):
                invariants.disk_base(node_id, base.last, reset=True)

    def _sent(self, message: Message) -> None:
        if self.around.is_traced:
            self.around.trace(f"{self.name} sends {message!r}")
        self.around.invariants.sending(message)

    def _trace(self, event: str, fields: dict[str, Any]) -> None:
        self.around.trace(f"{self.name} {event} {fields}")
        self.around.note(f"event {event}")
        self.around.event(self, event, fields)
        if event == "completion_failed":
            raise Violation(f"{self.name}: a completion raised {fields}")

    def on_fatal(self, error: MustStop) -> None:
        """Check that a fatal error was expected, and exit the process in a separate event."""
        self.around.trace(f"{self.name} must stop: {type(error).__name__}: {error}")
        self.fatal = error
        if self._is_too_old(error):
            self.around.note("refused as too old")
            self.change_version(CURRENT)
            if self.replica is not None:
                self.around.world.after(0.0, self._exit)
            return
        expected = (
            isinstance(error, Removed)
            or (isinstance(error, DiskFailed) and self.expects_fatal)
            or (isinstance(error, CorruptLog) and (self.decayed or self.outdated))
        )
        if isinstance(error, InvariantBroken) or not expected:
            raise Violation(f"{self.name} stopped: {type(error).__name__}: {error}") from error
        if self.replica is not None:
            self.around.world.after(0.0, self._exit)

    def _is_too_old(self, error: MustStop) -> bool:
        """Return whether the released build was started after the feature level was raised.

        It must then stop, either at the data directory's format or at an unknown entry.
        """
        return (
            not self.build.is_current
            and self.around.level() > 0
            and isinstance(error, InvariantBroken | ForeignDirectory)
        )

    def _exit(self) -> None:
        self.kill(False)
        self.around.exited(self)

    def kill(self, power_lost: bool) -> None:
        """Kill the process immediately, interrupting any work in progress."""
        if self.replica is None:
            return
        self.around.trace(f"{self.name} is killed, power lost: {power_lost}")
        self.around.note(f"ended as {self.replica.raft.role.value}")
        self.replica.stopped = True  # Guarantee that no code of a dead process runs.
        assert self.journal is not None
        assert self.worker is not None
        self.journal.die()
        self.worker.die()
        self._end_of_life(power_lost=power_lost)

    def _end_of_life(self, *, power_lost: bool) -> None:
        if self.clock is not None:
            self.clock.kill()
        if self.transport is not None and not self.transport.stopped:
            self.transport.stop()
        self.replica = self.journal = self.worker = None
        self.disk.crash(lost=power_lost)
        if not power_lost:
            self.around.ended(self)
        else:
            self.engines.crash(self.rng.randint(0, self.engines.unsynced_batches()))

    def check(self) -> None:
        """Check the invariants after an event of this node."""
        replica = self.replica
        if replica is None:
            return
        invariants = self.around.invariants
        raft = replica.raft
        log = raft.log
        now = (raft.term, raft.role, log.commit_index, log.applied_index)
        if now != self._observed:
            invariants.observe(raft.id, raft)
            self._observed = now
        if invariants.newest_term > raft.term and self.settings.read_mode == "lease":
            lease = getattr(replica, "lease", None)  # The released build has no leases.
            if lease is not None and lease.holds():
                invariants.check_lease_is_exclusive(raft.id, raft.term)
        applied = replica.store.applied_index
        if applied != self.applied:
            if applied < self.applied:
                raise Violation(f"{self.name}: applied fell from {self.applied} to {applied}")
            for index in range(self.applied + 1, applied + 1):
                digest = replica.store.digest_at(index)
                if digest is not None:
                    invariants.applied(replica.raft.id, index, digest)
            self.applied = applied
            self._has_unreported_applies = True
        if self._has_unreported_applies:
            applier = replica.applier
            if applier.rebuilding or not getattr(applier, "is_busy", False):
                # Wait until the applier is idle, because notifying watchers can take several
                # iterations.
                self._has_unreported_applies = False
                self.around.applied(self)
        pending = replica.pending
        if pending.count < 0 or pending.bytes < 0:
            raise Violation(f"{self.name}: negative pending count or size: {pending.count}")


def empty_start() -> Recovered:
    """Return the recovered state of an empty disk."""
    return Recovered(HardState(Term(0), None), LogBase(ZERO, Membership()), [])


def is_retryable(error: KvnodeError) -> bool:
    """Return whether the error guarantees that the request had no effect."""
    return getattr(error, "took_effect", "no") == "no"
