"""Deterministic simulation of a whole cluster for one seed.

In the safety phase, the nemesis injects faults while clients run the workloads. In the liveness phase,
faults stop on all machines, or on a majority of the voters. Within a time limit, the cluster must then
elect a leader, accept a write through every node, respond to every request, admit every running node and
converge to one state. Finally, each workload checks that state.
"""

import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from typing import Any
from unittest import mock

from kvnode.errors import ApiServerFailed, CorruptLog, KvnodeError, PeerUnreachable, Removed
from kvnode.server.core.feature_levels import LEVEL_FLOOR
from kvnode.server.core.raft.rawnode import RawNode
from kvnode.server.core.raft.types import NodeId
from kvnode.server.core.store import store
from kvnode.server.core.store.commands.base import Command, unwrap
from kvnode.server.core.store.commands.kv import KvSet
from kvnode.server.replication.ports import Done, Scale
from kvnode.server.replication.replica.requests import large_commands
from kvnode.server.replication.replica.settings import ReplicaSettings
from tests.suites.simulation.bench import Bench, Client
from tests.suites.simulation.nemesis import Nemesis
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.swarm import ABSENCE, Swarm, draw
from tests.suites.simulation.workloads.all_workloads import WORKLOADS
from tests.support.builds import CURRENT, PREVIOUS_BUILD
from tests.support.clock import World, derive
from tests.support.cluster import SimulatedCluster
from tests.support.disk import SimCrash
from tests.support.raft.checkers import Invariants, Violation


@dataclass
class Outcome:
    """Statistics of a successful run."""

    seed: int
    trace_hash: str
    """Hash of the full trace. Meaningful only if tracing was enabled."""
    events: int
    frames: int
    operations: int
    committed: int
    leaders: int
    seconds: float
    notes: dict[str, int] = field(default_factory=dict)


class Simulation(SimulatedCluster):
    """The simulation of one seed."""

    def __init__(
        self,
        seed: int,
        *,
        swarm: Swarm | None = None,
        trace: Callable[[str], None] | None = None,
        world: World | None = None,
    ) -> None:
        self.swarm = swarm or draw(seed)
        super().__init__(0, seed=seed, world=world)
        self.settings = _settings(self.swarm)
        self.invariants = Invariants()
        self.network.weather = replace(self.swarm.weather)
        self.notes: dict[str, int] = {}
        self.faults_on = True
        self.rng = derive(seed, "cluster")
        self.nemesis = Nemesis(self)
        self._hash = hashlib.blake2b(digest_size=12)
        self._trace_sink = trace
        """Receives trace lines. None disables tracing."""
        self.is_traced = trace is not None
        self.node_numbers = count(1)
        self.bench = Bench(seed, self.swarm, self.world, self.invariants, self.trace, self.note)
        self.workloads = [
            kind(self.bench) for kind in WORKLOADS if self.swarm.workloads.get(kind.name)
        ]
        self._weights = [self.swarm.workloads[workload.name] for workload in self.workloads]
        self.bench.on_committed.append(self._note_command)
        for workload in self.workloads:
            self.bench.on_committed.append(workload.committed)
            self.bench.on_membership.append(workload.members_changed)
        self._hooks = {
            hook: [getattr(w, hook) for w in self.workloads if hook in vars(type(w))]
            for hook in ("started", "applied", "event")
        } | {"ended": [self.bench.process_ended], "exited": [self._exited]}
        self.machines = [SimNode(self, ordinal) for ordinal in range(self.swarm.machines)]
        if self.swarm.release:
            for node in self.machines:
                node.change_version(PREVIOUS_BUILD)
        self.bench.nodes = self.machines
        self.invariants.core_of = self._core_of

    # -- environment --------------------------------------------------------------------------

    def notify(self, hook: str, node: SimNode, *args: Any) -> None:
        """Report an event of a node. ``ended`` is a death without power loss; ``exited`` is voluntary."""
        for listener in self._hooks[hook]:
            listener(node, *args)

    def trace(self, line: str) -> None:
        """Emit a trace line. A seed always produces the same trace, byte for byte."""
        if self._trace_sink is not None:
            line = f"{self.world.now:.6f} {line}"
            self._hash.update(line.encode())
            self._hash.update(b"\n")
            self._trace_sink(line)

    def note(self, what: str) -> None:
        """Increment a coverage counter."""
        self.notes[what] = self.notes.get(what, 0) + 1

    def _core_of(self, node_id: NodeId) -> RawNode | None:
        for node in self.machines:
            if node.replica is not None and node.replica.raft.id == node_id:
                return node.replica.raft
        return None

    def discover(self, node: SimNode, done: Done[list[str]]) -> None:
        rng = node.rng
        assert node.clock is not None
        known = [other.address for other in self.machines if other.life and not other.retired]
        error: KvnodeError | None = None
        match self.nemesis.dns:
            case "empty":
                known = []
            case "partial":
                known = known[: len(known) // 2]
            case "stale":
                known = [other.previous_address for other in self.machines]
            case "failing":
                error = PeerUnreachable("SERVFAIL")
            case _:
                pass
        if self.faults_on and self.swarm.dns and rng.random() < self.swarm.dns:
            known = rng.sample(known, rng.randint(0, len(known)))
            if rng.random() < 0.3:
                error = PeerUnreachable("SERVFAIL")
        node.clock.call_later(rng.uniform(0.001, 0.05), done, None if error else known, error)

    def desired_scale(self, node: SimNode, done: Done[Scale]) -> None:
        """Simulate a Kubernetes API server that is slow and sometimes fails, but is never stale."""
        assert node.clock is not None
        clock, rng = node.clock, node.rng

        def respond() -> None:
            if self.faults_on and rng.random() < 0.15:
                done(None, ApiServerFailed("injected failure"))
            else:
                done(Scale("kv", self.nemesis.replicas, 0), None)

        clock.call_later(rng.choice((0.001, 0.01, 0.3, 3.0)) * rng.random(), respond)

    # -- the run ------------------------------------------------------------------------------

    def simulate(self) -> Outcome:
        """Run the safety phase and the liveness phase.

        Raises:
            Violation: An invariant was violated.
        """
        ahead = 20 if self.swarm.precompute_keys_min < 1000 else large_commands.AHEAD_MIN
        with (
            mock.patch.object(store, "SMALL_BATCH_ROWS_MAX", self.swarm.write_at_once),
            mock.patch.object(store, "SPILL_BYTES", 500 * (1 + self.swarm.write_at_once)),
            mock.patch.object(large_commands, "AHEAD_MIN", ahead),
        ):
            return self._run()

    def _run(self) -> Outcome:
        swarm = self.swarm
        self.trace(f"seed {self.seed} {swarm}")
        for node in self.machines[: swarm.size]:
            node.rate = 1.0 + swarm.clock_spread * self.rng.uniform(-1, 1)
            self.world.after(self.rng.uniform(0, 0.5), self.start, node)
        for workload in self.workloads:
            workload.begin()
        for number in range(swarm.clients):
            self._add_client(number)
        if swarm.faults:
            self.world.after(self.rng.uniform(0.5, 3.0), self.nemesis.strike)
        self.world.run_until(swarm.seconds)
        self._heal()
        self._await_progress()
        self._finish()
        return Outcome(
            seed=self.seed,
            trace_hash=self._hash.hexdigest(),
            events=self.world.events,
            frames=self.network.frames,
            operations=self.bench.request_count,
            committed=self.invariants.frontier,
            leaders=len(self.invariants.leaders),
            seconds=self.world.now,
            notes=dict(sorted(self.notes.items())),
        )

    def _note_command(self, _index: int, command: Command, _value: object) -> None:
        for kind in dict.fromkeys((type(command), type(unwrap(command)))):
            self.note(kind.__name__)

    def start(self, node: SimNode) -> None:
        """Start a node, and retry if it crashes during startup."""
        if node.is_up or node.retired:
            return
        if node.start() is None:
            if isinstance(node.fatal, CorruptLog):
                # Act as an operator who wipes the volume, so that a new incarnation joins (RC-49).
                self.note("corrupt")
                node.wipe()
            self.world.after(self.rng.uniform(0.05, 0.5), self.start, node)

    def _exited(self, node: SimNode) -> None:
        """Handle a process exit. A removed node stays down or restarts on its stale volume."""
        if isinstance(node.fatal, Removed):
            self.note("removed")
            if self.faults_on and self.rng.random() < 0.5:
                node.retired = True
                return
        if not node.expects_fatal:
            self.world.after(self.rng.uniform(0.1, 1.0), self.start, node)

    # -- clients ------------------------------------------------------------------------------

    def _add_client(self, number: int) -> None:
        rng = derive(self.seed, f"client/{number}")
        client = Client(f"c{number}", rng, lambda: None, self.swarm.think_s)
        client.again = partial(self._client_turn, client)
        self.world.after(0.1, client.again)

    def _client_turn(self, client: Client) -> None:
        if self.bench.winding_down:
            return
        if not self.up():
            self.world.after(0.2, client.again)
            return
        client.rng.choices(self.workloads, self._weights)[0].turn(client)

    # -- liveness phase -----------------------------------------------------------------------

    def _heal(self) -> None:
        """Stop all faults. A minority of the voters may stay down permanently."""
        self.faults_on = False
        self.trace("healing")
        self.network.cuts.clear()
        self.network.clogs.clear()
        self.nemesis.dns = ""
        self.nemesis.calm()
        self.nemesis.scale_back()
        self.nemesis.free_volumes(self.machines)
        self.network.resume()
        self.network.hurry()
        self.swarm = replace(self.swarm, disk_latency_s=0.0005, disk_stall=0.0)
        for twin in self.nemesis.twins:
            twin.kill(False)
        dead = self._choose_permanently_dead()
        all_upgraded = self.swarm.release and (
            self.rng.random() < 0.7 or self.swarm.release_level < LEVEL_FLOOR
        )
        for node in self.machines:
            if node.clock is not None and node.clock.paused:
                node.clock.resume()
            is_upgraded = all_upgraded and not node.build.is_current
            if node.repair() or node.fatal is not None or is_upgraded:
                node.kill(False)
            if is_upgraded:
                node.change_version(CURRENT)
            node.expects_fatal = False
            if node in dead:
                self.trace(f"{node.name} stays dead")
                node.kill(True)
                node.retired = True
            elif node.life and not node.retired:
                self.world.after(self.rng.random(), self.start, node)

    def _choose_permanently_dead(self) -> list[SimNode]:
        membership = self.invariants.membership
        if self.swarm.heal_all or membership is None:
            return []
        if self.nemesis.removing or any(node.decayed for node in self.up()):
            return []  # The cluster may be about to lose a voter.
        voters = [n for n in self.machines if n.node_id in membership.voters]
        spare = (len(membership.voters) - 1) // 2 - (len(membership.voters) - len(voters))
        leader = self.leader()
        if spare <= 0 or self.invariants.membership != (
            leader.replica.raft.membership if leader is not None and leader.replica else None
        ):
            return []
        return self.rng.sample(voters, self.rng.randint(0, spare))

    def _await_progress(self) -> None:
        swarm = self.swarm
        election_s = 2 * swarm.election_ticks * swarm.tick_s / (1 - swarm.clock_spread)
        election_s *= 2 if swarm.by_lease else 1
        # Nodes restart within 1 s, and peers reconnect after a backoff of at most 2 s.
        limit = self.world.now + 4.0 + 10 * election_s
        while self.leader() is None:
            self._advance(limit, "a leader")
        # Joining requires discovery, learner catch-up and one membership change at a time.
        limit = self.world.now + 60.0
        while (missing := self._missing()) is not None:
            self._advance(limit, missing)
        self._await_writable()

    def _await_writable(self) -> None:
        """Require that every node accepts a write that needs disk space, as no defence applies any more."""
        limit, written, errors = self.world.now + 30.0, set(), {}

        def done(name: str, _result: object, error: KvnodeError | None) -> None:
            errors[name] = error
            if error is None:
                written.add(name)

        def write(node: SimNode) -> None:
            node.replica.write(KvSet(b"writable", b""), partial(done, node.name))

        while waiting := [node for node in self.up() if node.name not in written]:
            for node in waiting:
                self.bench.in_process(node, 0.0, partial(write, node))
            self._advance(limit, f"a write through each node: {errors}")

    def _start_newer_versions(self) -> None:
        """Upgrade the nodes on the released build that the cluster rejects as too old.

        This includes members that were downgraded just as the feature level was raised.
        """
        for node in self.up():
            if node.build.is_current or node.replica is None:
                continue
            if node.replica.cluster_id:
                is_refused = self.bench.oracle.level() > node.level and not any(
                    node.replica.transport.connected().values()
                )
            else:
                is_refused = "start that version there" in node.replica.members.formation.reason
            if is_refused:
                self.note("refused as too old")
                node.kill(False)
                node.change_version(CURRENT)
                self.world.after(0.1, self.start, node)

    def _advance(self, limit: float, goal: str) -> None:
        if self.swarm.release:
            self._start_newer_versions()
        if self.world.now > limit:
            states = "\n".join(
                f"  {n.name} up {n.is_up} "
                + (
                    f"{n.replica.state} ({n.replica.reason or n.replica.members.formation.reason}) "
                    f"{n.replica.raft.describe()}"
                    if n.replica is not None
                    else ""
                )
                for n in self.machines
            )
            raise Violation(f"no progress after the faults ended; waiting for {goal}\n{states}")
        self.run(0.1)

    def _missing(self) -> str | None:
        """Describe what the healed cluster is still waiting for, or return None."""
        leader = self.leader()
        if leader is None or leader.replica is None:
            return "a leader"
        raft = leader.replica.raft
        running = [n for n in self.machines if n.is_up]
        for node in self.machines:
            if node.life and not node.retired and not node.is_up:
                return f"{node.name} to run"
        by_id: dict[NodeId, SimNode] = {n.node_id: n for n in running if n.node_id is not None}
        for node in running:
            if node.node_id not in raft.membership.voters:
                return f"{node.name} ({node.node_id}) to become a voter"
        for member in raft.membership.nodes():
            holder = by_id.get(member)
            if holder is None or holder.replica is None:
                continue
            if holder.replica.store.applied_index < raft.log.commit_index - 3:
                return f"{holder.name} to catch up"
        return self.nemesis.space.missing()

    def _finish(self) -> None:
        """Stop the clients, drain pending requests, and run the final checks."""
        self.bench.winding_down = True
        limit = self.world.now + 20.0
        while unanswered := self.bench.unanswered():
            self._advance(limit, f"responses to {unanswered[:3]}")
        limit = self.world.now + 40.0
        while (missing := self._unsettled()) is not None:
            self._advance(limit, missing)
        replica = self.up()[0].replica
        assert replica is not None
        for workload in self.workloads:
            workload.finish(replica.store)

    def _unsettled(self) -> str | None:
        """Describe what has not settled yet, or return None.

        All conditions must hold at the same time, because an abandoned write may still commit.
        """
        for workload in self.workloads:
            if (missing := workload.missing()) is not None:
                return f"{workload.name}: {missing}"
        for node in self.up():
            if node.build.is_current and node.replica.storage.housekeeper.purges.warning():
                return f"{node.name} to compact its log past a purge"
        return None if self._has_converged() else "equal states"

    def _has_converged(self) -> bool:
        leader = self.leader()
        if leader is None or leader.replica is None:
            return False
        states = {
            (n.replica.store.applied_index, n.replica.store.digest)
            for n in self.up()
            if n.replica is not None
        }
        return len(states) == 1 and not leader.replica.requests.pending.count


def _settings(swarm: Swarm) -> ReplicaSettings:
    tick_ms = round(swarm.tick_s * 1000)
    return ReplicaSettings(
        tick_ms=tick_ms,
        election_timeout_ms=swarm.election_ticks * tick_ms,
        heartbeat_ms=swarm.heartbeat_ticks * tick_ms,
        apply_steps_max=swarm.apply_steps_max,
        precompute_keys_min=swarm.precompute_keys_min,
        direct_delete_bytes_max=swarm.precompute_keys_min * 1000,
        long_write_bytes=swarm.long_write_bytes,
        unapplied_bytes_max=swarm.unapplied_bytes_max,
        bootstrap_expect=swarm.size,
        retry_join=("kv-0",),
        leader_wait_s=2.0,
        request_timeout_s=3.0,
        # Keep the log long, so that the absent node catches up from it and not from a snapshot.
        log_entries_max=50_000 if ABSENCE in swarm.faults else swarm.log_entries_max,
        history_entries_max=swarm.history_entries_max,
        history_keep_s=swarm.history_keep_s,
        promote_stable_s=0.2,
        promote_lag_entries=20,
        snapshot_hold_s=2.0,
        tombstone_age_s=2.0,
        tombstone_interval_s=0.5,
        discovery_interval_s=0.3,
        stop_wait_s=1.0,
        majority_wait_s=4.0,
        removal_timeout_s=6.0,
        scaled_away_grace_s=2.0,
        scale_interval_s=0.5,
        scale_check_s=5.0,
        node_failure_s=4.0,
        finalize_after_s=1.0,
        scrub_interval_s=0.5 if "latent_corruption" in swarm.faults else 0.0,
        heal_corruption="latent_corruption" in swarm.faults,
        read_mode="lease" if swarm.by_lease else "quorum",
    )


def run_seed(
    seed: int, trace: Callable[[str], None] | None = None, swarm: Swarm | None = None
) -> Outcome:
    """Run one seed. A failure is annotated with the settings, and with the command that reproduces it."""
    simulation = Simulation(seed, swarm=swarm, trace=trace)
    try:
        return simulation.simulate()
    except SimCrash as crash:
        raise Violation(f"seed {seed}: a crash escaped its job") from crash
    except BaseException as error:
        error.add_note(f"seed {seed} at {simulation.world.now:.6f}s, {simulation.swarm}")
        if swarm is None:
            error.add_note(
                f"reproduce with: python -m tests.suites.simulation.run --seed {seed} --trace"
            )
        raise
