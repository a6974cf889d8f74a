"""Fifty lock clients and forty watchers while the leader is killed repeatedly."""

from __future__ import annotations

import asyncio
import json
import os
import random
import time
from collections import Counter
from pathlib import Path

import pytest

from tests.chaos.guarantees import digests_equal
from tests.chaos.lock_clients import (
    Locker,
    LockHistory,
    Watcher,
    check_holds,
    final_states_are_seen,
    write_under,
)
from tests.support.processes import Cluster, running_cluster

pytestmark = [pytest.mark.integration, pytest.mark.timeout(900)]

SECONDS = float(os.environ.get("KVNODE_CHAOS_SECONDS", "100"))
LOCKERS = 50
PREFIXES = 20
LOG_ENTRIES = 300
"""The log is this short so that a node needs a snapshot after a few seconds of downtime."""


async def test_lock_and_watch_guarantees_hold_while_leaders_are_killed(tmp_path: Path) -> None:
    """Checks RC-61 to RC-65 across kills, compaction and snapshot installation.

    A lock has one holder at any index, no session expires early, and lock-delay is enforced. Watchers
    see the final state, and their index never decreases.
    """
    flags = ["--session-ttl-min-s", "1", "--log-entries-max", str(LOG_ENTRIES)]
    async with running_cluster(tmp_path, flags=flags) as cluster:
        await cluster.leader()
        await cluster.ready()
        stop = asyncio.Event()
        notes, counts = LockHistory(), Counter[str]()
        prefixes = [f"watched/{number:02}/" for number in range(PREFIXES)]
        watchers = [Watcher(cluster, n, prefix) for n, prefix in enumerate(prefixes * 2)]
        keys = [f"locks/{number}" for number in range(8)]
        lockers = [Locker(cluster, number, keys, notes, stop) for number in range(LOCKERS)]
        async with asyncio.TaskGroup() as group:
            watching = [group.create_task(watcher.run()) for watcher in watchers]
            for locker in lockers:
                group.create_task(locker.run())
            for number, prefix in enumerate(prefixes):
                group.create_task(write_under(cluster, number, prefix, stop, counts))
            kills = await kill_leaders(cluster, SECONDS)
            await cluster.ready()
            stop.set()
            await final_states_are_seen(cluster, watchers)
            for task in watching:
                task.cancel()
        check_holds(notes)
        fell = [watcher.fell for watcher in watchers if watcher.fell]
        assert not fell, fell
        installed = sum(len(node.events("snapshot_loaded")) for node in cluster.nodes)
        figures = {
            "seconds": SECONDS, "kills": kills, "sessions": notes.sessions, "holds": len(notes.holds),
            "refused": notes.refused, "writes": dict(counts), "snapshots_loaded": installed,
            "wakes": sum(watcher.wakes for watcher in watchers),
        }  # fmt: skip
        print(json.dumps(figures))
        # A run with less activity proves nothing.
        assert kills >= SECONDS / 15, figures
        assert len(notes.holds) >= SECONDS / 4, figures
        assert installed >= 1, figures
        await digests_equal(cluster)


async def kill_leaders(cluster: Cluster, seconds: float) -> int:
    """Kill and restart the leader every few seconds. Return the number of kills."""
    rng = random.Random(31)
    end = time.monotonic() + seconds
    kills = 0
    while time.monotonic() < end:
        leader = await cluster.leader()
        await cluster.ready()
        await asyncio.sleep(rng.uniform(0.5, 3.0))
        leader.kill()
        kills += 1
        await asyncio.sleep(rng.uniform(0.2, 4.0))
        leader.start()
    return kills
