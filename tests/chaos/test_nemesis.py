"""Injects random faults for several minutes, then checks the history that the clients recorded.

``KVNODE_CHAOS_MINUTES`` sets the duration (default 2) and ``KVNODE_CHAOS_NODES`` the number of nodes
(default 3). ``KVNODE_CHAOS_SEED`` selects the fault schedule and by default is derived from the source
code. Timing differs between runs even with the same seed.
"""

from __future__ import annotations

import json
import os
import random
import time
from pathlib import Path

import pytest

from tests.chaos.guarantees import check_guarantees, healthy
from tests.chaos.machines import lacks_machines, lacks_volumes
from tests.chaos.nemesis import Nemesis, kinds
from tests.chaos.sandbox_cluster import VOLUME_MIB, sandbox_cluster
from tests.chaos.workload import Workload
from tests.support.seeds import BASE_SEED

MINUTES = float(os.environ.get("KVNODE_CHAOS_MINUTES", "2"))
SEED = int(os.environ.get("KVNODE_CHAOS_SEED", "0")) or BASE_SEED
NODES = int(os.environ.get("KVNODE_CHAOS_NODES", "3"))
OVERTIME = 2.0
"""Factor by which a slow host may extend the run to reach the minimum of faults and operations."""
FAULTS_PER_MINUTE_MIN = 20 / 3
OPERATIONS_PER_MINUTE_MIN = 10_000 / 3
KINDS_MIN = 10

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(MINUTES * 60 * (OVERTIME + 1) + 300),
    pytest.mark.skipif(bool(lacks_machines()), reason=lacks_machines() or "-"),
]


async def test_random_faults_cause_no_lost_write_or_stale_read(tmp_path: Path) -> None:
    """No acknowledged write is lost and no linearizable read is stale (RC-1 to RC-75)."""
    rng = random.Random(SEED)
    volumes = not lacks_volumes()
    flags = [f"--log-entries-max={rng.choice((200, 1000, 20_000))}"]
    print(f"\nKVNODE_CHAOS_SEED={SEED} KVNODE_CHAOS_NODES={NODES} {' '.join(flags)}")
    for kind, why in kinds(volumes=volumes).items():
        if why:
            print(f"skipped: {kind}: {why}")
    async with sandbox_cluster(
        tmp_path, NODES, flags=flags, volume_mib=VOLUME_MIB * volumes, fake_clock=True, seed=SEED
    ) as cluster:
        await healthy(cluster)
        began = time.monotonic()
        async with Workload(cluster, SEED) as load:
            nemesis = Nemesis(cluster, load, rng, volumes)
            while _should_continue(time.monotonic() - began, nemesis, load):
                await nemesis.step()
            lasted = time.monotonic() - began
            await load.stop()
        figures = await check_guarantees(cluster, load)
        packets = cluster.network.counts()
    outcomes = dict(sorted(load.outcomes.items()))
    print("operations", outcomes)
    print("refusals", dict(load.refusals.most_common(8)))
    print("packets", packets)
    figures |= {
        "seed": SEED,
        "nodes": NODES,
        "seconds": round(lasted),
        "faults": len(nemesis.done),
        "kinds": len({kind for kind, _ in nemesis.done}),
        "operations": load.completed(),
        "acknowledged_writes": len(load.acknowledged),
        "lost": 0,
        "recovery_s_max": round(max(nemesis.recoveries), 2),
    }
    print(json.dumps(figures))
    assert len(nemesis.done) >= FAULTS_PER_MINUTE_MIN * MINUTES, "inconclusive: too few faults"
    assert figures["kinds"] >= min(KINDS_MIN, FAULTS_PER_MINUTE_MIN * MINUTES / 2), (
        "inconclusive: too few kinds"
    )
    assert load.completed() >= OPERATIONS_PER_MINUTE_MIN * MINUTES, (
        "inconclusive: too little traffic"
    )


def _should_continue(lasted: float, nemesis: Nemesis, load: Workload) -> bool:
    """Continue until the time is up and there was enough activity, or overtime has run out."""
    enough = (
        len(nemesis.done) >= FAULTS_PER_MINUTE_MIN * MINUTES
        and load.completed() >= OPERATIONS_PER_MINUTE_MIN * MINUTES
    )
    return lasted < MINUTES * 60 or (not enough and lasted < MINUTES * 60 * OVERTIME)
