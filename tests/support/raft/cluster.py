"""A test cluster of Raft cores with in-memory disks and a list as the network.

The test controls every step. Disks sync immediately or on demand, and messages stay on the network
until the test delivers, drops, duplicates or reorders them. The unit tests, the golden scripts and the
fuzzer all use it.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from kvnode.server.core.raft.core import RaftConfig
from kvnode.server.core.raft.messages import InstallSnapshot, Message
from kvnode.server.core.raft.rawnode import RawNode, ReadState, Ready
from kvnode.server.core.raft.types import (
    ZERO,
    Entry,
    EntryKind,
    HardState,
    Index,
    LogId,
    Member,
    Membership,
    NodeId,
    Role,
    SnapshotMeta,
    Term,
)


class FixedDraw:
    """Returns the minimum timeout plus a fixed offset, so that a test knows which node campaigns first."""

    def __init__(self, offset: int = 0) -> None:
        self.offset = offset

    def randrange(self, start: int, stop: int) -> int:
        return start + self.offset % (stop - start)


def nid(number: int | str) -> NodeId:
    """Return the node id ``n1`` for 1, "1" or "n1"."""
    text = str(number)
    return NodeId(text if text.startswith("n") else f"n{text}")


def membership(voters: Iterable[int], learners: Iterable[int] = ()) -> Membership:
    voting = [nid(v) for v in voters]
    learning = [nid(v) for v in learners]
    members = tuple(member(node) for node in sorted(voting + learning))
    return Membership(frozenset(voting), frozenset(learning), members)


def member(node: NodeId) -> Member:
    return Member(node, f"name-{node}", f"{node}:1")


def command(index: int, term: int, data: bytes | str = b"") -> Entry:
    raw = data.encode() if isinstance(data, str) else data
    return Entry(Index(index), Term(term), EntryKind.COMMAND, raw or b"%d@%d" % (index, term))


def log_of(*terms: int) -> list[Entry]:
    """Return a log that starts at index 1 and has one entry per given term."""
    return [command(index, term) for index, term in enumerate(terms, 1)]


def lid(index: int, term: int) -> LogId:
    return LogId(Index(index), Term(term))


INITIAL_STATE = HardState(Term(0), None)
NO_MEMBERS = Membership()


@dataclass
class Disk:
    """The state that survives a crash."""

    hard_state: HardState = INITIAL_STATE
    base: LogId = ZERO
    membership: Membership = NO_MEMBERS
    entries: list[Entry] = field(default_factory=list)

    @property
    def last_index(self) -> int:
        return self.base.index + len(self.entries)

    def write(self, ready: Ready) -> None:
        """Persist one Ready, as the journal does."""
        if ready.snapshot is not None:
            self.base, self.membership = ready.snapshot.last, ready.snapshot.membership
            self.entries = []
        if ready.hard_state is not None:
            assert ready.hard_state.term >= self.hard_state.term, "the durable term decreased"
            if ready.hard_state.term == self.hard_state.term:
                assert self.hard_state.vote in {None, ready.hard_state.vote}, "a second vote"
            self.hard_state = ready.hard_state
        for entry in ready.entries:
            position = entry.index - self.base.index - 1
            if position < 0:
                continue  # compacted while it was queued
            assert position <= len(self.entries), "a gap on the disk"
            del self.entries[position:]
            self.entries.append(entry)


class RaftNode:
    """One Raft core with its disk and state machine."""

    def __init__(
        self,
        node_id: NodeId,
        disk: Disk,
        config: dict[str, Any],
        draw: Any,
        tracer: Callable[[str, str, dict[str, Any]], None],
    ) -> None:
        self.id = node_id
        self.disk = disk
        self.config = config
        self.draw = draw
        self.tracer = tracer
        self.syncs = True
        """Whether writes complete immediately. Otherwise the test calls ``sync_one``."""
        self.queue: deque[Ready] = deque()
        self.applied: dict[int, Entry] = {}
        """The state machine: all applied entries, by index."""
        self.store_durable = disk.base.index
        self.reads: list[ReadState] = []
        self.failed_reads: list[object] = []
        self.snapshots: list[SnapshotMeta] = []
        self.up = True
        self.on_send: Callable[[RaftNode, Message], None] = lambda _node, _message: None
        """Called for each message at the moment when it may be sent."""
        self.on_ready: Callable[[RaftNode, Ready], None] = lambda _node, _ready: None
        self.on_write: Callable[[RaftNode, Ready], None] = lambda _node, _ready: None
        self.start(disk.base.index)

    def start(self, applied_index: int) -> None:
        self.raw = RawNode(
            RaftConfig(node_id=self.id, **self.config),
            hard_state=self.disk.hard_state,
            base=self.disk.base,
            membership=self.disk.membership,
            entries=list(self.disk.entries),
            applied_index=Index(applied_index),
            random=self.draw,
            tracer=lambda event, fields: self.tracer(self.id, event, fields),
        )
        self.queue.clear()
        self.up = True

    @property
    def core(self) -> Any:
        """The internal ``Core``, for tests that set up its state directly."""
        return self.raw._core

    def handle(self) -> list[Message]:
        """Process every pending Ready and return the messages to send."""
        out: list[Message] = []
        spins = 0
        while self.raw.has_ready():
            spins += 1
            assert spins < 10_000, "has_ready never becomes false"
            ready = self.raw.ready()
            self.on_ready(self, ready)
            for message in ready.messages:
                self.on_send(self, message)
            out += ready.messages
            if ready.snapshot is not None:
                self.snapshots.append(ready.snapshot)
            for entry in ready.committed:
                self.applied[entry.index] = entry
            self.reads += ready.reads
            self.failed_reads += ready.failed_reads
            if ready.needs_disk:
                self.queue.append(ready)
                if self.syncs:
                    out += self.sync_one()
        return out

    def sync_one(self) -> list[Message]:
        """Complete the oldest queued write and return the messages that it releases."""
        messages = self.raw.advance(self._write_one())
        for message in messages:
            self.on_send(self, message)
        return messages

    def _write_one(self) -> Ready:
        ready = self.queue.popleft()
        self.disk.write(ready)
        self.on_write(self, ready)
        return ready

    def compact(self, index: int) -> None:
        disk = self.disk
        disk.base, disk.membership = self.raw.compact(Index(index))
        disk.entries = [entry for entry in disk.entries if entry.index > disk.base.index]
        self.store_durable = max(self.store_durable, disk.base.index)

    def crash(self, keep: int = 0) -> None:
        """Crash the node. Only the disk and the first ``keep`` queued writes survive."""
        for _ in range(keep):
            self._write_one()
        self.queue.clear()
        self.up = False


class RaftCluster:
    """A set of nodes and the messages in flight between them."""

    def __init__(
        self,
        voters: int | Sequence[int] = 3,
        learners: Sequence[int] = (),
        *,
        logs: dict[int, Sequence[int]] | None = None,
        terms: dict[int, int] | None = None,
        tracer: Callable[[str, str, dict[str, Any]], None] | None = None,
        draw: Callable[[NodeId], Any] | None = None,
        **config: Any,
    ) -> None:
        """Create the nodes.

        Args:
            voters: The number of voters, or their node numbers.
            learners: The node numbers of the learners.
            logs: Initial logs by node number, as the terms of their entries.
            terms: Initial terms by node number. The default is the log's last term.
            tracer: Receives the trace events of every core.
            draw: Creates a node's random generator.
            config: Settings for every core. The election timeout defaults to 10 ticks.
        """
        self.config = {"election_ticks": 10, "heartbeat_ticks": 1, **config}
        self.tracer = tracer or (lambda _node, _event, _fields: None)
        self.draw = draw or (lambda node: FixedDraw(int(node[1:]) - 1))
        self.network: list[Message] = []
        self.cuts: set[tuple[NodeId, NodeId]] = set()
        self.nodes: dict[NodeId, RaftNode] = {}
        self.on_send: Callable[[Message], None] = lambda _message: None
        self.on_drop: Callable[[Message], None] = lambda _message: None
        voting = range(1, voters + 1) if isinstance(voters, int) else voters
        self.first = membership(voting, learners)
        for number in (*voting, *learners):
            entries = log_of(*(logs or {}).get(number, ()))
            term = (terms or {}).get(number, entries[-1].term if entries else 0)
            hard = HardState(Term(term), None)
            self.boot(nid(number), Disk(hard, ZERO, self.first, entries))

    def boot(self, node_id: NodeId, disk: Disk | None = None) -> RaftNode:
        """Start a node. With an empty disk it has no membership and waits for a leader."""
        node = RaftNode(node_id, disk or Disk(), self.config, self.draw(node_id), self.tracer)
        self.nodes[node_id] = node
        return node

    def __getitem__(self, number: int | str) -> RaftNode:
        return self.nodes[nid(number)]

    def raw(self, number: int | str) -> RawNode:
        return self[number].raw

    @property
    def leader(self) -> RaftNode | None:
        """The running leader with the highest term, if any."""
        leading = [n for n in self.nodes.values() if n.up and n.raw.role is Role.LEADER]
        return max(leading, key=lambda n: n.raw.term) if leading else None

    # -- the network ----------------------------------------------------------------------------

    def pump(self, node: RaftNode) -> None:
        """Process a node's pending work and put its messages on the network."""
        self.send(node, node.handle())

    def send(self, node: RaftNode, messages: Iterable[Message]) -> None:
        for message in messages:
            self.on_send(message)
            if isinstance(message, InstallSnapshot):
                message = self._newest_snapshot(node, message)
                if self._is_redundant(message):
                    node.raw.report_snapshot(message.to, None)
                    self.on_drop(message)
                    continue
            self.network.append(message)

    def _newest_snapshot(self, node: RaftNode, message: InstallSnapshot) -> InstallSnapshot:
        """Substitute the newest applied state, which the driver streams instead of the requested index."""
        log = node.raw.log
        index = log.applied_index
        term = log.term_at(index)
        assert term is not None
        return message._replace(meta=SnapshotMeta(LogId(index, term), log.membership_at(index)))

    def _is_redundant(self, message: InstallSnapshot) -> bool:
        """Whether the receiver's driver would reject the stream as unnecessary before its core sees it."""
        target = self._receiver(message)
        return target is not None and message.meta.last.index <= target.raw.log.commit_index

    def _receiver(self, message: Message) -> RaftNode | None:
        """Return a message's receiver, or None if it is down, unknown or partitioned away."""
        target = self.nodes.get(message.to)
        cut = (message.sender, message.to) in self.cuts
        return target if target is not None and target.up and not cut else None

    def deliver(self, message: Message) -> None:
        """Deliver one specific message. It is dropped if the receiver is unreachable."""
        target = self._receiver(message)
        if isinstance(message, InstallSnapshot):
            self._stream(message, self.nodes.get(message.sender), target)
        elif target is not None:
            target.raw.step(message)
            self.pump(target)
        else:
            self.on_drop(message)

    def _stream(
        self, message: InstallSnapshot, sender: RaftNode | None, target: RaftNode | None
    ) -> None:
        """Finish a snapshot stream: report the result to the sender and install it on the receiver."""
        if target is None:
            self.on_drop(message)
        if sender is not None and sender.up:
            reached = message.meta.last.index if target is not None else None
            sender.raw.report_snapshot(message.to, reached)
            self.pump(sender)
        if target is None:
            return
        before = len(target.snapshots)
        target.raw.step(message)
        self.pump(target)
        if len(target.snapshots) > before and sender is not None:
            last = message.meta.last.index
            target.applied = {i: e for i, e in sender.applied.items() if i <= last}
            target.store_durable = last

    def settle(self, limit: int = 10_000) -> None:
        """Deliver messages in order until none are left."""
        for node in list(self.nodes.values()):
            if node.up:
                self.pump(node)
        for _ in range(limit):
            if not self.network:
                return
            self.deliver(self.network.pop(0))
        raise AssertionError(f"the network never became idle: {self.network[:5]}")

    def tick(self, numbers: Iterable[int | str] | None = None, times: int = 1) -> None:
        """Tick the given nodes, or all of them, and put their messages on the network."""
        for _ in range(times):
            for node in [self[n] for n in numbers] if numbers else list(self.nodes.values()):
                if node.up:
                    node.raw.tick()
                    self.pump(node)

    def run(self, ticks: int) -> None:
        """Tick all nodes, and deliver all messages after each tick."""
        for _ in range(ticks):
            self.tick()
            self.settle()

    def cut(self, *groups: Sequence[int | str]) -> None:
        """Partition the network: nodes communicate only within a group. Groups may overlap."""
        ids = sorted(self.nodes)
        named = [{nid(n) for n in group} for group in groups]
        self.cuts = {(a, b) for a in ids for b in ids if not any(a in g and b in g for g in named)}

    def isolate(self, *numbers: int | str) -> None:
        alone = {nid(n) for n in numbers}
        rest = [n for n in self.nodes if n not in alone]
        self.cut(rest, *[[n] for n in alone])

    def heal(self) -> None:
        self.cuts = set()

    # -- common steps ---------------------------------------------------------------------------

    def elect(self, number: int | str) -> RaftNode:
        """Expire all election timers and let this node win a regular election."""
        node = self[number]
        for other in self.nodes.values():
            other.core.elapsed = 1 << 20
            if other is not node and other.up and other.raw.role is Role.LEADER:
                other.core.become_follower(other.raw.term, None)
        for other in self.nodes.values():
            other.core.elapsed = max(self.config["election_ticks"], 0)
        node.raw.campaign()
        self.settle()
        assert node.raw.role is Role.LEADER, f"{node.id} was not elected"
        return node

    def propose(self, number: int | str, *data: str) -> LogId:
        """Propose commands and deliver all resulting messages."""
        at = self[number].raw.propose([text.encode() for text in data])
        self.settle()
        return at

    def restart(self, number: int | str, applied_index: int | None = None) -> RaftNode:
        node = self[number]
        applied = node.store_durable if applied_index is None else applied_index
        node.start(max(applied, node.disk.base.index))
        node.applied = {i: e for i, e in node.applied.items() if i <= applied}
        return node

    def compact(self, number: int | str, index: int) -> None:
        self[number].compact(index)


def without_n3(entries: int, **config: Any) -> RaftCluster:
    """Return three nodes led by n1, in which n3 was isolated before ``entries`` writes ("0", "1", …)."""
    cluster = RaftCluster(3, **config)
    cluster.elect(1)
    cluster.isolate(3)
    for number in range(entries):
        cluster.propose(1, str(number))
    return cluster
