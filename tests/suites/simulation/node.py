"""A machine of the simulator. The invariant checker sees all of its messages, writes and events."""

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from kvnode.errors import (
    CorruptLog,
    DiskFailed,
    DiskFull,
    ForeignDirectory,
    InvariantBroken,
    KvnodeError,
    MustStop,
    Removed,
)
from kvnode.server.agent.settings import fit_to_size
from kvnode.server.core.raft.messages import Message
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.disk.journal import Operation
from kvnode.server.replication.ports import Recovered
from kvnode.server.replication.replica.replica import Replica
from kvnode.server.replication.replica.settings import ReplicaSettings
from kvnode.server.replication.space.quarantine_cleanup import RECEIPT_NAME
from tests.suites.simulation.lifecycle_checker import LifecycleChecker
from tests.support.builds import CURRENT, Build
from tests.support.clock import NodeClock, derive
from tests.support.disk import SimCrash
from tests.support.engines import SimEngines
from tests.support.machine import Machine
from tests.support.raft.checkers import NoInvariants, Violation

if TYPE_CHECKING:
    from tests.suites.simulation.cluster import Simulation

CAPACITY = 4 << 20
"""Volume size in bytes, small enough that log segments are small too."""


class SimNode(Machine):
    """A machine with random timing and crashes. Its ``replica`` is None while it is down."""

    cluster: Simulation
    wake_up_s = 0.00002

    def __init__(self, cluster: Simulation, ordinal: int) -> None:
        super().__init__(cluster, f"kv-{ordinal}")
        self.ordinal = ordinal
        self.invariants = cluster.invariants
        self.notify = cluster.notify
        self.rng = derive(cluster.seed, f"machine/{self.name}")
        self.rate = 1.0
        self.version_since = 0.0
        """True time of the last change of build."""
        self.replica: Replica | None = None
        self.clock: NodeClock | None = None
        self.address = self.previous_address = f"{self.name}.g0:8300"
        self._moves = 0
        if "scale" in cluster.swarm.faults:
            self.scale = partial(cluster.desired_scale, self)
        if ordinal >= self.settings.bootstrap_expect:
            # Only the initial nodes may bootstrap. Otherwise, enough empty nodes could bootstrap a
            # second cluster while the first one is down.
            self.settings = replace(self.settings, bootstrap_expect=0)
        if "large_values" in cluster.swarm.faults:
            self.settings = fit_to_size(
                replace(self.settings, log_bytes_max=CAPACITY // 16), CAPACITY
            )
        self.on_state_discarded = lambda: None
        self._waits_for_space = False
        self.expects_fatal = False
        """Whether a fault was injected that may stop the node."""
        self.decayed = False
        """Whether the disk was corrupted since the last successful start."""
        self.outdated = False
        """Whether the volume was rolled back or is a clone."""
        self.retired = False
        """Whether an operator removed the node, so that it must not be restarted."""
        self.repair()

    # -- the volume ---------------------------------------------------------------------------

    def repair(self) -> bool:
        """Clear the disk's faults, and return whether it had any."""
        disk = self.disk
        was_faulty = disk.fails_writes or disk.fails_syncs or disk.capacity != CAPACITY
        disk.fails_writes, disk.fails_syncs, disk.capacity = False, False, CAPACITY
        return was_faulty

    def corrupt(self, path: str, at: int, data: bytes) -> None:
        """Overwrite a part of a file at rest. The file does not grow."""
        old = self.disk.inode(path).data
        self.disk.overwrite(path, (old[:at] + data + old[at + len(data) :])[: len(old)])
        self.decayed = True
        self.cluster.note("file corrupted")

    def roll_back(self, files: Any, engine: Any) -> None:
        """Replace the volume with an earlier copy."""
        self.repair()
        self.outdated = True
        self.disk.restore(files)
        self.engines.restore(engine)
        self.invariants.forget_disk(self._last_id)

    def twin(self, files: Any, engine: Any) -> SimNode:
        """Return a second machine with an earlier copy of this volume, hidden from checks and workloads."""
        twin = SimNode(self.cluster, self.ordinal)
        twin.invariants, twin.notify = NoInvariants(), lambda *_: None
        twin.life = 1000 + self.life
        twin.address = f"{self.name}.g{twin.life}:8300"
        twin.roll_back(files, engine)
        return twin

    def wipe(self) -> None:
        if self.settings.bootstrap_expect == 1 and self.invariants.membership is not None:
            # With bootstrap_expect=1 and empty discovery results, the node would bootstrap a second
            # cluster. An operator who wipes its volume must disable bootstrapping (decision 0006).
            self.settings = replace(self.settings, bootstrap_expect=0)
        self.repair()
        self.decayed = self.outdated = False
        super().wipe()

    def _quarantine_engine(self, directory: str) -> None:
        """Act as an operator who empties the copies that the node will not delete."""
        super()._quarantine_engine(directory)
        if not self.build.is_current or not self.disk.exists(f"{directory}/{RECEIPT_NAME}"):
            for name in self.disk.listdir(directory):
                self.disk.remove_tree(f"{directory}/{name}")

    def _new_engines(self) -> SimEngines:
        return SimEngines(self.disk, self._worked if self.cluster.swarm.record_s else None)

    def _new_node_id(self) -> str:
        return f"{self.name}.{next(self.cluster.node_numbers)}"

    def _worked(self, records: int) -> None:
        self.clock.worked += records * self.cluster.swarm.record_s

    def disk_latency(self) -> float:
        swarm, rng = self.cluster.swarm, self._latency_rng
        took = swarm.disk_latency_s * rng.uniform(0.5, 2.0)
        if swarm.disk_stall and rng.random() < swarm.disk_stall:
            took *= 100
        return min(took, 2.0)

    @property
    def node_id(self) -> NodeId | None:
        """The ID of the current incarnation, or None if the node is down."""
        return self.replica.raft.id if self.replica is not None else None

    # -- processes ----------------------------------------------------------------------------

    def move(self) -> None:
        """Use a new address from the next start onward."""
        self._moves += 1
        self.previous_address, self.address = self.address, f"{self.name}.g{self._moves}:8300"

    def change_version(self, build: Build) -> None:
        """Use another build from the next start onward."""
        if build is not self.build:
            self.build, self.version_since = build, self.cluster.world.now
            self.level = build.level if build.is_current else self.cluster.swarm.release_level

    def start(self) -> Replica | None:
        """Start a process. Return None if it died during startup and may be started again."""
        cluster = self.cluster
        if self._waits_for_space and self.free_bytes() < self.thresholds.restart:
            return None
        self._waits_for_space = False
        self._share_volume()
        self.applied = 0
        """The highest index whose digest was checked in the current process."""
        self._has_unreported_applies = False
        self._life_checker = LifecycleChecker()
        self._observed: tuple[Any, ...] | None = None
        """The Raft state at the last invariant check. The check is repeated only after a change."""
        self._latency_rng = derive(cluster.seed, f"latency/{self.name}/{self.life + 1}")
        self.clock = NodeClock(cluster.world, self.name, self.rate, start=self.rng.uniform(0, 1e6))
        self.clock.after_event = self.check
        if self.rng.random() < 0.05:
            self.disk.crash_within(40, self.rng)
        try:
            self._assemble(self._settings())
            self._start_replica()
        except SimCrash:
            cluster.trace(f"{self.name} died while starting")
            self._end_of_life(power_lost=self.rng.random() < 0.5)
        except MustStop as error:
            cluster.trace(f"{self.name} refused to start: {error}")
            self._end_of_life(power_lost=False)
            self.on_fatal(error)
        else:
            self.disk.crash_at = None
            self.decayed = False
        return self.replica

    def _share_volume(self) -> None:
        """Leave every other process too little space for a second copy, so that it defers restored keys."""
        swarm, half = self.cluster.swarm, CAPACITY // 2
        is_tight = "restores" in swarm.workloads and not swarm.faults.keys() & {
            "large_values",
            "absence",
        }
        if self.ballast_bytes in (0, half):
            self.ballast_bytes = half if is_tight and (self.ordinal + self.life) % 2 == 0 else 0

    def _start_replica(self) -> None:
        replica, raft = self.replica, self.replica.raft
        self.invariants.began(raft.id, raft.log.base, raft.log.last_index)
        self.cluster.trace(f"{self.name} is {raft.id} boot {self.record.boot} {raft.describe()}")
        self.notify("started", self)
        replica.start()

    def _settings(self) -> ReplicaSettings:
        """Return the settings for this process. With leases, election timeouts vary by a factor of 2."""
        settings = self.settings
        if settings.read_mode == "lease":
            draw = derive(self.cluster.seed, f"time-out/{self.name}/{self.life + 1}")
            timeout_ms = settings.election_timeout_ms * draw.choice((1, 2))
            settings = replace(settings, election_timeout_ms=timeout_ms)
        return settings

    def on_recovered(self, recovered: Recovered) -> None:
        self.invariants.recovered(
            self._last_id, recovered.hard_state, recovered.base.last, recovered.entries
        )

    def on_writing(self, operation: Operation) -> None:
        if type(operation).__name__ == "Save":  # Each build has its own class.
            self.invariants.disk_writing(self.node_id, operation.entries)

    def on_durable(self, operation: Operation) -> None:
        invariants, kind = self.invariants, type(operation).__name__
        if kind == "Roll":
            return
        if kind != "Save":
            invariants.disk_base(self.node_id, operation.base.last, reset=kind == "Reset")
            return
        if operation.hard_state is not None:
            invariants.disk_hard_state(self.node_id, operation.hard_state)
        invariants.disk_entries(self.node_id, operation.entries)

    def on_sent(self, message: Message) -> None:
        if self.cluster.is_traced:
            self.cluster.trace(f"{self.name} sends {message!r}")
        self.invariants.sending(message)

    def on_event(self, event: str, fields: dict[str, Any]) -> None:
        self.cluster.trace(f"{self.name} {event} {fields}")
        self.cluster.note(f"event {event}")
        self.notify("event", self, event, fields)
        if event == "state_discarded":
            self.on_state_discarded()
        if event == "cluster_superseded":
            raise Violation(f"{self.name} yielded to a bystander: {fields}")
        if event == "completion_failed":
            raise Violation(f"{self.name}: a completion raised {fields}")

    def on_fatal(self, error: MustStop) -> None:
        """Check that a fatal error was expected, and exit the process in a separate event."""
        self.cluster.trace(f"{self.name} must stop: {type(error).__name__}: {error}")
        self.fatal = error
        self.cluster.note(f"stopped by {type(error).__name__}")
        if self._is_too_old(error):
            self.cluster.note("refused as too old")
            self.change_version(CURRENT)
            if self.replica is not None:
                self.cluster.world.after(0.0, self._exit)
            return
        self._waits_for_space = isinstance(error, DiskFull) and not self.expects_fatal
        expected = (
            isinstance(error, Removed)
            or (self._waits_for_space and self._is_filled_by_fault())
            or (isinstance(error, DiskFailed) and self.expects_fatal)
            or (isinstance(error, CorruptLog) and (self.decayed or self.outdated))
        )
        if isinstance(error, InvariantBroken) or not expected:
            raise Violation(f"{self.name} stopped: {type(error).__name__}: {error}") from error
        if self.replica is not None:
            self.cluster.world.after(0.0, self._exit)

    def _is_filled_by_fault(self) -> bool:
        """Return whether a fault may have filled the volume between two checks. Data alone must not."""
        return self.ballast_bytes not in (0, CAPACITY // 2)

    def _is_too_old(self, error: MustStop) -> bool:
        """Return whether the released build was started after the feature level was raised.

        It must then stop, either at the data directory's format or at an unknown entry.
        """
        return (
            not self.build.is_current
            and self.cluster.bench.oracle.level() > self.level
            and isinstance(error, InvariantBroken | ForeignDirectory)
        )

    def _exit(self) -> None:
        self.kill(False)
        self.notify("exited", self)

    def kill(self, power_lost: bool = False) -> None:
        """Kill the process immediately, interrupting any work in progress."""
        if self.replica is None:
            return
        self.cluster.trace(f"{self.name} is killed, power lost: {power_lost}")
        self.cluster.note(f"ended as {self.replica.raft.role.value}")
        self.freeze()
        self.journal.interrupt(self._process_rng)
        self.worker.interrupt(self._process_rng)
        self.flusher.interrupt(self._process_rng)
        self._end_of_life(power_lost=power_lost)

    def _end_of_life(self, *, power_lost: bool) -> None:
        super().kill()
        self.replica = None
        if power_lost:
            self.disk.crash()
            self.engines.crash(self.rng.randint(0, self.engines.unsynced_batches()))
        else:
            self.notify("ended", self)

    def check(self) -> None:
        """Check the invariants after an event of this node."""
        replica = self.replica
        if replica is None:
            return
        is_current = isinstance(replica, Replica)  # ``build`` may already be that of the next start
        if is_current:
            self._life_checker.check(replica)
        invariants = self.invariants
        raft = replica.raft
        log = raft.log
        now = (raft.term, raft.role, log.commit_index, log.applied_index)
        if now != self._observed:
            invariants.observe(raft.id, raft)
            self._observed = now
        if invariants.newest_term > raft.term and replica.requests.lease.holds():
            invariants.check_lease_is_exclusive(raft.id, raft.term)
        applied = replica.store.applied_index
        if replica.store.is_discarded:
            if replica.storage.snapshot_space.awaited is not None:
                invariants.check_state_is_dispensable(raft)
        elif applied != self.applied:
            if applied < self.applied:
                raise Violation(f"{self.name}: applied fell from {self.applied} to {applied}")
            for index in range(self.applied + 1, applied + 1):
                digest = replica.store.digest_at(index)
                if digest is not None:
                    invariants.applied(replica.raft.id, index, digest)
            self.applied = applied
            self._has_unreported_applies = True
        if self._has_unreported_applies:
            life = replica.node.life
            if life.is_restoring or (life.may_apply and not replica.storage.applier.is_busy):
                # Notifying watchers can take several iterations. If a snapshot interrupts that, they are
                # notified once it is loaded.
                self._has_unreported_applies = False
                self.notify("applied", self)
        pending = replica.requests.pending
        if pending.count < 0 or pending.bytes < 0:
            raise Violation(f"{self.name}: negative pending count or size: {pending.count}")


def is_retryable(error: KvnodeError) -> bool:
    """Return whether the error guarantees that the request had no effect."""
    return getattr(error, "took_effect", "no") == "no"
