"""Simulated clients, the oracle, and the cluster-wide view that workloads use.

A request is lost if the target process exits first. Otherwise it must get exactly one response. A
client that times out receives ``GaveUp``, and the outcome of its request is unknown.

The oracle is a separate reference store. It applies each entry once, in order, when the first node
commits it. Every write response and every node's digest is compared with the oracle at the same index.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from kvnode.errors import KvnodeError, NotNow, TookEffect
from kvnode.server.api.http.messages import Response
from kvnode.server.core.raft.types import Entry, EntryKind, Membership
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.restore import RestoreDrop, RestoreFinish
from kvnode.server.core.store.commands.sessions import KvLock
from kvnode.server.core.store.encoding.history import parse_stamp
from kvnode.server.core.store.rebuild import Rebuild
from kvnode.server.core.store.results import Result, TxnErrorReason, TxnOutcome, Value
from kvnode.server.core.store.store import Store
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.codec import decode, stamp_of
from kvnode.server.replication.replica.facade import Consistency, ReadView
from kvnode.server.replication.replica.replica import Replica
from tests.suites.simulation.node import SimNode
from tests.support.clock import NodeClock, World
from tests.support.linearizability.operations import Recorder
from tests.support.machine import EPOCH
from tests.support.raft.checkers import Invariants, Violation
from tests.support.store.memory import MemoryEngine, MemoryEngineFactory

if TYPE_CHECKING:
    from tests.suites.simulation.swarm import Swarm

type OnResponse[T] = Callable[[T | None, KvnodeError | None], None]
CommitListener = Callable[[int, Command, Value], None]


def _ignore(_value: object, _error: KvnodeError | None) -> None:
    """Ignore a response, because the workload checks the committed log instead."""


class GaveUp(NotNow):
    """The client timed out or lost its connection."""

    took_effect: TookEffect = "unknown"


@dataclass
class Client:
    """A simulated client that sends one request at a time."""

    name: str
    rng: random.Random
    again: Callable[[], None]
    """Starts the next operation. Called after the think time that follows each response."""
    think_s: float


class Bench:
    """The test harness for one seed, shared by all workloads."""

    def __init__(
        self,
        seed: int,
        swarm: Swarm,
        world: World,
        invariants: Invariants,
        trace: Callable[[str], None],
        note: Callable[[str], None],
    ) -> None:
        self.seed = seed
        self.swarm = swarm
        self.world = world
        self.trace = trace
        self.note = note
        self.nodes: list[SimNode] = []
        self.invariants = invariants
        self.recorder = Recorder()
        self.winding_down = False
        """Whether clients have stopped starting new operations."""
        self.request_count = 0
        """Number of requests sent by all workloads."""
        self.clock_steps: list[tuple[float, str]] = []
        """True time and node name of each forward clock jump."""
        self.stamped_at = 0.0
        """The stamp of the command that was committed last, on the scale of ``now``."""
        self.on_committed: list[CommitListener] = []
        self.on_membership: list[Callable[[Membership], None]] = []
        self.oracle = Store(MemoryEngineFactory().open_current())
        self._results: dict[int, Value] = {}
        """The oracle's result for each index."""
        self._responses: list[tuple[int, Value, str]] = []
        """Write responses that have not been compared with the oracle yet."""
        self._unanswered: dict[int, tuple[SimNode, int, str, Done[Any]]] = {}
        self._numbers = 0
        self._last_number: int | None = None
        self._failure: Exception | None = None
        invariants.on_committed = self._committed

    # -- cluster state ------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """True time in seconds."""
        return self.world.now

    def up(self) -> list[SimNode]:
        """Return the nodes that have a running or paused process."""
        return [node for node in self.nodes if node.is_up]

    @property
    def clock_rate_max(self) -> float:
        """Upper limit of the clock rate, excluding jumps (see ``steps_since``)."""
        return 1.0 + max(0.1, self.swarm.clock_spread)

    @property
    def clock_rate_min(self) -> float:
        """Lower limit of the clock rate."""
        return 1.0 - max(0.1, self.swarm.clock_spread)

    def steps_since(self, when: float) -> int:
        """Return the number of forward clock jumps on any node since ``when``."""
        return sum(1 for at, _ in self.clock_steps if at >= when)

    def _committed(self, entry: Entry) -> None:
        command = decode(entry.data) if entry.kind == EntryKind.COMMAND else None
        if isinstance(command, RestoreFinish) and self.oracle.is_restore_due(command):
            result = self._restored(entry.index, command)
        else:
            stamps = {} if command is None else {entry.index: stamp_of(entry.data)}
            result = self.oracle.apply_batch([(entry.index, command)], stamps)[0]
        self._results[self.oracle.data_index] = result.value
        self.invariants.applied("oracle", entry.index, self.oracle.digest)  # type: ignore[arg-type]
        if command is not None:
            stamp = parse_stamp(stamp_of(entry.data))
            self.stamped_at = stamp.time_us / 1e6 - EPOCH if stamp else self.now
            for listener in self.on_committed:
                listener(entry.index, command, result.value)
        elif entry.kind == EntryKind.MEMBERSHIP:
            membership = self.invariants.membership
            assert membership is not None, "the invariant checker records it first"
            for callback in self.on_membership:
                callback(membership)

    def _restored(self, index: int, command: RestoreFinish) -> Result:
        fresh = MemoryEngine()
        if Rebuild(fresh, 0).finish(self.oracle.engine.snapshot(), index, command):
            self.oracle.apply_batch([(index, RestoreDrop(command.restore_id))])
            return Result(None, self.oracle.data_index)
        self.oracle.replace(fresh)
        return Result(True, self.oracle.data_index)

    def _after_event(self) -> None:
        """Compare write responses with the oracle, and re-raise failures from client callbacks.

        This runs outside the node's code, which would otherwise catch the exception.
        """
        if self._failure is not None:
            raise self._failure
        for index, value, text in self._responses:
            if index not in self._results:
                raise Violation(f"{text} returned uncommitted index {index}")
            if value != self._results[index]:
                raise Violation(
                    f"{text} returned {value} at {index}, expected {self._results[index]}"
                )
        self._responses.clear()

    # -- requests -----------------------------------------------------------------------------

    def request[T](
        self,
        client: Client,
        node: SimNode,
        text: str,
        send: Callable[[Replica, Done[T]], None],
        on_response: OnResponse[T] = _ignore,
        *,
        timeout_s: float = 5.0,
    ) -> None:
        """Send one request, and schedule the client's next operation after the response.

        Args:
            client: The sender.
            node: The target node.
            text: Description for the trace.
            send: Runs in the node's process and must call its ``done`` argument exactly once.
            on_response: Called once with a value or an error (``GaveUp`` if there was no response).
            timeout_s: Client timeout.
        """
        self.request_count += 1
        self.trace(f"{client.name} asks {node.name} {text}")
        over = False

        def finish(value: T | None, error: KvnodeError | None) -> None:
            nonlocal over
            if over:
                return
            over = True
            # The default representation of an object contains its address, which varies between runs.
            shown = (value.status, value.body) if isinstance(value, Response) else value
            self.trace(f"{client.name} {text} -> {error if error is not None else shown!r}")
            try:
                on_response(value, error)
            except Exception as failure:  # noqa: BLE001  # re-raised outside the node's code
                self._failure = self._failure or failure
                self.world.after_event = self._after_event
            if not self.winding_down:
                self.world.after(self._pause(client), client.again)

        # Register the request before it arrives, so that the final drain also waits for requests in
        # transit.
        self._numbers += 1
        number = self._numbers
        self._unanswered[number] = (node, node.life, text, finish)

        def done(value: T | None, error: KvnodeError | None) -> None:
            if self._unanswered.pop(number, None) is None:
                raise Violation(f"{node.name} responded twice: {text}")
            finish(value, error)

        def arrive() -> None:
            if node.replica is not None:
                send(node.replica, done)

        self.world.after(0.0005, arrive, clock=node.clock)
        self.world.after(timeout_s, finish, None, GaveUp("the client waits no longer"))

    def _pause(self, client: Client) -> float:
        """Return the think time, which is longer when clients are ahead of the seed's operation rate."""
        pause = client.think_s * client.rng.uniform(0.5, 1.5)
        if self.request_count > self.swarm.operations * self.now / self.swarm.seconds:
            pause += client.rng.uniform(0.0, 1.0)
        return pause

    def process_ended(self, node: SimNode) -> None:
        """Reset the client connections of a killed process."""
        for at, life, _, finish in self._unanswered.values():
            if at is node and life == node.life:
                self.world.after(0.01, finish, None, GaveUp("the connection was reset"))

    def write(
        self,
        client: Client,
        node: SimNode,
        command: Command,
        on_response: OnResponse[Result] = _ignore,
        text: str = "",
    ) -> None:
        """Send a write, and check its result against the oracle."""
        text = text or repr(command)

        def checked(result: Result | None, error: KvnodeError | None) -> None:
            if result is not None and not _was_rejected_outside_log(command, result.value):
                self._responses.append((result.index, result.value, text))
                self.world.after_event = self._after_event
            on_response(result, error)

        def send(replica: Replica, done: Done[Result]) -> None:
            replica.write(command, done)

        self.request(client, node, text, send, checked)

    def read[T](
        self,
        client: Client,
        node: SimNode,
        text: str,
        look: Callable[[Store], T],
        on_response: OnResponse[T] = _ignore,
        consistency: Consistency = Consistency.DEFAULT,
    ) -> None:
        """Send a read. ``look`` runs as soon as the consistency mode allows reading the store."""

        def send(replica: Replica, done: Done[T]) -> None:
            def may_read(view: ReadView | None, error: KvnodeError | None) -> None:
                done(None if view is None else look(replica.store), error)

            # Mimic the HTTP server, which serves only the first read of an event-loop iteration
            # immediately.
            if self._numbers % 2 and replica.read_now(consistency) is not None:
                replica.scheduler.call_soon(done, look(replica.store), None)
            else:
                replica.read(consistency, may_read)

        self.request(client, node, text, send, on_response)

    def unanswered(self) -> list[str]:
        """Return the pending requests at live processes that were sent before the clients stopped."""
        if self._last_number is None:
            self._last_number = self._numbers
        self._unanswered = {
            number: item
            for number, item in self._unanswered.items()
            if item[0].is_up and item[0].life == item[1]
        }
        return [
            f"{node.name}: {text}"
            for number, (node, _, text, _) in self._unanswered.items()
            if number <= self._last_number
        ]

    # -- time ---------------------------------------------------------------------------------

    def in_process(self, node: SimNode, delay: float, work: Callable[[], object]) -> None:
        """Schedule a call in a node's process. The call is dropped if the process exits first."""
        clock: NodeClock | None = node.clock
        self.world.after(delay, work, clock=clock)

    def later(self, delay: float, work: Callable[..., object], *args: Any) -> None:
        """Schedule a call that belongs to no process."""
        self.world.after(delay, partial(work, *args))


def _was_rejected_outside_log(command: Command, value: Value) -> bool:
    """Return whether the leader may have rejected the command for a lock-delay without logging it."""
    if isinstance(value, TxnOutcome):
        return any(error.reason == TxnErrorReason.LOCK_DELAY for error in value.errors)
    return isinstance(command, KvLock) and value is False
