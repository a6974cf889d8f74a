"""The nemesis injects temporary faults, one after another, from the seed's fault mix."""

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.server.core.feature_levels import LEVEL_FLOOR
from kvnode.server.core.raft.types import Membership, NodeId
from kvnode.server.core.store.commands.kv import KvDelete
from kvnode.server.replication.disk.files import SECTOR
from kvnode.server.replication.disk.hard_state import _newest
from kvnode.server.replication.disk.log_format import NOWHERE, LogEnd, SegmentHeader, scan
from tests.suites.simulation import mishaps
from tests.suites.simulation.bystander import BystanderFault
from tests.suites.simulation.node import SimNode
from tests.suites.simulation.space_faults import SpaceFaults
from tests.suites.simulation.swarm import ABSENCE
from tests.support.builds import CURRENT, PREVIOUS_BUILD
from tests.support.clock import derive
from tests.support.network import NetworkConditions

if TYPE_CHECKING:
    from tests.suites.simulation.cluster import Simulation


class Copy(NamedTuple):
    """A point-in-time copy of a volume."""

    node_id: NodeId
    boot: int
    files: Any
    engine: Any


class Nemesis:
    """Injects the faults of one seed."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.rng = derive(sim.seed, "nemesis")
        self.dns = ""
        """The current cluster-wide discovery failure mode, or an empty string."""
        self.removing: set[str] = set()
        """Names of the nodes whose removal is in progress."""
        self.replicas = sim.swarm.size
        """The StatefulSet's desired replica count."""
        self.copies: dict[str, Copy] = {}
        """Volume copies by node name."""
        self.had_absence = False
        self.space = SpaceFaults(sim)
        self.bystander = BystanderFault(sim)
        self.twins: list[SimNode] = []
        """Processes that were started on cloned volumes."""

    def strike(self) -> None:
        """Inject one fault and schedule the next."""
        if not self.sim.faults_on:
            return
        swarm, rng = self.sim.swarm, self.rng
        kinds = sorted(kind for kind in swarm.faults if kind != ABSENCE or not self.had_absence)
        if not kinds:
            return
        kind = rng.choices(kinds, [swarm.faults[kind] for kind in kinds])[0]
        self.sim.trace(f"fault {kind}")
        self.sim.note(f"fault {kind}")
        getattr(self, f"_fault_{kind}")()
        self.sim.world.after(rng.expovariate(1 / swarm.pace_s), self.strike)

    def _down_for(self, node: SimNode, *, power_lost: bool) -> None:
        node.kill(power_lost)
        self._restart_later(node)

    def _restart_later(self, node: SimNode) -> None:
        swarm, rng = self.sim.swarm, self.rng
        node.rate = 1.0 + swarm.clock_spread * rng.uniform(-1, 1)
        if rng.random() < 0.3:
            node.move()
        self.sim.world.after(rng.choice((0.0, 0.1, 1.0, 4.0)) * rng.random(), self.sim.start, node)

    def _fault_bystander(self) -> None:
        self.bystander.strike()

    def _fault_crash(self) -> None:
        if self.sim.up():
            self._down_for(self.rng.choice(self.sim.up()), power_lost=False)

    def _fault_power(self) -> None:
        if self.sim.up():
            self._down_for(self.rng.choice(self.sim.up()), power_lost=True)

    def _fault_crash_all(self) -> None:
        power_lost = self.rng.random() < 0.7
        for node in self.sim.up():
            self._down_for(node, power_lost=power_lost)

    def _fault_pause(self) -> None:
        up = self.sim.up()
        if up:
            clock = self.rng.choice(up).clock
            assert clock is not None
            clock.pause()
            self.sim.world.after(self.rng.choice((0.05, 0.5, 2.0)), clock.resume)

    def _fault_freeze_leader(self) -> None:
        """Pause and isolate the leader, so that it resumes without knowing of its successor."""
        leader = self.sim.leader()
        if leader is None or leader.clock is None:
            return
        swarm = self.sim.swarm
        timeout_s = swarm.election_ticks * swarm.tick_s
        leader.clock.pause()
        self.sim.world.after(3 * timeout_s, leader.clock.resume)
        for other in self.sim.machines:
            if other is not leader:
                self._partition_pair(leader, other, timeout_s)

    def _hosts(self) -> list[str]:
        return [node.name for node in self.sim.machines]

    def _cut(self, pairs: set[tuple[str, str]]) -> None:
        self.sim.network.cuts |= pairs
        self.sim.world.after(self.rng.choice((0.2, 1.0, 3.0, 6.0)), self._heal_partition, pairs)

    def _heal_partition(self, pairs: set[tuple[str, str]]) -> None:
        self.sim.network.cuts -= pairs
        self.sim.network.resume()

    def _fault_cut_isolate(self) -> None:
        alone = self.rng.choice(self._hosts())
        self._cut({p for o in self._hosts() if o != alone for p in ((alone, o), (o, alone))})

    def _fault_cut_halves(self) -> None:
        hosts = self._hosts()
        half = set(self.rng.sample(hosts, len(hosts) // 2))
        self._cut({(a, b) for a in hosts for b in hosts if (a in half) != (b in half)})

    def _fault_cut_bridge(self) -> None:
        hosts = self._hosts()
        middle = self.rng.choice(hosts)
        half = set(self.rng.sample(hosts, len(hosts) // 2))
        self._cut(
            {
                (a, b)
                for a in hosts
                for b in hosts
                if (a in half) != (b in half) and middle not in {a, b}
            }
        )

    def _fault_cut_ring(self) -> None:
        hosts = list(self._hosts())
        self.rng.shuffle(hosts)
        count = len(hosts)
        near = {(i, (i + 1) % count) for i in range(count)}
        near |= {(b, a) for a, b in near}
        self._cut(
            {
                (hosts[i], hosts[j])
                for i in range(count)
                for j in range(count)
                if i != j and (i, j) not in near
            }
        )

    def _fault_cut_one_way(self) -> None:
        hosts = self._hosts()
        self._cut({(self.rng.choice(hosts), self.rng.choice(hosts))})

    def _fault_absence(self) -> None:
        """Partition one node while tens of thousands of small writes commit. Runs once per seed."""
        leader, membership = self.sim.leader(), self._membership()
        if self.had_absence or leader is None or membership is None:
            return
        others = [n for n in self.sim.up() if n is not leader and n.node_id in membership.voters]
        if others:
            self.had_absence = True
            self.sim.note("long absence")
            away = self.rng.choice(others).name
            cut = {pair for host in self._hosts() for pair in ((host, away), (away, host))}
            self.sim.network.cuts |= cut
            self._write_small_entries(self.rng.randint(9_000, 25_000), cut)

    def _write_small_entries(self, missing: int, cut: set[tuple[str, str]]) -> None:
        """Send ``missing`` small writes to the current leader, then heal the partition.

        Frames that were stalled by the partition are dropped.
        """
        if not missing or not self.sim.faults_on:
            for connection in list(self.sim.network.connections):
                if (connection.dialler.host, connection.listener.host) in cut:
                    connection.abort("silent for too long")
            self._heal_partition(cut)
            return
        leader = self.sim.leader()
        count = min(missing, 1000) if leader is not None else 0

        def write() -> None:
            for number in range(count):
                assert leader is not None
                assert leader.replica is not None
                leader.replica.write(KvDelete(b"%d" % number), lambda _result, _error: None)

        if leader is not None:
            self.sim.world.after(0.0, write, clock=leader.clock)
        self.sim.world.after(0.05, self._write_small_entries, missing - count, cut)

    def _fault_clog(self) -> None:
        hosts = self._hosts()
        pair = (self.rng.choice(hosts), self.rng.choice(hosts))
        self.sim.network.clogs[pair] = self.sim.world.now + self.rng.uniform(0.1, 2.0)

    def _fault_storm(self) -> None:
        weather = self.sim.network.weather
        weather.loss, weather.double, weather.reorder, weather.breaks = 0.3, 0.2, True, 0.02
        self.sim.world.after(self.rng.uniform(0.2, 2.0), self.calm)

    def calm(self) -> None:
        """Restore the seed's network conditions, or a perfect network in the liveness phase."""
        calm = self.sim.swarm.weather if self.sim.faults_on else NetworkConditions(delay_max=0.002)
        self.sim.network.weather = replace(calm)

    def _fault_disk_error(self) -> None:
        """Inject I/O errors. The process must stop, and is restarted on a repaired disk."""
        up = self.sim.up()
        if not up:
            return
        node = self.rng.choice(up)
        node.expects_fatal = True
        if self.rng.random() < 0.5:
            node.disk.fails_syncs = True
        else:
            node.disk.fails_writes = True
        self.sim.world.after(self.rng.uniform(0.1, 1.0), self._repair_disk, node)

    def _fault_full_disk(self) -> None:
        """Fill the disk temporarily. The node may continue or stop, but must not lose data."""
        up = self.sim.up()
        if up:
            node = self.rng.choice(up)
            node.expects_fatal = True
            node.disk.capacity = node.disk.used_bytes() + self.rng.choice((0, 1000, 70_000))
            self.sim.world.after(self.rng.uniform(0.1, 2.0), self._repair_disk, node)

    def _fault_full_volume(self) -> None:
        """Let another program fill volumes, so that nodes reject writes or entries (RC-70)."""
        up = [node for node in self.sim.up() if node.build.is_current]
        filled = self.rng.sample(up, self.rng.randint(0, len(up)))
        for node in filled:
            limits = node.thresholds
            node.leave_free(limits.full - 1 if self.rng.random() < 0.7 else limits.keep_state)
        self.sim.world.after(self.rng.choice((0.3, 3.0, 8.0)), self.free_volumes, filled)

    def _fault_large_values(self) -> None:
        self.space.write_large_values()

    def _fault_slow_agent(self) -> None:
        self.space.join_slow_agent()

    def _fault_nearly_full(self) -> None:
        """Leave a node behind on a volume without space for two states, and disturb it as soon as it
        discards its own for a snapshot (RC-79).
        """
        node = self.rng.choice(self.sim.machines)
        if not node.is_up or not node.build.is_current or self._membership() is None:
            return
        node.kill(False)
        node.leave_free(node.thresholds.accept_snapshot)
        node.on_state_discarded = lambda: self.sim.world.after(
            self.sim.swarm.disk_latency_s * self.rng.uniform(0, 20), self._disturb_snapshot, node
        )
        down_s = self.rng.uniform(0.5, 2.5)
        self.sim.world.after(down_s, self.sim.start, node)
        self.sim.world.after(down_s + 3.0, self.free_volumes, [node])

    def _disturb_snapshot(self, node: SimNode) -> None:
        if not self.sim.faults_on:
            return
        victim = self.rng.choice((node, self.sim.leader(), None))
        if victim is not None:
            self._down_for(victim, power_lost=True)
        else:
            node.leave_free(node.thresholds.full - 1)
            self.sim.world.after(self.rng.uniform(0.1, 2.0), self.free_volumes, [node])

    def free_volumes(self, nodes: list[SimNode]) -> None:
        """Delete the files of other programs."""
        for node in nodes:
            node.ballast_bytes = 0

    def _fault_bit_flip(self) -> None:
        """Flip one bit while a node is down. It must be repaired, unused or detected (RC-71)."""
        if (node := self._spare_voter()) is None:
            return
        node.kill(True)
        files = {path: data for path, data in node.disk.contents().items() if data}
        path = self.rng.choice(sorted(files))
        place = self.rng.randrange(8 * len(files[path].rstrip(b"\0")) or 8)
        self.sim.trace(f"bit {place} of {path} of {node.name} flips")
        node.corrupt(path, place // 8, bytes([files[path][place // 8] ^ 1 << place % 8]))
        self._restart_later(node)

    def _repair_disk(self, node: SimNode) -> None:
        if not self.sim.faults_on:
            return  # The liveness phase repairs all disks.
        node.repair()
        node.kill(self.rng.random() < 0.5)
        node.expects_fatal = False
        self._restart_later(node)

    def _fault_slow_disk(self) -> None:
        swarm = self.sim.swarm
        slow = replace(swarm, disk_latency_s=min(0.5, swarm.disk_latency_s * 50))
        self.sim.swarm = slow
        self.sim.world.after(self.rng.uniform(0.2, 2.0), self._quick_disk, swarm.disk_latency_s)

    def _quick_disk(self, latency_s: float) -> None:
        if not self.sim.faults_on:
            return
        self.sim.swarm = replace(self.sim.swarm, disk_latency_s=latency_s)

    def _fault_operator(self) -> None:
        mishaps.run_operator_command(self.sim)

    def _fault_latent_corruption(self) -> None:
        if (node := self._spare_voter()) is not None and node.build.is_current:
            mishaps.corrupt_running_node(self.sim, node)

    def _fault_wrong_time(self) -> None:
        mishaps.set_wrong_time(self.sim)

    def _fault_transfer(self) -> None:
        leader = self.sim.leader()
        if leader is not None and leader.replica is not None:
            self.sim.note("transfer requested")
            leader.replica.transfer_leadership(None, lambda _value, _error: None)

    def _fault_stop(self) -> None:
        """Shut a node down gracefully, as on SIGTERM, and restart it."""
        up = [n for n in self.sim.up() if n.replica and n.replica.members.shutdown._done is None]
        if not up:
            return
        node = self.rng.choice(up)
        replica, life = node.replica, node.life
        assert replica is not None

        def exited() -> None:
            if node.life == life and node.is_up:
                self.sim.world.after(0.0, stopped)

        def stopped() -> None:
            if node.life == life and node.is_up:
                self._down_for(node, power_lost=False)

        replica.stop(exited)

    def _fault_version(self) -> None:
        """Upgrade or downgrade a node.

        After the feature level was raised, a downgrade is unsupported and the node must be rejected.
        """
        up, level = self.sim.up(), self.sim.swarm.release_level
        if level < LEVEL_FLOOR:
            up = [node for node in up if not node.build.is_current]
        elif self.sim.bench.oracle.level() > level and self.rng.random() < 0.8:
            return
        if up:
            node = self.rng.choice(up)
            self.sim.note(
                f"{'downgraded to' if node.build.is_current else 'upgraded from'} level {level}"
            )
            self._down_for(node, power_lost=self.rng.random() < 0.2)
            node.change_version(PREVIOUS_BUILD if node.build.is_current else CURRENT)

    def _membership(self) -> Membership | None:
        """Return the committed membership if it is stable and all voters are up, or else None.

        Only then is it safe to lose a voter.
        """
        membership = self.sim.invariants.membership
        leader = self.sim.leader()
        if membership is None or leader is None or leader.replica is None:
            return None
        raft = leader.replica.raft
        # A voter on a rolled-back or corrupt volume counts as lost, even before the cluster detects it.
        present = {node.node_id for node in self.sim.up() if not (node.outdated or node.decayed)}
        is_growing = membership.learners - membership.read_replicas
        if raft.membership != membership or is_growing or self.removing:
            return None
        return membership if membership.voters <= present else None

    def _spare_voter(self) -> SimNode | None:
        """Return a random voter if the cluster can survive the loss of its data."""
        membership = self._membership()
        if membership is None or len(membership.voters) < 3:
            return None
        return self.rng.choice([n for n in self.sim.up() if n.node_id in membership.voters])

    def _fault_wipe(self) -> None:
        """Wipe a volume. The node returns as a new incarnation with the same name (RC-49)."""
        if (node := self._spare_voter()) is None:
            return
        self.sim.trace(f"{node.name} loses its volume")
        node.kill(True)
        node.wipe()
        self.sim.note("wiped")
        self._restart_later(node)

    def _fault_roll_back(self) -> None:
        """Roll a volume back to an earlier copy, or take a copy for later (RC-54).

        A rollback is only detectable, and so only injected, if every other voter has durably recorded a
        later boot than the copy's.
        """
        if (node := self._spare_voter()) is None:
            return
        assert node.replica is not None
        copy, record = self.copies.get(node.name), node.replica.identity.record
        if copy is None or copy.node_id != record.node_id:
            self.copies[node.name] = Copy(
                record.node_id, record.boot, node.disk.image(), node.engines.copy_disk()
            )
            self.sim.note("volume copied")
        elif copy.boot < record.boot and self._is_known(node.node_id, record.boot):
            self.sim.trace(f"{node.name} gets an old copy of its volume, boot {copy.boot}")
            self.sim.note("volume rolled back")
            node.kill(True)
            node.roll_back(copy.files, copy.engine)
            self._restart_later(node)

    def _is_known(self, node_id: NodeId | None, boot: int) -> bool:
        """Return whether all other voters have recorded this boot of the node."""
        others = [n for n in self.sim.up() if n.node_id in self._membership().voters - {node_id}]
        return all(
            n.replica is not None
            and any(
                peer.node_id == node_id and peer.boot >= boot
                for peer in n.replica.identity.record.peers
            )
            for n in others
        )

    def _fault_clone(self) -> None:
        """Start a second process on a copy of a running node's volume (RC-52)."""
        if (node := self._spare_voter()) is None:
            return
        assert node.replica is not None
        copy, record = self.copies.get(node.name), node.replica.identity.record
        if copy is None or copy.node_id != record.node_id:
            self._fault_roll_back()
        elif copy.boot < record.boot and self._is_known(node.node_id, record.boot):
            self.sim.trace(f"a second process starts on a copy of the volume of {node.name}")
            self.sim.note("volume cloned")
            twin = node.twin(copy.files, copy.engine)
            if twin.start() is not None:
                twin.transport.impostor = True
            self.twins.append(twin)
            self.sim.world.after(self.rng.uniform(1.0, 5.0), twin.kill, False)

    def _fault_misdirect(self) -> None:
        """Overwrite one sector with another while a node is down (RC-71)."""
        if (node := self._spare_voter()) is None:
            return
        node.kill(True)
        files = {path: data for path, data in node.disk.contents().items() if data}
        source, target = self.rng.choice(sorted(files)), self.rng.choice(sorted(files))
        written = [max(1, len(files[path].rstrip(b"\0")) // SECTOR) for path in (source, target)]
        at, to = (SECTOR * self.rng.randrange(count) for count in written)
        if not files[source][at : at + SECTOR].strip(b"\0") and _is_log_tail(files, target, to):
            self.sim.note("damage that a crash could have left")
            self._restart_later(node)
            return
        self.sim.trace(f"{node.name}: {source} at {at} was written to {target} at {to}")
        node.corrupt(target, to, files[source][at : at + SECTOR])
        self._restart_later(node)

    def _fault_lost_writes(self) -> None:
        """Drop the last log writes, including synced ones, while a node is down (RC-71)."""
        if (node := self._spare_voter()) is None:
            return
        node.kill(True)
        files = node.disk.contents()
        end = _synced_end(files)
        for path, data in sorted(files.items()):
            if path.endswith(".seg") and SegmentHeader.decode(data, path).sequence == end.sequence:
                at = (end.offset - 1) // SECTOR * SECTOR
                self.sim.trace(f"{node.name}: {path} is empty from {at} on")
                node.corrupt(path, at, bytes(len(data)))
        self._restart_later(node)

    def _fault_wipe_crash(self) -> None:
        """Wipe a volume and crash other nodes at the same time (RC-49)."""
        before = set(self.sim.up())
        self._fault_wipe()
        lost = before - set(self.sim.up())
        if lost:
            for node in self.sim.up():
                if self.rng.random() < 0.7:
                    self._down_for(node, power_lost=self.rng.random() < 0.5)

    def _fault_remove(self) -> None:
        """Scale down: remove a member as an operator would, and keep its volume."""
        membership = self._membership()
        if membership is None or len(membership.voters) < 2:
            return
        node = max(
            (n for n in self.sim.up() if n.node_id in membership.voters), key=lambda n: n.ordinal
        )
        replica = self.rng.choice(self.sim.up()).replica
        target = node.node_id
        assert replica is not None
        assert target is not None
        self.removing.add(node.name)

        def on_response(_value: Any, error: KvnodeError | None) -> None:
            self.sim.trace(f"removal of {target}: {error or 'done'}")
            if getattr(error, "took_effect", "no") == "no":  # otherwise it may still be pending
                self.removing.discard(node.name)

        replica.remove_member(target, on_response)

    def _fault_grow(self) -> None:
        """Scale up: start a stopped machine, possibly on a stale volume (RC-51)."""
        down = [node for node in self.sim.machines if not node.is_up]
        if down and self.sim.invariants.frontier:
            node = self.rng.choice(down)
            node.retired = False
            self.sim.note("node added")
            self.sim.start(node)

    def _fault_scale(self) -> None:
        """Resize the StatefulSet. Pods start, or are terminated or killed in parallel."""
        sim, rng = self.sim, self.rng
        self.replicas = rng.randint(0 if rng.random() < 0.1 else 1, len(sim.machines))
        sim.trace(f"scaled to {self.replicas}")
        for node in sim.machines:
            if node.ordinal < self.replicas:
                node.retired = False
                if not node.is_up and (node.life or sim.invariants.frontier):
                    sim.world.after(rng.uniform(0.0, 0.5), sim.start, node)
            elif not node.retired and self.replicas:
                node.retired = True
                if rng.random() < 0.8:
                    self.terminate(node)
                else:
                    node.kill(rng.random() < 0.5)

    def terminate(self, node: SimNode) -> None:
        """Send SIGTERM to a pod, and kill it after the grace period."""
        replica, life = node.replica, node.life
        if replica is None or replica.members.shutdown._done is not None:
            return

        def gone() -> None:
            if node.life == life and node.is_up:
                node.kill(False)
                self.sim.world.after(0.1, self.sim.start, node)  # No effect while it is retired.

        replica.stop(lambda: self.sim.world.after(0.0, gone))
        self.sim.world.after(12.0, gone)

    def scale_back(self) -> None:
        """Scale back up to all machines, so that a lost majority also returns."""
        if "scale" in self.sim.swarm.faults:
            self.replicas = len(self.sim.machines)
            for node in self.sim.machines:
                node.retired = False

    def _fault_move(self) -> None:
        """Restart every node with a new address (RC-53)."""
        for node in self.sim.up():
            node.move()
            self._down_for(node, power_lost=False)

    def _fault_clock_rate(self) -> None:
        """Change the rate of a running clock."""
        up = self.sim.up()
        if up:
            node = self.rng.choice(up)
            spread = max(0.1, self.sim.swarm.clock_spread)
            node.rate = 1.0 + spread * self.rng.uniform(-1, 1)
            assert node.clock is not None
            node.clock.run_at(node.rate)

    def _fault_clock_step(self) -> None:
        """Step a clock forward by seconds, or by minutes as after a suspend."""
        up = self.sim.up()
        if up:
            clock = self.rng.choice(up).clock
            assert clock is not None
            clock.step(self.rng.choice((0.5, 10.0, 600.0)))
            self.sim.bench.clock_steps.append((self.sim.world.now, clock.name))

    def _usurp(self, way: Callable[[SimNode, SimNode, float], None]) -> None:
        """Attack the leader lease with a candidate that needs the vote of the last connected follower.

        ``way`` then separates the leader from that follower at a moment when a faulty implementation
        would forget the lease.
        """
        leader = self.sim.leader()
        others = [node for node in self.sim.up() if node is not leader]
        if leader is None or leader.replica is None or len(others) < 2 or self.sim.network.cuts:
            return
        self.rng.shuffle(others)
        usurper, last = others[:2]
        names = [node.name for node in others if node is not last]
        cut = {pair for name in names for pair in ((leader.name, name), (name, leader.name))}
        self.sim.network.cuts |= cut
        settings = leader.replica.settings
        timeout_s = settings.election_ticks * settings.tick_s

        def strike() -> None:
            """Wait until the candidate is about to campaign again."""
            core = usurper.replica.raft._core if usurper.replica is not None else None
            if core is not None and core.timeout - core.elapsed > core.config.election_ticks / 4:
                self.sim.world.after(self.sim.swarm.tick_s, strike)
            else:
                self.sim.note("lease attacked")
                way(leader, last, timeout_s)
                self.sim.world.after(4 * timeout_s, self._heal_partition, cut)

        self.sim.world.after(2 * timeout_s, strike)

    def _fault_usurp_restart(self) -> None:
        """Restart the follower while the lease that it granted is still valid."""

        def way(leader: SimNode, last: SimNode, timeout_s: float) -> None:
            self._partition_pair(leader, last, timeout_s)
            last.kill(False)
            self.sim.start(last)

        self._usurp(way)

    def _fault_usurp_delay(self) -> None:
        """Delay the follower's responses to the leader."""

        def way(leader: SimNode, last: SimNode, timeout_s: float) -> None:
            late = self.sim.world.now + 0.9 * timeout_s
            self.sim.network.clogs[last.name, leader.name] = late
            soon = 2 * self.sim.swarm.heartbeat_ticks * self.sim.swarm.tick_s
            self.sim.world.after(soon, self._partition_pair, leader, last, timeout_s)

        self._usurp(way)

    def _fault_usurp_pause(self) -> None:
        """Pause the leader's process."""

        def way(leader: SimNode, _last: SimNode, timeout_s: float) -> None:
            if leader.clock is not None:
                leader.clock.pause()
                self.sim.world.after(timeout_s * self.rng.uniform(2, 4), leader.clock.resume)

        self._usurp(way)

    def _partition_pair(self, one: SimNode, other: SimNode, timeout_s: float) -> None:
        cut = {(one.name, other.name), (other.name, one.name)}
        self.sim.network.cuts |= cut
        self.sim.world.after(4 * timeout_s, self._heal_partition, cut)

    def _break_dns(self, how: str) -> None:
        self.dns = how
        self.sim.world.after(self.rng.uniform(0.5, 6.0), self._repair_dns, how)

    def _repair_dns(self, how: str) -> None:
        if self.dns == how:
            self.dns = ""

    def _fault_dns_empty(self) -> None:
        """Make discovery return no addresses (RC-56)."""
        self._break_dns("empty")

    def _fault_dns_partial(self) -> None:
        """Make discovery omit half of the machines."""
        self._break_dns("partial")

    def _fault_dns_stale(self) -> None:
        """Make discovery return each machine's previous address."""
        self._break_dns("stale")

    def _fault_dns_failing(self) -> None:
        """Make every discovery lookup fail."""
        self._break_dns("failing")

    def _fault_double_burst(self) -> None:
        """Duplicate and reorder nearly all Raft messages (RC-27)."""
        weather = self.sim.network.weather
        weather.double, weather.reorder = 0.9, True
        self.sim.world.after(self.rng.uniform(0.2, 3.0), self.calm)

    def _fault_delay_long(self) -> None:
        """Delay a tenth of the messages by many election timeouts, and reorder them (RC-27)."""
        weather = self.sim.network.weather
        weather.slow, weather.slow_max, weather.reorder = 0.1, 10.0, True
        self.sim.world.after(self.rng.uniform(0.2, 3.0), self.calm)


def _synced_end(files: dict[str, bytes]) -> LogEnd:
    """Return the synced end of the log, as recorded in the hard state."""
    copies = [_newest(data) for name, data in files.items() if name.endswith("hard_state")]
    return max(NOWHERE if copy is None else copy.log_end for copy in copies)


def _is_log_tail(files: dict[str, bytes], path: str, at: int) -> bool:
    """Return whether zeros at this offset are indistinguishable from a torn last write (RC-71).

    This applies to the last frame and to frames that share its sectors, until the idle journal records
    the synced position. See ``kvnode/server/replication/disk/DESIGN.md``.
    """
    if not path.endswith(".seg"):
        return False
    header = SegmentHeader.decode(files[path], path)
    if LogEnd(header.sequence, at) < _synced_end(files):
        return False
    return at + SECTOR > scan(files[path], header, path).last
