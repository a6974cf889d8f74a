"""Tests of the final checks themselves. If they missed a fault, other chaos tests could pass wrongly."""

from pathlib import Path

import pytest

from tests.support.chaos.guarantees import healthy
from tests.support.processes import LONG_TIMEOUTS, running_cluster

pytestmark = pytest.mark.integration


async def test_cluster_with_an_exited_node_is_not_healthy(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster:
        await healthy(cluster)
        follower, _ = cluster.others(await cluster.leader())
        follower.kill()
        with pytest.raises(AssertionError, match=f"{follower.name} is not running"):
            await healthy(cluster)
