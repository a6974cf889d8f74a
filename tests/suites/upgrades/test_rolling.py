"""A rolling upgrade of three nodes from a released version, a rollback and a second upgrade, under load."""

from __future__ import annotations

import asyncio
import json
import operator
import random
import re
from collections import Counter
from pathlib import Path

import pytest

from tests.suites.upgrades.level_one import ACL_FLAGS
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
RELEASES = [
    released.FIRST,
    *(pytest.param(each, marks=pytest.mark.soak) for each in released.versions()[1:-2]),
    *released.versions()[-2:],
]
"""CI upgrades from the first release and the latest two, so that it does not grow with each one."""
LEAKED_CONNECTION = re.compile(
    r"Exception ignored .*_SelectorTransport\.__del__.*\n"
    r"Traceback \(most recent call last\):\n"
    r'(  File ".*/asyncio/\w+\.py", .*\n(    .*\n)*)+'
    r"TypeError: 'NoneType' object is not iterable\n"
)
"""Releases up to 0.3.0 leak a connection that arrives while their startup probe closes. Python 3.13 and
later then print this traceback.
"""


@sized("operations", 100, 3000)
@pytest.mark.parametrize("before", RELEASES)
async def test_upgrade_and_rollback_do_not_disturb_clients(
    before: str, operations: int, tmp_path: Path
) -> None:
    """No acknowledged write or lock is lost, no read is stale, and some node serves each request.

    Each mix of versions serves ``operations`` requests under a leader of each version.
    """
    rng = random.Random(BASE_SEED)
    flags = ["--session-ttl-min-s=1", "--log-entries-max=2000"]
    if before != released.FIRST:
        flags += ACL_FLAGS
    stop = asyncio.Event()
    notes, counts = LockHistory(), Counter[str]()
    async with running_cluster(
        tmp_path, flags=flags, environment=released.environment(before)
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
            if before != released.FIRST:
                await create_policy(cluster)
            for version in (CURRENT, before, CURRENT):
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
    if node.environment in map(released.environment, ("0.1.0", "0.2.0", "0.3.0")):
        node.log.write_text(LEAKED_CONNECTION.sub("", node.log.read_text()))
    # Check now, so that the allowance never covers the output of another version.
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
        await transfer(cluster, rng.choice(nodes))
        start = progress()
        for done in range(STEP, operations + 1, STEP):
            goals = [count + done for count in start]
            await until(lambda goals=goals: all(map(operator.ge, progress(), goals)), cluster.tails)


async def transfer(cluster: Cluster, target: Node) -> None:
    """Transfer leadership to ``target``, retrying until it succeeds."""

    async def leads() -> bool:
        leader = await cluster.leader()
        if leader is target:
            return True
        ids = {member["Node"]: member["ID"] for member in await cluster.members(leader)}
        route = f"{leader.url}/v1/operator/raft/transfer-leader?id={ids.get(target.name, '')}"
        async with cluster.session.post(route) as response:
            await response.read()
        return False

    await cluster.until(leads, f"{target.name} leads")


async def feeds_are_complete(cluster: Cluster, readers: list[Reader]) -> None:
    """Check that each reader got every change once and in order, and ends at the stored state."""
    kept = await cluster.dump(await cluster.leader())

    def under(prefix: str) -> dict[str, bytes]:
        return {key: value for key, value in kept.items() if key.startswith(prefix)}

    async def up_to_date() -> bool:
        return all(reader.check_chain() == under(reader.prefix) for reader in readers)

    await cluster.until(up_to_date, "every reader has all changes")


async def test_new_feature_is_enabled_automatically_after_the_last_upgrade(tmp_path: Path) -> None:
    """Until then, each upgraded node rejects the request, names the old members and stores nothing."""
    old = released.environment()
    async with running_cluster(tmp_path, environment=old) as cluster:
        await cluster.leader()
        await cluster.ready()

        async def register(node: Node) -> tuple[int, str]:
            itself = {"HTTP": f"{node.url}/health/live", "Interval": "1h"}
            check = {"Name": "itself", **itself, "FailuresBeforeCritical": 3}
            url = f"{node.url}/v1/agent/check/register"
            async with cluster.session.put(url, data=json.dumps(check)) as response:
                return response.status, await response.text()

        first, *others = cluster.nodes
        for node in others:
            node.flags.append("--finalize-after-s=1")
            await replace(cluster, node, CURRENT)
        for leader in cluster.nodes:
            await transfer(cluster, leader)
            for node in others:
                status, text = await register(node)
                assert status == 400, text
                assert "kvnode-0 runs kvnode 0.1.0" in text
                async with cluster.session.get(f"{node.url}/v1/agent/checks") as response:
                    assert await response.json() == {}
        first.flags.append("--finalize-after-s=1")
        await replace(cluster, first, CURRENT)

        async def works() -> bool:
            return all([(await register(node))[0] == 200 for node in cluster.nodes])

        await cluster.until(works, "every node accepts the check")
