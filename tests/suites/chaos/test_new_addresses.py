"""Nodes that change address. An address is only a hint, never an identity (RC-53, RC-56)."""

from pathlib import Path

import pytest

from tests.support.chaos.guarantees import check_logs, digests_equal, healthy
from tests.support.chaos.machines import lacks_machines
from tests.support.chaos.sandbox_cluster import SandboxNode, sandbox_cluster
from tests.support.processes import Writers, check_no_write_lost

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(bool(lacks_machines()), reason=lacks_machines() or "-"),
]


@pytest.mark.gate
async def test_two_nodes_that_move_while_disconnected_find_each_other(tmp_path: Path) -> None:
    """Each knows only the other's old address, and learns the new one from the third node."""
    async with sandbox_cluster(tmp_path) as cluster:
        await healthy(cluster)
        one, two, third = cluster.nodes

        def move(node: SandboxNode, number: int) -> None:
            node.machine.readdress(number)
            cluster.network.announce()
            node.start()

        async with Writers(cluster, 2, "w") as writers:
            await writers.progress()
        one.kill()
        two.kill()
        move(two, 102)
        await cluster.ready()
        two_alone = await cluster.leader()
        assert two_alone in (two, third)
        cluster.network.cut([one.machine], [two.machine])
        move(one, 101)

        async def knows_both() -> bool:
            addresses = {member["Address"] for member in await cluster.members(third)}
            return addresses >= {"10.77.0.101:8300", "10.77.0.102:8300"}

        await cluster.until(knows_both, "the third node knows both new addresses")
        cluster.network.heal()
        await healthy(cluster)

        async def met() -> bool:
            # Each node lists the address of its own connection to the other, which it can only have
            # learned from the third node.
            at_one, at_two = [
                {member["Node"]: member["Address"] for member in await cluster.members(node)}
                for node in (one, two)
            ]
            shown = at_one.get(two.name), at_two.get(one.name)
            return shown == ("10.77.0.102:8300", "10.77.0.101:8300")

        await cluster.until(met, "the moved nodes are connected")
        # The two nodes form a quorum without the third only if they are connected.
        third.kill()
        await cluster.write(one, "met", "1")
        assert await cluster.get(two, "met") == "1"
        third.start()
        await healthy(cluster)
        check_no_write_lost(writers, await cluster.dump(one, "w/"))
        await digests_equal(cluster)
        check_logs(cluster)
