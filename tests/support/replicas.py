"""A real replica for tests of the code above it: the HTTP API, DNS and the agent's components."""

import time
from collections.abc import Callable
from functools import partial
from typing import Any

from kvnode.errors import KvnodeError
from kvnode.server.core.feature_levels import LEVEL
from kvnode.server.core.raft.types import NodeId
from kvnode.server.core.store.commands.base import Command
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.facade import Consistency, ReadView, Status
from tests.support.clock import LoopWorld
from tests.support.cluster import SimulatedCluster

ME, OTHER, THIRD = IDS = [
    NodeId("11111111-1111-4111-8111-111111111111".replace("1", n)) for n in "123"
]
"""The IDs of the nodes ``kvnode-0``, ``kvnode-1`` and ``kvnode-2``."""


class ObservedReplica:
    """The replica ``kvnode-0`` of a new cluster, behind a proxy that records, holds or fails requests."""

    def __init__(
        self,
        nodes: int = 1,
        *,
        leader: int = 0,
        level: int = LEVEL,
        node_id: str = ME,
        **settings: Any,
    ) -> None:
        """Start the cluster. It is at the feature ``level``, although its nodes support the highest."""
        self.cluster = _start_cluster([node_id, *IDS[1:nodes]], leader, level, settings)
        self.real = self.cluster.machines[0].replica
        self.commands: list[Command] = []
        self.reads: list[Consistency] = []
        self.write_error: KvnodeError | None = None
        self.read_error: KvnodeError | None = None
        """Fails renewals and all reads that need a leader."""
        self.stale_view: ReadView | None = None
        """Replaces the age of the data that stale reads report."""
        self.held: list[Callable[[], None]] | None = None
        """If this is a list, requests wait in it until ``release``."""
        self._status_changes: dict[str, Any] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self.real, name)

    def apply(self, *commands: Command) -> int:
        """Commit commands before the event loop continues, and return the store's index."""
        completions = [self.cluster.machines[0].submit(command) for command in commands]
        for completion in completions:
            self.cluster.until(partial(getattr, completion, "calls"))
            assert completion.error is None, completion.error
        return self.store.data_index

    def pass_time(self, seconds: int) -> None:
        """Run the cluster before the event loop continues, and advance its time of day as well."""
        for _ in range(seconds * 4):
            for machine in self.cluster.machines:
                machine.clock_error_s += 0.25
            self.cluster.run(0.25)

    def release(self) -> None:
        """Pass the held requests to the replica, and stop holding them."""
        held, self.held = self.held or [], None
        for request in held:
            request()

    def member_ids(self) -> list[NodeId]:
        return [member.node_id for member in self.real.status().members]

    def stop_member(self, number: int) -> None:
        """Kill another node, and wait until the leader considers it unreachable."""
        self.cluster.machines[number].kill()
        self.cluster.run(3)

    def report(self, **fields: Any) -> None:
        """Override fields of the status, to present a state that is hard to stay in."""
        self._status_changes |= fields

    def status(self) -> Status:
        return self.real.status()._replace(**self._status_changes)

    def write(self, command: Command, done: Done[Any]) -> None:
        self.commands.append(command)
        self._pass_on(partial(self.real.write, command), self.write_error, done)

    def write_internal(self, command: Command, done: Done[Any]) -> None:
        self.commands.append(command)
        self._pass_on(partial(self.real.write_internal, command), self.write_error, done)

    def renew_session(self, session_id: str, done: Done[Any]) -> None:
        self._pass_on(partial(self.real.renew_session, session_id), self.read_error, done)

    def read(self, consistency: Consistency, done: Done[ReadView]) -> None:
        self.reads.append(consistency)
        read = partial(self.real.read, consistency)
        if consistency in (Consistency.STALE, Consistency.LOCAL):
            self._pass_on(read, None, lambda view, error: done(self.stale_view or view, error))
        else:
            self._pass_on(read, self.read_error, done)

    def read_now(self, consistency: Consistency) -> ReadView | None:
        return None if self._is_diverted() else self.real.read_now(consistency)

    def is_in_sync(self) -> bool:
        return not self._is_diverted() and self.real.is_in_sync()

    def _is_diverted(self) -> bool:
        return bool(self.held is not None or self.read_error or self.stale_view)

    def _pass_on(
        self, request: Callable[[Done[Any]], None], error: KvnodeError | None, done: Done[Any]
    ) -> None:
        if self.held is not None:
            self.held.append(partial(request, done))
        elif error is not None:
            self.scheduler.call_soon(done, None, error)
        else:
            request(done)


def _start_cluster(
    ids: list[str], leader: int, level: int, settings: dict[str, Any]
) -> SimulatedCluster:
    cluster = SimulatedCluster(
        0, world=LoopWorld(), bootstrap_expect=len(ids), **{"finalize_after_s": 0, **settings}
    )
    for number, node_id in enumerate(ids):
        machine = cluster.add(f"kvnode-{number}")
        machine.address = f"10.0.0.{number + 1}:8300"
        machine.wall_clock = lambda machine=machine: time.time() + machine.clock_error_s
        machine.record = machine.record._replace(node_id=node_id)
    members = tuple(machine.member() for machine in cluster.machines)
    for machine in cluster.machines:
        machine.belongs(members, level)
        machine.start()
    cluster.led_by(leader)
    cluster.run(0.3)  # the leader registers the members and starts the history
    return cluster
