"""Injects random faults into a small cluster and checks the paper's safety properties after every step.

The seed determines the whole run. ``KVNODE_RAFT_FUZZ=first:count`` selects the seeds of the slow test.
"""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise

import pytest

from kvnode.errors import MembershipRefused, NotLeader, Overloaded
from kvnode.raft.log import entry_bytes
from kvnode.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    Message,
    PreVote,
    PreVoteReply,
    Vote,
    VoteReply,
)
from kvnode.raft.rawnode import Ready
from kvnode.raft.types import Entry, Index, NodeId, Role
from tests.raft.cluster import Cluster, Disk, Node, member, nid


def term_on_disk(disk: Disk, index: int) -> int | None:
    position = index - disk.base.index
    if position == 0:
        return disk.base.term
    return disk.entries[position - 1].term if 0 < position <= len(disk.entries) else None


class Properties:
    """Checks the invariants of a whole cluster (Raft fig. 3, RC-1 to RC-4, RC-10, RC-25, RC-30)."""

    def __init__(self) -> None:
        self.leaders: dict[int, NodeId] = {}
        self.votes: dict[tuple[NodeId, int], NodeId] = {}
        self.entries: dict[tuple[int, int], tuple[Entry, int]] = {}
        self.committed: dict[int, Entry] = {}
        self.commit_terms: dict[int, int] = {}
        self.frontier = 0
        self.last_seen: dict[NodeId, tuple[int, int, int]] = {}
        self.leading: dict[NodeId, tuple[int, int]] = {}
        self.reads_served = 0

    # -- messages and Ready batches -------------------------------------------------------------

    def on_send(self, node: Node, message: Message) -> None:
        granted_pre_vote = isinstance(message, PreVoteReply) and message.granted
        if not isinstance(message, PreVote) and not granted_pre_vote:
            assert message.term <= node.disk.hard_state.term, f"term sent before saved: {message}"
        match message:
            case VoteReply(granted=True):
                self._voted(node, message.term, message.to)
            case Vote():
                self._voted(node, message.term, node.id)
            case AppendEntriesReply(rejected=False):
                assert message.match_index <= node.disk.last_index, (
                    f"acknowledged too early: {message}"
                )
            case AppendEntries():
                assert self.leaders[message.term] == node.id
                for entry in message.entries:
                    assert self.entries[entry.index, entry.term][0] == entry
            case _:
                pass

    def _voted(self, node: Node, term: int, choice: NodeId) -> None:
        assert node.disk.hard_state == (term, choice), "vote sent before saved (RC-2)"
        assert self.votes.setdefault((node.id, term), choice) == choice, "a second vote"

    def on_ready(self, node: Node, ready: Ready) -> None:
        log = node.raw.log
        for entry in ready.entries:
            before = log.term_at(Index(entry.index - 1))
            assert before is not None
            known = self.entries.setdefault((entry.index, entry.term), (entry, before))
            assert known == (entry, before), "log matching"
        for entry in ready.committed:
            assert term_on_disk(node.disk, entry.index) in {entry.term, None}, (
                "applied before saved"
            )
            assert entry.index <= node.disk.last_index, "applied before saved (RC-10)"
            assert self.committed[entry.index] == entry, "state machine safety"
        for state in ready.reads:
            for read_index in state.reads:
                assert isinstance(read_index, int)
                assert state.index >= read_index, f"a read at {state.index} missed {read_index}"
                self.reads_served += 1

    # -- node state --------------------------------------------------------------------------------

    def check(self, cluster: Cluster, node: Node) -> None:
        """Check a node's invariants after each of its steps."""
        raw, log = node.raw, node.raw.log
        term, commit, applied = self.last_seen.get(node.id, (0, 0, 0))
        assert raw.term >= term
        assert log.commit_index >= commit
        assert log.applied_index >= applied
        self.last_seen[node.id] = (raw.term, log.commit_index, log.applied_index)
        self._check_log(node)
        for index in range(max(commit, log.base.index) + 1, log.commit_index + 1):
            entry = log.slice(Index(index), Index(index + 1), 1)[0]
            assert self.committed.setdefault(index, entry) == entry, "a committed entry changed"
            self.commit_terms.setdefault(index, raw.term)
            self.frontier = max(self.frontier, index)
        if raw.role is Role.LEADER:
            self._check_leader(cluster, node)
        else:
            self.leading.pop(node.id, None)

    def _check_log(self, node: Node) -> None:
        log = node.raw.log
        assert log.base.index <= log.applied_index <= log.commit_index <= log.last_index
        assert log.stable_index <= log.handed_index <= log.last_index
        assert log.bytes == sum(map(entry_bytes, log._entries))
        for index in (log.stable_index, log.applied_index):
            if index > log.base.index:
                assert term_on_disk(node.disk, index) == log.term_at(index), "not on the disk"

    def _check_leader(self, cluster: Cluster, node: Node) -> None:
        raw, log = node.raw, node.raw.log
        assert self.leaders.setdefault(raw.term, node.id) == node.id, "election safety"
        term, last = self.leading.get(node.id, (0, 0))
        if term == raw.term:
            assert log.last_index >= last, "leader append-only"
        else:
            for index, commit_term in self.commit_terms.items():
                if commit_term < raw.term and index > log.base.index:
                    assert log.term_at(Index(index)) == self.committed[index].term, (
                        "leader completeness"
                    )
        self.leading[node.id] = (raw.term, log.last_index)
        assert node.core.uncommitted_bytes == log.bytes_after(log.commit_index)
        for other_id, progress in node.core.progress.items():
            assert progress.match_index < progress.next_index <= log.last_index + 1
            assert progress.inflight_bytes == sum(size for _, size in progress.inflight)
            assert all(a[0] < b[0] for a, b in pairwise(progress.inflight))
            other = cluster.nodes[other_id]
            held = term_on_disk(other.disk, progress.match_index)
            if other.disk.hard_state.term <= raw.term and held is not None:
                mine = log.term_at(progress.match_index)
                assert mine in {held, None}, "match_index refers to a different entry"
            if other.disk.hard_state.term <= raw.term:
                assert progress.match_index <= other.disk.last_index, (
                    "match_index is beyond the log"
                )


class Fuzz:
    """One fuzz run: a cluster and the faults drawn from one seed."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(f"raft-{seed}")
        self.properties = Properties()
        self.cluster = Cluster(
            rng.choice((1, 2, 3, 3, 3, 4, 5)),
            draw=lambda _node: rng,
            election_ticks=rng.choice((3, 6, 10)),
            heartbeat_ticks=rng.choice((1, 2)),
            append_bytes_max=rng.choice((1, 150, 1000)),
            # Drawn from a separate generator. A small limit leads to snapshots after few losses.
            append_entries_max=random.Random(f"entries-{seed}").choice((1, 3, 8192)),
            inflight_messages_max=rng.choice((1, 2, 8)),
            inflight_bytes_max=rng.choice((100, 2000)),
            uncommitted_bytes_max=rng.choice((300, 5000)),
            apply_bytes_max=rng.choice((1, 200, 4000)),
        )
        for node in self.cluster.nodes.values():
            self._watch(node)
        self.fifo = rng.choice((0.0, 0.9, 1.0))
        self.weights = {
            "deliver": rng.choice((30, 80)),
            "tick": rng.choice((4, 10)),
            "sync": rng.choice((10, 20, 40)),
            "propose": rng.choice((2, 8)),
            "read": rng.choice((1, 5)),
            "drop": rng.choice((0, 0, 1, 4)),
            "double": rng.choice((0, 1, 4)),
            "crash": rng.choice((0, 0.2, 0.6)),
            "restart": rng.choice((3, 8)),
            "compact": rng.choice((0, 1, 3)),
            "transfer": rng.choice((0, 0, 0.5)),
            "member": rng.choice((0, 0, 0.4, 1)),
            "partition": rng.choice((0.1, 0.3, 0.6)),
            "depose": rng.choice((0, 0.2, 0.8)),
            "unreachable": rng.choice((0, 0.3)),
        }
        self.count = 0

    def _watch(self, node: Node) -> None:
        node.syncs = self.rng.random() < 0.4
        node.on_send, node.on_ready = self.properties.on_send, self._on_ready

    def _on_ready(self, node: Node, ready: Ready) -> None:
        self.properties.check(self.cluster, node)
        self.properties.on_ready(node, ready)

    def _after(self, node: Node) -> None:
        if not node.up:
            return
        self.properties.check(self.cluster, node)
        self.cluster.pump(node)
        self.properties.check(self.cluster, node)
        if self.rng.random() < 0.5:
            node.store_durable = node.raw.log.applied_index

    def run(self, steps: int) -> None:
        names = list(self.weights)
        weights = list(self.weights.values())
        for _ in range(steps):
            what = self.rng.choices(names, weights)[0]
            if what in {"deliver", "drop", "double"}:
                for _ in range(self.rng.choice((1, 1, 6)) if what == "deliver" else 1):
                    self._network(what)
            elif what == "partition":
                self._partition()
            elif what == "depose":
                self._depose()
            elif what == "tick":
                self._tick()
            else:
                node = self.rng.choice(list(self.cluster.nodes.values()))
                if what == "restart" and not node.up:
                    self._restart(node)
                elif node.up and what != "restart":
                    getattr(self, "_" + what)(node)
                    self._after(node)

    # -- faults and actions ----------------------------------------------------------------------

    def _network(self, what: str) -> None:
        network = self.cluster.network
        if not network:
            if what == "deliver":
                self._tick()  # no messages in flight, so advance time
            return
        at = 0 if self.rng.random() < self.fifo else self.rng.randrange(len(network))
        message = network[at] if what == "double" else network.pop(at)
        if what == "drop":
            self._lose(message)
            return
        target = self.cluster.nodes[message.to]
        self.cluster.deliver(message)
        self._after(target)
        self._after(self.cluster.nodes[message.sender])
        while len(network) > 200:
            self._lose(network.pop(0))

    def _lose(self, message: Message) -> None:
        """Drop a message. The sender notices a lost snapshot stream, but no other loss."""
        sender = self.cluster.nodes[message.sender]
        if isinstance(message, InstallSnapshot) and sender.up:
            sender.raw.report_snapshot(message.to, None)
            self._after(sender)

    def _partition(self) -> None:
        ids: list[NodeId] = sorted(self.cluster.nodes)
        cuts = self.cluster.cuts
        match self.rng.choice(("heal",) * 6 + ("one way", "halves", "alone", "bridge")):
            case "heal":
                self.cluster.heal()
            case "one way":
                cuts.add((self.rng.choice(ids), self.rng.choice(ids)))
            case "halves":
                half = self.rng.sample(ids, len(ids) // 2)
                self.cluster.cut(half, [n for n in ids if n not in half])
            case "alone":
                self.cluster.isolate(self.rng.choice(ids))
            case _:
                half = self.rng.sample(ids, len(ids) // 2)
                bridge = self.rng.choice(ids)
                self.cluster.cut([*half, bridge], [n for n in ids if n not in half] + [bridge])

    def _depose(self) -> None:
        """Expire the followers' election timers, and isolate the leader half of the time."""
        leader = self.cluster.leader
        if leader is None:
            return
        if self.rng.random() < 0.5:
            self.cluster.isolate(leader.id)
        for node in self.cluster.nodes.values():
            if node is not leader and node.up:
                for _ in range(self.cluster.config["election_ticks"]):
                    node.raw.tick()
                self._after(node)

    def _tick(self) -> None:
        for node in self.cluster.nodes.values():
            if node.up and self.rng.random() < 0.9:
                node.raw.tick()
                self._after(node)

    def _sync(self, node: Node) -> None:
        for _ in range(self.rng.choice((1, 1, 5))):
            if node.queue:
                self.cluster.send(node, node.sync_one())

    def _propose(self, node: Node) -> None:
        self.count += 1
        with suppress(NotLeader, Overloaded):
            node.raw.propose([b"%d" % self.count] * self.rng.choice((1, 1, 4)))

    def _read(self, node: Node) -> None:
        with suppress(NotLeader):
            node.raw.read_index(self.properties.frontier)

    def _crash(self, node: Node) -> None:
        node.crash(self.rng.randint(0, len(node.queue)))
        if self.rng.random() < 0.3:
            node.syncs = not node.syncs

    def _restart(self, node: Node) -> None:
        applied = max(node.disk.base.index, min(node.store_durable, node.disk.last_index))
        self.cluster.restart(node.id, self.rng.randint(node.disk.base.index, applied))
        self.properties.last_seen[node.id] = (node.disk.hard_state.term, 0, 0)
        self.properties.leading.pop(node.id, None)
        self._after(node)

    def _compact(self, node: Node) -> None:
        log = node.raw.log
        limit = min(node.store_durable, log.applied_index, log.stable_index)
        if not node.queue and limit > log.base.index:
            self.cluster.compact(node.id, self.rng.randint(log.base.index + 1, limit))

    def _transfer(self, node: Node) -> None:
        others = sorted(node.raw.membership.voters - {node.id})
        if node.raw.role is Role.LEADER and others:
            node.raw.transfer_leadership(self.rng.choice(others))

    def _unreachable(self, node: Node) -> None:
        others = [n for n in self.cluster.nodes if n != node.id]
        if others:
            node.raw.report_unreachable(self.rng.choice(others))

    def _member(self, node: Node) -> None:
        now, rng = node.raw.membership, self.rng
        try:
            match rng.choice(("join", "promote", "remove")):
                case "join" if node.raw.role is Role.LEADER and len(now.nodes()) < 6:
                    name = nid(len(self.cluster.nodes) + 1)
                    self._watch(self.cluster.boot(name))
                    node.raw.propose_membership(now.with_learner(member(name)))
                case "promote" if now.learners:
                    chosen = rng.choice(sorted(now.learners))
                    node.raw.propose_membership(now.with_voter(chosen))
                case "remove" if len(now.nodes()) > 1:
                    node.raw.propose_membership(now.without(rng.choice(now.nodes())))
                case _:
                    pass
        except (NotLeader, MembershipRefused):
            pass

    # -- liveness ----------------------------------------------------------------------------------

    def heal(self) -> None:
        """Heal the network, possibly crash a minority, and check that the cluster makes progress."""
        cluster = self.cluster
        cluster.heal()
        for node in cluster.nodes.values():
            if not node.up:
                self._restart(node)
        for node in cluster.nodes.values():
            node.syncs = True
            while node.queue:
                self._sync(node)
        self._kill_a_minority()
        for _ in range(40):
            self._run_quietly(cluster.config["election_ticks"])
            leader = cluster.leader
            if leader is not None and not leader.raw.is_transferring and self._is_done(leader):
                return
        raise AssertionError(f"no progress: {[n.raw.describe() for n in cluster.nodes.values()]}")

    def _kill_a_minority(self) -> None:
        """Possibly crash nodes that are a minority in every membership that any node may still use."""
        nodes = self.cluster.nodes.values()
        views = {n.raw.membership for n in nodes} | {
            n.raw.log.membership_at(n.raw.log.commit_index) for n in nodes
        }
        dead: set[NodeId] = set()
        for name in self.rng.sample(sorted(self.cluster.nodes), len(self.cluster.nodes)):
            wider = dead | {name}
            if all(2 * len(v.voters & wider) < len(v.voters) for v in views if v.voters):
                dead = wider
        if self.rng.random() < 0.5 or any(len(v.voters) < 3 for v in views if v.voters):
            return
        for name in dead:
            self.cluster[name].crash()

    def _run_quietly(self, ticks: int) -> None:
        for _ in range(ticks):
            self.cluster.tick()
            self.cluster.settle()
            for node in self.cluster.nodes.values():
                if node.up:
                    self.properties.check(self.cluster, node)

    def _is_done(self, leader: Node) -> bool:
        try:
            at = leader.raw.propose([b"the end"])
        except (NotLeader, Overloaded):
            return False
        before = self.properties.reads_served
        leader.raw.read_index(self.properties.frontier)
        self._run_quietly(6)
        alive = [
            n for n in self.cluster.nodes.values() if n.up and n.id in leader.raw.membership.nodes()
        ]
        return (
            self.properties.reads_served > before
            and all(n.raw.log.applied_index >= at.index for n in alive)
            and not any(n.raw.read_load for n in alive)
        )


def run(seed: int, steps: int) -> Fuzz:
    fuzz = Fuzz(seed)
    try:
        fuzz.run(steps)
        fuzz.heal()
    except BaseException as error:
        error.add_note(f"seed {seed}, {steps} steps")
        raise
    return fuzz


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.integration) for seed in range(1, 30))]
)
def test_properties_hold_under_random_faults(seed: int) -> None:
    """Raft fig. 3: safety holds under all faults, and the cluster makes progress once they end."""
    run(seed, 2000)


def test_the_same_seed_gives_the_same_run() -> None:
    """Otherwise a failing seed could not be reproduced."""
    first, second = run(5, 600), run(5, 600)
    assert first.properties.entries == second.properties.entries
    assert first.properties.votes == second.properties.votes


def more_seeds() -> Iterator[int]:
    first, _, count = os.environ.get("KVNODE_RAFT_FUZZ", "100:150").partition(":")
    yield from range(int(first), int(first) + int(count or 1))


@pytest.mark.integration
@pytest.mark.timeout(900)
def test_properties_hold_for_many_seeds() -> None:
    for seed in more_seeds():
        run(seed, 3000)
