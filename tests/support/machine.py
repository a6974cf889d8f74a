"""A simulated machine: a persistent disk, and the successive processes that run on it.

Each process runs the real replica, log, identity and snapshot code on the memory engine, with a
simulated clock, threads and network. The simulator extends it with random timing and invariant checks.
"""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from kvnode.errors import KvnodeError, MustStop
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.features import RELEASES
from kvnode.server.core.raft.messages import Message
from kvnode.server.core.raft.types import Entry, HardState, Member, NodeId, Term
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.cluster import RaiseLevel
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.disk.identity import StoredIdentity, read_identity, write_identity
from kvnode.server.replication.disk.journal import Operation, Reset, Save, open_journal
from kvnode.server.replication.disk.quarantine import quarantine_corrupt_data
from kvnode.server.replication.disk.scrub import scrub_log
from kvnode.server.replication.ports import Hello, IdentityRecord, Recovered, ScaleSource
from kvnode.server.replication.replica.codec import encode
from kvnode.server.replication.replica.facade import Consistency
from kvnode.server.replication.replica.membership.joining.bootstrap import first_entries
from kvnode.server.replication.replica.replica import Replica
from kvnode.server.replication.replica.settings import ReplicaSettings
from kvnode.server.replication.space.thresholds import Thresholds
from kvnode.server.replication.space.volume import Volume
from kvnode.server.replication.transport.handshake import PROTOCOL
from tests.support.builds import CURRENT
from tests.support.clock import NodeClock, derive
from tests.support.disk import DATA, SimDisk
from tests.support.engines import SimEngines
from tests.support.network import SimTransport
from tests.support.threads import SimJournal, SimWorker

if TYPE_CHECKING:
    from tests.support.cluster import SimulatedCluster

CLUSTER = "the-cluster"
EPOCH = 1_800_000_000.0
"""The true Unix time at which virtual time starts."""
LARGE_VOLUME = 1 << 40
"""The size that a disk without a ``capacity`` reports to the replica."""


class Machine:
    """One node: its disk, and the process that runs or last ran on it."""

    wake_up_s = 0.0
    """The time that the journal thread takes to notice new work."""
    is_disk_hung = False
    """Whether no journal write and no job completes."""

    def __init__(self, cluster: SimulatedCluster, name: str) -> None:
        self.cluster = cluster
        self.name = name
        self.address = f"{name}:1"
        self.settings = cluster.settings
        self.seeds: list[str] | None = None
        """The addresses that discovery returns. Default: those of all machines."""
        self.scale: ScaleSource | None = None
        self.build = CURRENT
        self.level = LEVEL
        """Limits the level that the node announces. With the previous build, it imitates an older release."""
        self.disk = SimDisk(f"{cluster.seed}/disk/{name}", capacity=None)
        self.engines = self._new_engines()
        self.clock_error_s = 0.0
        self.stopped_time: float | None = None
        """What the wall clock shows while it stands still."""
        self.wall_clock = lambda: (
            self.stopped_time or EPOCH + cluster.world.now + self.clock_error_s
        )
        self.reserve_bytes: int | None = None
        """Replaces the volume's reserve from the next start on, for tests with very little data."""
        self.ballast_bytes = 0
        """The space that other programs use."""
        self.disk.other_bytes = lambda: self.engines.used_bytes() + self.ballast_bytes
        self.disk.wall_clock = lambda: self.wall_clock()
        self.life = 0
        """Number of processes started so far."""
        self.is_up = False
        """Whether a process exists, even if it is paused or its replica has stopped."""
        self.fatal: MustStop | None = None
        """The fatal error that stopped the current or last process."""
        self.traces: list[tuple[str, dict[str, Any]]] = []
        self._incarnation = 1
        self._last_id: NodeId | None = None

    def suspend(self, seconds: float) -> None:
        """Freeze the machine together with both of its clocks, as a hypervisor can."""
        clock = self.clock
        clock.pause()

        def thaw() -> None:
            clock.lose(seconds)
            self.clock_error_s -= seconds
            clock.resume()

        self.cluster.world.after(seconds, thaw)

    # -- the volume -----------------------------------------------------------------------------

    def wipe(self) -> None:
        """Replace the volume with an empty one."""
        self._incarnation += 1
        self.disk.wipe()
        self.engines = self._new_engines()

    @property
    def volume_bytes(self) -> int:
        return self.disk.capacity or LARGE_VOLUME

    @property
    def thresholds(self) -> Thresholds:
        if self.reserve_bytes is not None:
            return Thresholds(self.reserve_bytes)
        return Thresholds.of_volume(self.volume_bytes)

    def free_bytes(self) -> int:
        return max(0, self.volume_bytes - self.disk.used_bytes())

    def leave_free(self, free: int) -> None:
        """Let another program use all but ``free`` bytes. The node notices at its next check."""
        self.ballast_bytes = 0
        self.ballast_bytes = max(0, self.free_bytes() - free)

    def quarantine_corrupt_data(self) -> None:
        """Quarantine the data of a stopped node, as ``--heal-corruption`` does at startup."""
        self._incarnation += 1
        self._quarantine_engine(quarantine_corrupt_data(self.disk, DATA, str(self.fatal)))

    def _quarantine_engine(self, directory: str) -> None:
        """Replace the engine with a file of its size, because its rows are not on the simulated disk."""
        self.disk.overwrite(f"{directory}/state", bytes(self.engines.used_bytes()))
        self.engines = self._new_engines()

    @property
    def stored_identity(self) -> StoredIdentity:
        """The content of the identity file, or the identity that an empty volume will get."""
        empty = IdentityRecord(NodeId(self._new_node_id()), self.name, "", "", 0)
        return read_identity(self.disk, DATA) or StoredIdentity(empty, False, False)

    @property
    def record(self) -> IdentityRecord:
        """The durable identity. Setting it takes effect at the next start."""
        return (self.identity if self.is_up else self.stored_identity).record

    @record.setter
    def record(self, record: IdentityRecord) -> None:
        write_identity(self.disk, DATA, self.stored_identity._replace(record=record))

    def stored_log(self) -> Recovered:
        """Return the hard state and the log that a start would find now."""
        copy = SimDisk(capacity=None)
        copy.restore(self.disk.image())
        return open_journal(copy, f"{DATA}/raft", fresh=True)[1]

    @property
    def entries(self) -> Sequence[Entry]:
        """The entries on disk."""
        return self.stored_log().entries

    def belongs(self, members: tuple[Member, ...], level: int = LEVEL) -> None:
        """Write the state of an initial member, as a bootstrap at that feature level would."""
        self.record = self.record._replace(cluster_id=CLUSTER)
        core, _ = open_journal(self.disk, f"{DATA}/raft", fresh=True)
        core.run([Save(HardState(Term(1), None), _first_entries(members, level))])

    def member(self) -> Member:
        return Member(self.record.node_id, self.name, self.address)

    # -- processes ------------------------------------------------------------------------------

    def start(self) -> Replica:
        world = self.cluster.world
        self._incarnation += self.stored_identity.set_aside
        self.clock = NodeClock(world, self.name)
        self._assemble(self.settings)
        self.replica.start()
        return self.replica

    def _assemble(self, settings: ReplicaSettings) -> None:
        """Open the volume and build the replica, as the agent does."""
        assert not self.is_up, "started twice"
        self.life += 1
        self.fatal, self.traces = None, []
        disk = self.disk
        build = self._running_build = self.build
        rng = self._process_rng = derive(self.cluster.seed, f"life/{self.name}/{self.life}")
        build.module("disk.quarantine").check_corruption_marker(disk, DATA)
        identities = build.module("disk.identity")
        identity, fresh, quarantine = identities.open_identity(
            disk, DATA, self.name, self._new_node_id, lambda: 1 + rng.getrandbits(62)
        )
        record = identity.record
        if quarantine:
            self._quarantine_engine(quarantine)
        elif self._last_id not in (None, record.node_id):
            self.engines = (
                self._new_engines()
            )  # A start that quarantined the state was interrupted.
        self._last_id = record.node_id
        core, recovered = build.module("disk.journal").open_journal(
            disk, f"{DATA}/raft", fresh=fresh
        )
        if fresh:
            identity = identity._replace(log_made=True)
            identities.write_identity(disk, DATA, identity)
        self.on_recovered(recovered)
        self.worker, self.journal = SimWorker(self), SimJournal(self, core)
        self.flusher = SimWorker(self)
        self.identity = build.module("disk.identity_store").IdentityFile(
            disk, DATA, identity, self.worker
        )
        self.snapshots = build.module("disk.snapshots").FileSnapshotStore(disk, f"{DATA}/snapshots")
        hello = Hello(
            PROTOCOL, record.cluster_id, record.node_id, record.name, record.boot, self.address, "",
            settings.bootstrap_expect, record.runs, recovered.hard_state.term,
            recovered.base.last.index + len(recovered.entries),
        )  # fmt: skip
        if level := min(self.level, build.level):
            version = RELEASES[level] if level < build.level else build.version
            hello = hello._replace(level=level, cluster_level=record.level, version=version)
        self.transport = SimTransport(
            self.cluster.network, self.name, hello, self.clock, self.on_sent, build
        )
        try:
            self.replica = build.replica(
                settings=build.settings(settings),
                identity=self.identity,
                recovered=recovered,
                journal=self.journal,
                engines=self.engines,
                snapshots=self.snapshots,
                worker=self.worker,
                transport=self.transport,
                scheduler=self.clock,
                rng=rng,
                discover=partial(self.cluster.discover, self),
                scale=self.scale,
                on_fatal=self.on_fatal,
                trace=self.on_event,
                flusher=self.flusher,
                wall_clock=self.wall_clock,
                volume=self._volume(),
            )
        except BaseException:
            self.transport.stop()
            raise
        self.is_up = True
        if build.is_current:
            scrub = partial(scrub_log, disk, DATA, self.journal.extents, lambda _path: None)
            self.replica.storage.scrubber.start(scrub)

    def _volume(self) -> Volume:
        """Return the volume of a new process. Its checks do not wait for a ``worker`` that a test holds."""
        poller, sweeper = (SimWorker(self, is_instant=True) for _ in range(2))
        volume = self.build.module("space.volume").Volume
        thresholds = self.build.module("space.thresholds").Thresholds(self.thresholds.reserve)
        return volume(self.disk, DATA, thresholds, lambda: self.free_bytes(), poller, sweeper)

    def kill(self) -> None:
        """Kill the process, losing all journal writes that have not completed."""
        self.clock.kill()
        self.disk.kill()
        if self.is_up:
            self.is_up = False
            self.freeze()
            self.transport.stop()

    def freeze(self) -> None:
        """Guarantee that no more code of the process runs."""
        lifecycle = self._running_build.module("replica.lifecycle")
        self.replica.node.life.handle(lifecycle.Trigger.STOP)

    # -- hooks that the simulator overrides -----------------------------------------------------

    def _new_engines(self) -> SimEngines:
        return SimEngines(self.disk)

    def _new_node_id(self) -> str:
        return self.name if self._incarnation == 1 else f"{self.name}-{self._incarnation}"

    def disk_latency(self) -> float:
        """Return the duration of the next journal write or worker job."""
        return 0.0

    def on_recovered(self, recovered: Recovered) -> None:
        """Observe the log that a starting process has read."""

    def on_writing(self, operation: Operation) -> None:
        """Observe the start of a journal operation."""

    def on_durable(self, operation: Operation) -> None:
        """Observe a completed journal operation."""
        if isinstance(operation, Reset):
            self.stored_log()  # Raises if the log's term is ahead of the hard state.

    def on_sent(self, message: Message) -> None:
        """Observe an outgoing Raft message."""

    def on_event(self, event: str, fields: dict[str, Any]) -> None:
        self.traces.append((event, fields))

    def on_fatal(self, error: MustStop) -> None:
        assert self.fatal is None, "on_fatal was called twice"
        self.fatal = error

    # -- events and requests --------------------------------------------------------------------

    def events(self, name: str) -> list[dict[str, Any]]:
        return [fields for event, fields in self.traces if event == name]

    def write(self, key: bytes, value: bytes = b"v") -> Completion:
        return self.submit(KvSet(key, value))

    def submit(self, command: Command) -> Completion:
        completion = Completion()
        self.replica.write(command, completion)
        return completion

    def serve(self, sender: Hello, method: str, payload: Any) -> Completion:
        """Handle a peer's request, without a network."""
        done = Completion()
        reply, fail = partial(done, error=None), partial(done, None)
        self.transport.handler.on_request(sender, method, payload, reply, fail)
        return done

    def read(self) -> Completion:
        completion = Completion()
        self.replica.read(Consistency.CONSISTENT, completion)
        return completion


def _first_entries(members: tuple[Member, ...], level: int) -> list[Entry]:
    """Return the entries of a bootstrap at ``level``. They have no time, so the cluster is not new."""
    membership, raise_level = first_entries(members, level, 0.0)
    return [membership, raise_level._replace(data=encode(RaiseLevel(level)))][: 2 if level else 1]


class Completion:
    """A completion callback that records its arguments, and fails if it is called twice."""

    def __init__(self) -> None:
        self.value: Any = None
        self.error: KvnodeError | None = None
        self.calls = 0

    def __call__(self, value: Any, error: KvnodeError | None) -> None:
        self.calls += 1
        assert self.calls == 1, "completed twice"
        assert value is None or error is None
        self.value, self.error = value, error

    @property
    def effect(self) -> str:
        assert self.error is not None, f"succeeded with {self.value}"
        return str(getattr(self.error, "took_effect", "-"))
