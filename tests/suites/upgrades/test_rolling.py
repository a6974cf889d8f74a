"""A rolling upgrade of three nodes from the previous release, a rollback and a second upgrade, under load."""

import asyncio
import operator
import random
from collections import Counter
from pathlib import Path

import pytest

from tests.suites.upgrades.author import ACL_FLAGS
from tests.suites.upgrades.upgrade_clients import AllWritesClient, RetryingClient
from tests.support import released
from tests.support.chaos.feed_clients import FeedWriters as Changers
from tests.support.chaos.feed_clients import Reader
from tests.support.chaos.guarantees import check_guarantees
from tests.support.chaos.lock_clients import (
    Locker,
    LockHistory,
    Watcher,
    check_holds,
    final_states_are_seen,
    write_under,
)
from tests.support.chaos.workload import Workload
from tests.support.processes import Cluster, Node, running_cluster
from tests.support.seeds import BASE_SEED
from tests.support.tiers import sized
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

CURRENT = ""
STEP = 100
"""The operations per wait. One deadline for thousands of them would measure speed."""


@sized("operations", 100, 3000)
async def test_upgrade_and_rollback_do_not_disturb_clients(operations: int, tmp_path: Path) -> None:
    """No acknowledged write or lock is lost, no read is stale, and some node serves each request.

    Each mix of versions serves ``operations`` requests under a leader of each version.
    """
    rng = random.Random(BASE_SEED)
    flags = ["--session-ttl-min-s=1", "--log-entries-max=2000", *ACL_FLAGS]
    stop = asyncio.Event()
    notes, counts = LockHistory(), Counter[str]()
    async with running_cluster(
        tmp_path, flags=flags, environment=released.environment()
    ) as cluster:
        await cluster.leader()
        await cluster.ready()
        keys = [f"locks/{number}" for number in range(4)]
        watchers = [Watcher(cluster, number, f"watched/{number}/") for number in range(4)]
        readers = [
            Reader(cluster, prefix, random.Random(number), hangs_up=number == 1)
            for number, prefix in enumerate(("a/", "a/", "b/"))
        ]
        changers = Changers(cluster, 7)
        everything = [AllWritesClient(cluster, number) for number in range(2)]
        insistent = RetryingClient(cluster)
        async with Workload(cluster, 13, clients=4) as load, asyncio.TaskGroup() as group:
            following = [group.create_task(each.run()) for each in (*watchers, *readers)]
            lockers = [Locker(cluster, number, keys, notes, stop) for number in range(8)]
            for locker in lockers:
                group.create_task(locker.run())
            for number, watcher in enumerate(watchers):
                group.create_task(write_under(cluster, number, watcher.prefix, stop, counts))
            for client in (*everything, insistent):
                group.create_task(client.run(stop))
            changing = group.create_task(changers.run(0))
            await create_policy(cluster)
            for version in (CURRENT, released.PREVIOUS, CURRENT):
                for node in reversed(cluster.nodes):  # as a StatefulSet does
                    await replace(cluster, node, version)
                    await lead_in_turns(cluster, rng, load, everything, operations)
            await until(
                lambda: min(writes_by_kind(everything).values()) >= 5,
                "each kind of write has succeeded",
            )
            stop.set()
            changers.stopped = True
            await changing
            await load.stop()
            await final_states_are_seen(cluster, watchers)
            await feeds_are_complete(cluster, readers)
            for task in following:
                task.cancel()
        await check_guarantees(cluster, load)
    check_holds(notes)
    assert not insistent.refused_by_all, insistent.refused_by_all[:5]
    assert not [watcher.fell for watcher in watchers if watcher.fell]


def writes_by_kind(clients: list[AllWritesClient]) -> Counter[str]:
    return sum((client.answered for client in clients), Counter())


async def create_policy(cluster: Cluster) -> None:
    """Store an ACL record, so that each later write is logged with the ACL index that authorized it."""
    policy = {"Name": "readers", "Rules": 'key_prefix "" { policy = "read" }'}
    async with cluster.session.put(
        f"{cluster.nodes[0].url}/v1/acl/policy", json=policy
    ) as response:
        assert response.status == 200, await response.text()


async def replace(cluster: Cluster, node: Node, version: str) -> None:
    """Restart a node with another version and wait until it is ready, like a StatefulSet."""
    assert all(other.is_running for other in cluster.nodes), cluster.tails()
    assert node.stop() == 0, cluster.tails()
    assert "Traceback" not in node.log.read_text(), node.log.read_text().partition("Traceback")[2]
    node.environment = released.environment(version) if version else {}
    node.start()
    await cluster.ready()


async def lead_in_turns(
    cluster: Cluster,
    rng: random.Random,
    load: Workload,
    writers: list[AllWritesClient],
    operations: int,
) -> None:
    """Let one node of each version lead until the clients have completed a number of operations."""

    def progress() -> tuple[int, int]:
        return load.completed(), 4 * writes_by_kind(writers).total()  # these clients pause

    old = [node for node in cluster.nodes if node.environment]
    new = [node for node in cluster.nodes if not node.environment]
    for nodes in filter(None, (old, new)):
        await cluster.make_leader(rng.choice(nodes))
        start = progress()
        for done in range(STEP, operations + 1, STEP):
            goals = [count + done for count in start]
            await until(
                lambda goals=goals: all(map(operator.ge, progress(), goals, strict=True)),
                cluster.tails,
            )


async def feeds_are_complete(cluster: Cluster, readers: list[Reader]) -> None:
    """Check that each reader got every change once and in order, and ends at the stored state."""
    kept = await cluster.dump(await cluster.leader())

    def under(prefix: str) -> dict[str, bytes]:
        return {key: value for key, value in kept.items() if key.startswith(prefix)}

    async def up_to_date() -> bool:
        return all(reader.check_chain() == under(reader.prefix) for reader in readers)

    await cluster.until(up_to_date, "every reader has all changes")
