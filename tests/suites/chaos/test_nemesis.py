"""Injects random faults under load, then checks the history that the clients recorded.

The seed determines the kinds of faults and their order, but not their timing.
"""

import itertools
import random
from pathlib import Path

import pytest

from tests.suites.chaos.nemesis import Nemesis, schedule
from tests.support.chaos.guarantees import check_guarantees, healthy
from tests.support.chaos.machines import lacks_faketime, lacks_strace, lacks_volumes
from tests.support.chaos.sandbox_cluster import VOLUME_MIB, sandbox_cluster
from tests.support.chaos.workload import Workload
from tests.support.seeds import BASE_SEED
from tests.support.tiers import sized, soak

WHY = lacks_volumes() or lacks_strace() or lacks_faketime()
pytestmark = [pytest.mark.integration, pytest.mark.skipif(bool(WHY), reason=WHY)]


@sized("steps", 12, 60)
@pytest.mark.parametrize("nodes", [3, *soak(5)])
async def test_random_faults_cause_no_lost_write_or_stale_read(
    tmp_path: Path, nodes: int, steps: int
) -> None:
    """No acknowledged write is lost and no linearizable read is stale (RC-1 to RC-75)."""
    rng = random.Random(BASE_SEED)
    flags = [f"--log-entries-max={rng.choice((200, 1000, 20_000))}"]
    async with sandbox_cluster(
        tmp_path, nodes, flags=flags, volume_mib=VOLUME_MIB, fake_clock=True, seed=BASE_SEED
    ) as cluster:
        await healthy(cluster)
        async with Workload(cluster, BASE_SEED, think_s=0.04) as load:
            nemesis = Nemesis(cluster, load, rng)
            for faults in itertools.islice(schedule(random.Random(BASE_SEED)), steps):
                await nemesis.step(faults)
        print(load.outcomes, load.refusals.most_common(8), cluster.network.counts(), sep="\n")
        await check_guarantees(cluster, load)
