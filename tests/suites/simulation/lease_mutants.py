"""Planted bugs in leader leases and their clock assumptions. All of them cause stale reads."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

from kvnode.server.core.raft import lease, rawnode
from kvnode.server.core.raft.core import Core
from kvnode.server.core.raft.messages import LeaseReply
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.replica.lease import LeaderLease
from tests.suites.simulation.mutant import plant, replacing
from tests.support.clock import NodeClock

_real_tick, _real_holds = LeaderLease.tick, LeaderLease.holds


@contextmanager
def _checks_at_each_tick() -> Iterator[None]:
    """Check the lease once per tick instead of on every read, even if the next tick is late."""
    held: dict[int, bool] = {}

    def tick(self: LeaderLease) -> None:
        _real_tick(self)
        held[id(self)] = _real_holds(self)

    def holds(self: LeaderLease) -> bool:
        return self._node.is_leader and held.get(id(self), False)

    with (
        mock.patch.object(LeaderLease, "tick", tick),
        mock.patch.object(LeaderLease, "holds", holds),
    ):
        yield


@contextmanager
def _counts_from_the_response() -> Iterator[None]:
    clocks: dict[NodeId, Callable[[], int]] = {}

    def tick(self: LeaderLease) -> None:
        clocks[self._node.raft.id] = self._now_us
        _real_tick(self)

    def handle(core: Core, message: LeaseReply) -> None:
        if message.sender in core.progress:
            core.progress[message.sender].lease_us = clocks[core.id]()

    def since(core: Core) -> int:
        if core.id in clocks:
            core.lease_us = clocks[core.id]()
        return _real_since(core)

    with (
        mock.patch.object(LeaderLease, "tick", tick),
        mock.patch.object(lease, "handle_lease_reply", handle),
        mock.patch.object(lease, "since", since),
    ):
        yield


_real_since = lease.since
_real_init = rawnode.RawNode.__init__


def _forgets(self: rawnode.RawNode, *args: Any, **settings: Any) -> None:
    _real_init(self, *args, **settings)
    self._core.promised_until = 0


def _stood_still(self: NodeClock) -> None:
    self._start -= (self.world.now - self._paused_at) * self.rate  # type: ignore[attr-defined]
    _real_resume(self)


def _stands_still(self: NodeClock) -> None:
    self._paused_at = self.world.now  # type: ignore[attr-defined]
    _real_pause(self)


_real_pause, _real_resume = NodeClock.pause, NodeClock.resume


def _suspended() -> Any:
    return mock.patch.multiple(NodeClock, pause=_stands_still, resume=_stood_still)


for name, patch, fault in (
    ("check the lease before the read arrives", _checks_at_each_tick, "usurp_pause"),
    ("start a lease at the response", _counts_from_the_response, "usurp_delay"),
    (
        "forget the lease promise at a restart",
        replacing(rawnode.RawNode, "__init__", _forgets),
        "usurp_restart",
    ),
    ("a leader's clock that stands still", _suspended, "usurp_pause"),
):
    plant(name, "RC-34", patch, faults=(fault,), workloads=("keys",), by_lease=True)
