"""Lock clients and watchers while the leader is killed repeatedly."""

import asyncio
from collections import Counter
from pathlib import Path

import pytest

from tests.support.chaos.guarantees import digests_equal
from tests.support.chaos.lock_clients import (
    Locker,
    LockHistory,
    Watcher,
    check_holds,
    final_states_are_seen,
    write_under,
)
from tests.support.processes import Cluster, running_cluster
from tests.support.tiers import sized

pytestmark = pytest.mark.integration

LOCKERS = 20
PREFIXES = 4
LOG_ENTRIES = 100
"""The log is this short so that a node needs a snapshot after a few seconds of downtime."""


@sized("kills", 3, 30)
async def test_lock_and_watch_guarantees_hold_while_leaders_are_killed(
    tmp_path: Path, kills: int
) -> None:
    """Checks RC-61 to RC-65 across kills, compaction and snapshot installation.

    A lock has one holder at any index, no session expires early, and lock-delay is enforced. Watchers
    see the final state, and their index never decreases.
    """
    flags = ["--session-ttl-min-s", "1", "--log-entries-max", str(LOG_ENTRIES)]
    async with running_cluster(tmp_path, flags=flags) as cluster:
        await cluster.ready()
        stop = asyncio.Event()
        notes, counts = LockHistory(), Counter[str]()
        prefixes = [f"watched/{number:02}/" for number in range(PREFIXES)]
        watchers = [Watcher(cluster, n, prefix) for n, prefix in enumerate(prefixes * 2)]
        keys = [f"locks/{number}" for number in range(8)]
        lockers = [Locker(cluster, number, keys, notes, stop) for number in range(LOCKERS)]
        async with asyncio.TaskGroup() as group:
            watching = [group.create_task(watcher.run()) for watcher in watchers]
            clients = [locker.run() for locker in lockers]
            clients += [write_under(cluster, n, p, stop, counts) for n, p in enumerate(prefixes)]
            working = [group.create_task(client) for client in clients]
            for _ in range(kills):
                await kill_leader(cluster, notes)
            stop.set()
            await asyncio.gather(*working)
            await final_states_are_seen(cluster, watchers)
            for task in watching:
                task.cancel()
        check_holds(notes)
        fell = [watcher.fell for watcher in watchers if watcher.fell]
        assert not fell, fell
        assert cluster.events("snapshot_loaded")
        await digests_equal(cluster)


async def kill_leader(cluster: Cluster, notes: LockHistory) -> None:
    """Kill the leader after some acquisitions, and restart it once it needs a snapshot."""
    goal = len(notes.holds) + 8
    await cluster.until(lambda: len(notes.holds) >= goal, "more locks are acquired")
    leader = await cluster.leader()
    leader.kill()
    await cluster.compacted()
    leader.start()
    await cluster.ready()
