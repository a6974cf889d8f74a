"""Clusters and rows for the tests of restores."""

from collections.abc import Callable
from typing import Any

from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.kv import KvSet
from tests.support.cluster import Machine, SimulatedCluster
from tests.support.store.restores import key_row, session_row

ROWS = [session_row(), *[key_row(b"new/%02d" % number) for number in range(9)]]
RESERVE = 16
"""With this reserve, each step moves one piece."""


def used(count: int = 3, **settings: Any) -> tuple[SimulatedCluster, Machine]:
    cluster = SimulatedCluster(count, **settings).found()
    leader = cluster.led_by(0)
    done = [leader.write(b"old/%d" % number) for number in range(5)]
    cluster.until(lambda: all(completion.calls for completion in done))
    return cluster, leader


def submit(cluster: SimulatedCluster, machine: Machine, commands: list[Command]) -> list[Any]:
    values = []
    for command in commands:
        completion = machine.submit(command)
        cluster.until(lambda: completion.calls, 60)  # noqa: B023  # called before the loop continues
        assert completion.error is None, completion.error
        values.append(completion.value.value)
    return values


def tight(
    free: Callable[[], int] = lambda: RESERVE, reserve: int = RESERVE, **settings: Any
) -> tuple[SimulatedCluster, Machine, Machine]:
    """Return a cluster, its leader, and a follower with this much free space."""
    cluster = SimulatedCluster(3, **settings)
    follower = cluster.machines[2]
    follower.reserve_bytes = reserve
    leader = cluster.found().led_by(0)
    submit(cluster, leader, [KvSet(b"old/4", b"v")])
    follower.free_bytes = free
    return cluster, leader, follower
