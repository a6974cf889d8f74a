"""Fuzzer for the Raft core alone: ``RawNode`` with an in-memory disk and an unordered network.

It needs no driver, files or clock, and runs a few thousand steps per second. Messages are reordered,
duplicated, dropped and misdelivered. Disk writes complete late, and a crash keeps an arbitrary prefix
of the queued writes. Logs are compacted, and members are added and removed. Each read is checked
against the highest index that was committed anywhere when the read started.
"""

import contextlib
from itertools import accumulate, pairwise

from kvnode.errors import MembershipRefused, NotLeader, Overloaded
from kvnode.server.core.raft.log import entry_bytes
from kvnode.server.core.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshot,
    Message,
    Vote,
    VoteReply,
)
from kvnode.server.core.raft.rawnode import Ready
from kvnode.server.core.raft.types import (
    ZERO,
    Index,
    LogId,
    Member,
    Membership,
    NodeId,
    Role,
    SnapshotMeta,
    Term,
)
from kvnode.server.core.wire_limits import APPEND_ENTRIES_MAX
from tests.support.clock import derive
from tests.support.raft.checkers import Invariants, Violation
from tests.support.raft.cluster import Disk, RaftNode, member

_WEIGHTS = {
    "deliver": (40, 80, 120),
    "tick": (10, 20),
    "sync": (10, 30, 60),
    "propose": (1, 5, 15),
    "read": (0, 2, 6),
    "crash": (0.0, 0.0, 0.1, 0.5, 1.5),
    "restart": (1.0, 4.0),
    "compact": (0.0, 1.0, 4.0),
    "change_membership": (0.0, 0.0, 0.3, 1.0),
    "transfer": (0.0, 0.0, 0.2, 1.0),
    "cut": (0.0, 0.0, 0.1, 0.5),
    "depose": (0.0, 0.5, 1.0),
}
"""The actions, and the relative weights among which a seed chooses."""
_ACTIONS = tuple(_WEIGHTS)


class CoreFuzz:
    """The fuzzer run for one seed."""

    def __init__(self, seed: int) -> None:
        self.rng = rng = derive(seed, "core")
        self.rare = rare = derive(seed, "core/rare")
        """A separate generator, so that a rare fault does not change the seeds that lack it."""
        self.invariants = Invariants()
        self.nodes: dict[NodeId, RaftNode] = {}
        self.bag: list[Message] = []
        self.cuts: set[tuple[NodeId, NodeId]] = set()
        self.refusals: set[tuple[Term, NodeId]] = set()
        """The (term, follower) pairs for which the leader has received an AppendEntries rejection."""
        self.skipped_ticks: dict[NodeId, int] = {}
        """Number of ticks that a node will miss, as with a slow clock or a paused process."""
        self.log_ends: dict[Term, Index] = {}
        """The last index of each term's leader."""
        self.proposals = self.served_reads = 0
        self._weights = list(accumulate(map(rng.choice, _WEIGHTS.values())))
        self.drop = rng.choice((0.0, 0.0, 0.01, 0.1))
        self.double = rng.choice((0.0, 0.05, 0.2))
        self.is_varied = rare.random() < 0.3
        """Enables ordered delivery, instant disks, small batches, early timeouts and lost connections."""
        self.in_order = rare.choice((0.0, 0.9, 1.0)) if self.is_varied else 0.0
        self.election_ticks = rare.choice((3, 6, 10)) if self.is_varied else 5
        self.entries_max = (
            rare.choice((1, 3, APPEND_ENTRIES_MAX)) if self.is_varied else APPEND_ENTRIES_MAX
        )
        ids = [NodeId(f"n{n + 1:02d}") for n in range(rng.choice((1, 2, 3, 3, 3, 4, 5, 5, 7)))]
        first = Membership(frozenset(ids), frozenset(), tuple(map(member, ids)))
        self.invariants.membership = first
        self.invariants.core_of = lambda n: self.nodes[n].raw if self.nodes[n].up else None
        for node_id in ids:
            self._boot(node_id, first)

    def _boot(self, node_id: NodeId, membership: Membership) -> None:
        node = RaftNode(node_id, Disk(membership=membership), {}, self.rare, lambda *_: None)
        node.on_send, node.on_ready, node.on_write = self._on_send, self._on_ready, self._on_write
        node.draw, self.nodes[node_id] = self.rng, node
        self._restart(node)

    def _leaders(self) -> list[RaftNode]:
        return [node for node in self.nodes.values() if node.up and node.raw.role is Role.LEADER]

    # -- checks -------------------------------------------------------------------------------

    def _process_ready(self, node: RaftNode) -> None:
        """Process every pending ``Ready``, and check the invariants before and afterwards."""
        self.invariants.observe(node.id, node.raw)
        node.handle()
        log, disk = node.raw.log, self.invariants.disk(node.id)
        assert log.base.index <= log.applied_index <= log.commit_index <= log.last_index
        assert log.stable_index <= log.handed_index <= log.last_index
        for index in (log.stable_index, log.applied_index):
            assert index <= log.base.index or disk.term_at(index) == log.term_at(index), (
                "not on disk"
            )
        if node.raw.role is Role.LEADER:
            self._check_leader(node)

    def _check_leader(self, node: RaftNode) -> None:
        log, term = node.raw.log, node.raw.term
        assert log.last_index >= self.log_ends.get(term, 0), "leader append-only"
        self.log_ends[term] = log.last_index
        assert node.core.uncommitted_bytes == log.bytes_after(log.commit_index)
        if log.commit_index < self.invariants.frontier:
            for peer in self.nodes.values():
                assert not (peer.up and node.raw.is_confirmed_by(peer.id, peer.raw.term)), (
                    f"a read on {peer.id} would miss {self.invariants.frontier}"
                )
        for other, progress in node.core.progress.items():
            match, disk = progress.match_index, self.invariants.disk(other)
            assert match < progress.next_index <= log.last_index + 1
            assert progress.inflight_bytes == sum([size for _, size in progress.inflight])
            assert all(a[0] < b[0] for a, b in pairwise(progress.inflight))
            if disk.term <= term:
                assert match <= disk.last_index, "match_index is beyond the log"
                assert len({disk.term_at(match), log.term_at(match)} - {None}) < 2, "a wrong match"

    def _on_ready(self, node: RaftNode, ready: Ready) -> None:
        invariants, log = self.invariants, node.raw.log
        invariants.observe(node.id, node.raw)
        if ready.entries or ready.snapshot:
            assert log.bytes == sum(map(entry_bytes, log._entries))
        for entry in ready.entries:
            content = (entry, log.term_at(Index(entry.index - 1)))
            assert invariants.entries.setdefault(entry.id, content) == content, "log matching"
        for entry in ready.committed:
            assert invariants.disk(node.id).term_at(entry.index) == entry.term, (
                "applied before saved"
            )
            assert invariants.committed[entry.index] == entry, "state machine safety"
        for state in ready.reads:
            assert state.index >= max(state.reads), f"a read at {state.index} missed {state.reads}"
            self.served_reads += len(state.reads)
        if ready.committed and self.rng.random() < 0.5:
            node.store_durable = max(node.store_durable, ready.committed[-1].index)

    def _on_write(self, node: RaftNode, ready: Ready) -> None:
        if ready.snapshot is not None:
            node.store_durable = node.disk.base.index
            self.invariants.disk_base(node.id, node.disk.base, reset=True)
        if ready.hard_state is not None:
            self.invariants.disk_hard_state(node.id, ready.hard_state)
        self.invariants.disk_entries(node.id, ready.entries)

    def _on_send(self, node: RaftNode, message: Message) -> None:
        self.invariants.sending(message)
        match message:
            case InstallSnapshot():
                self._stream(node, message)
                return
            case AppendEntries():
                assert all(self.invariants.entries[e.id][0] == e for e in message.entries)
            case AppendEntriesReply(rejected=False):
                assert message.match_index <= node.disk.last_index, "acknowledged before saved"
            case Vote() | VoteReply(granted=True):
                assert message.term == node.disk.hard_state.term, "voted in another term"
        self.bag.append(message)

    def _stream(self, node: RaftNode, message: InstallSnapshot) -> None:
        """Stream the latest state as the driver does. The follower must have rejected an append.

        With small batches, a few losses also justify a snapshot.
        """
        if (
            message.term,
            message.to,
        ) not in self.refusals and self.entries_max == APPEND_ENTRIES_MAX:
            raise Violation(
                f"{node.id} offers a snapshot that {message.to} may not need: {message}"
            )
        applied = node.raw.log.applied_index
        index = self.rng.choice((message.meta.last.index, applied))
        term = node.raw.log.term_at(index)
        if term is None or index < message.meta.last.index:
            node.raw.report_snapshot(message.to, None)
            return
        meta = SnapshotMeta(LogId(index, term), node.raw.log.membership_at(index))
        self.bag.append(message._replace(meta=meta))

    # -- actions ------------------------------------------------------------------------------

    def step(self) -> None:
        """Perform one random action."""
        rng = self.rng
        action = rng.choices(_ACTIONS, cum_weights=self._weights)[0]
        if action == "deliver" and self.bag:
            self._deliver(0 if self.rare.random() < self.in_order else rng.randrange(len(self.bag)))
        elif action in {"cut", "depose"}:
            getattr(self, f"_{action}")()
        else:
            node = self.nodes[rng.choice(list(self.nodes))]
            if action in {"propose", "read", "transfer"} and rng.random() < 0.8 and self._leaders():
                node = rng.choice(self._leaders())
            if node.up != (action == "restart"):
                getattr(self, "_tick" if action == "deliver" else f"_{action}")(node)
                if node.up:
                    self._process_ready(node)

    def _restart(self, node: RaftNode) -> None:
        rng, disk = self.rng, node.disk
        applied = rng.randint(disk.base.index, max(disk.base.index, node.store_durable))
        node.syncs = self.is_varied and self.rare.random() < 0.4
        node.config = {
            "election_ticks": self.election_ticks,
            "heartbeat_ticks": rng.choice((1, 2)),
            "append_entries_max": self.entries_max,
            "append_bytes_max": rng.choice((1, 200, 5000)),
            "inflight_messages_max": rng.choice((1, 2, 16)),
            "inflight_bytes_max": rng.choice((100, 10_000)),
            "uncommitted_bytes_max": rng.choice((200, 100_000)),
            "apply_bytes_max": rng.choice((1, 300, 100_000)),
        }
        node.start(applied)
        self.invariants.recovered(node.id, disk.hard_state, disk.base, disk.entries)

    def _tick(self, node: RaftNode) -> None:
        dice = self.rare.random() if self.is_varied else 1.0
        if self.skipped_ticks.get(node.id):
            self.skipped_ticks[node.id] -= 1
        elif dice < 0.02:
            node.raw.report_unreachable(self.rare.choice(list(self.nodes)))
        else:
            for _ in range(self.election_ticks if dice < 0.03 else 1):
                node.raw.tick()

    def _sync(self, node: RaftNode) -> None:
        if node.queue:
            node.sync_one()

    def _transfer(self, node: RaftNode) -> None:
        others = sorted(node.raw.membership.voters - {node.id})
        if node.raw.role is Role.LEADER and others:
            node.raw.transfer_leadership(self.rng.choice(others))

    def _deliver(self, position: int) -> None:
        rng = self.rng
        if self.in_order:
            self.bag.append(self.bag.pop(position))
        else:
            self.bag[position], self.bag[-1] = self.bag[-1], self.bag[position]
        message = self.bag[-1]
        if rng.random() >= self.double:
            self.bag.pop()
        if len(self.bag) > 300:  # Keep snapshots: the sender always learns their outcome.
            old = self.bag[: len(self.bag) - 300]
            self.bag[: len(old)] = [m for m in old if isinstance(m, InstallSnapshot)]
        self._misdeliver(message)
        target = self.nodes.get(message.to)
        lost = rng.random() < self.drop or (message.sender, message.to) in self.cuts
        sender = self.nodes.get(message.sender)
        if isinstance(message, InstallSnapshot) and sender is not None and sender.up:
            arrived = not lost and target is not None and target.up
            if arrived and target.raw.log.commit_index >= message.meta.last.index:
                # The receiver's driver rejects a redundant snapshot, unless it became redundant in
                # transit.
                arrived = rng.random() < self.drop
                lost = not arrived
            sender.raw.report_snapshot(message.to, message.meta.last.index if arrived else None)
            self._process_ready(sender)
        if lost or target is None or not target.up:
            return
        if isinstance(message, AppendEntriesReply) and message.rejected:
            self.refusals.add((message.term, message.sender))
        target.raw.step(message)
        self._process_ready(target)

    def _misdeliver(self, message: Message) -> None:
        """Sometimes deliver a message to the wrong node, as when an address is reused (RC-27)."""
        if self.rare.random() < 0.1:
            other = self.nodes[self.rare.choice(sorted(self.nodes))]
            if other.up and other.id != message.to:
                other.raw.step(message)

    def _propose(self, node: RaftNode) -> None:
        self.proposals += 1
        with contextlib.suppress(NotLeader, Overloaded):
            node.raw.propose([b"%d" % self.proposals] * self.rng.choice((1, 1, 3)))

    def _read(self, node: RaftNode) -> None:
        with contextlib.suppress(NotLeader):
            node.raw.read_index(self.invariants.frontier)

    def _crash(self, node: RaftNode) -> None:
        """Crash a node. An arbitrary prefix of its queued writes becomes durable."""
        node.crash(self.rng.randint(0, len(node.queue)))

    def _compact(self, node: RaftNode) -> None:
        log = node.raw.log
        limit = min(node.store_durable, log.applied_index, log.stable_index)
        if node.queue or limit <= log.base.index:
            return
        node.compact(self.rng.randint(log.base.index + 1, limit))
        assert log.bytes == sum(map(entry_bytes, log._entries))
        self.invariants.disk_base(node.id, log.base, reset=False)

    def _change_membership(self, _node: RaftNode) -> None:
        rng = self.rng
        leaders = self._leaders()
        if not leaders:
            return
        leader = rng.choice(leaders)
        now = leader.raw.membership
        change = rng.choice(("learner", "promote", "remove"))
        try:
            if change == "learner" and len(now.nodes()) < 7:
                name = NodeId(f"n{len(self.nodes) + 1:02d}")
                self._boot(name, Membership())
                newcomer = Member(name, name, f"{name}:1")
                lasting = len(self.nodes) % 2 == 0
                leader.raw.propose_membership(now.with_learner(newcomer, read_replica=lasting))
            elif change == "promote" and now.learners:
                leader.raw.propose_membership(now.with_voter(rng.choice(sorted(now.learners))))
            elif change == "remove" and len(now.nodes()) > 1:
                leader.raw.propose_membership(now.without(rng.choice(now.nodes())))
        except MembershipRefused, NotLeader:
            return
        self._process_ready(leader)

    def _depose(self) -> None:
        """Isolate a leader whose last entries reached only some nodes (Raft paper, figures 7 and 8)."""
        rng = self.rng
        leaders = self._leaders()
        if not leaders:
            self.cuts.clear()
            return
        leader = rng.choice(leaders)
        with contextlib.suppress(NotLeader, Overloaded):
            leader.raw.propose([b"lonely"] * rng.choice((1, 2)))
        self._process_ready(leader)
        reached = {i for i in self.nodes if rng.random() < 0.4}
        for message in [m for m in self.bag if m.sender == leader.id and m.to in reached]:
            target = self.nodes[message.to]
            if target.up and not isinstance(message, InstallSnapshot):
                target.raw.step(message)
                self._process_ready(target)
        self.bag = [m for m in self.bag if m.sender != leader.id or isinstance(m, InstallSnapshot)]
        self.cuts = {p for o in self.nodes for p in ((leader.id, o), (o, leader.id))}
        self.skipped_ticks[leader.id] = rng.choice((0, 0, 10, 40))
        if rng.random() < 0.4:
            self._crash(leader)
            self._restart(leader)
            self._process_ready(leader)

    def _cut(self) -> None:
        rng = self.rng
        ids = sorted(self.nodes)
        if rng.random() < 0.4:
            self.cuts.clear()
            return
        match rng.choice(("link", "isolate", "halves", "bridge")):
            case "link":
                self.cuts.add((rng.choice(ids), rng.choice(ids)))
            case "isolate":
                alone = rng.choice(ids)
                self.cuts |= {(alone, other) for other in ids} | {(o, alone) for o in ids}
            case "halves":
                half = set(rng.sample(ids, len(ids) // 2))
                self.cuts |= {(a, b) for a in ids for b in ids if (a in half) != (b in half)}
            case "bridge":
                middle = rng.choice(ids)
                half = set(rng.sample(ids, len(ids) // 2))
                self.cuts |= {
                    (a, b)
                    for a in ids
                    for b in ids
                    if (a in half) != (b in half) and middle not in {a, b}
                }

    # -- the two phases -----------------------------------------------------------------------

    def run(self, steps: int = 3000) -> None:
        """Run the safety phase and then the liveness phase.

        Raises:
            Violation: An invariant was violated. Exceptions from the core propagate unchanged.
        """
        for _ in range(steps):
            self.step()
        self.heal(400 + 5 * max(n.raw.log.last_index for n in self.nodes.values()))

    def heal(self, rounds: int) -> None:
        """Stop all faults. A leader must serve a read, and commit an entry that every member applies."""
        self.cuts.clear()
        self.drop = self.double = 0.0
        for node in self.nodes.values():
            if not node.up:
                self._restart(node)
        if self.is_varied and self.rare.random() < 0.5:
            self._crash_a_minority()
        running = [node for node in self.nodes.values() if node.up]
        goal, reads_before = ZERO, 0
        for _ in range(rounds):
            for node in running:
                node.raw.tick()
                self._process_ready(node)
            for _ in range(6 if self.is_varied else 1):  # Short timeouts need a fast network.
                self._exchange(running)
            leader = max(self._leaders(), key=lambda node: node.raw.term, default=None)
            if leader is None or leader.raw.is_transferring:
                continue
            if goal.term != leader.raw.term:
                try:
                    goal, reads_before = leader.raw.propose([b"goal"]), self.served_reads
                except Overloaded:
                    continue
                self._read(leader)
            members = [node.raw for node in running if node.id in leader.raw.membership.nodes()]
            if self.served_reads > reads_before and all(
                raw.log.applied_index >= goal.index and not raw.read_load for raw in members
            ):
                return
        state = "\n".join(str(node.raw.describe()) for node in running)
        raise Violation(f"no progress after the faults ended; goal {goal}\n{state}")

    def _exchange(self, running: list[RaftNode]) -> None:
        """Complete all writes, and deliver the messages that are in flight, in order."""
        for node in running:
            while node.queue:
                node.sync_one()
                self._process_ready(node)
        bag, self.bag = self.bag, []
        for message in bag:
            self.bag.append(message)
            self._deliver(len(self.bag) - 1)

    def _crash_a_minority(self) -> None:
        """Crash nodes that are a minority in every membership that any node may still use."""
        logs = [node.raw.log for node in self.nodes.values()]
        views = {
            log.membership_at(i).voters
            for log in logs
            for i in range(log.commit_index, log.last_index + 1)
        }
        dead: set[NodeId] = set()
        for name in self.rare.sample(list(self.nodes), len(self.nodes)):
            if all(2 * len(voters & {*dead, name}) < len(voters) for voters in views if voters):
                dead.add(name)
                self.nodes[name].crash()
