"""Lost and outdated volumes: a node is identified by its ID, not its name (RC-47, RC-49, RC-51)."""

import asyncio
import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import (
    LONG_TIMEOUTS,
    Cluster,
    Node,
    Writers,
    check_no_write_lost,
    running_cluster,
)

pytestmark = pytest.mark.integration


def identity(node: Node) -> dict[str, Any]:
    return json.loads((node.data / "identity.json").read_text())["identity"]


async def voters(cluster: Cluster, node: Node) -> dict[str, str]:
    """Return the node ID of each voter, by name."""
    return {m["Node"]: m["ID"] for m in await cluster.members(node) if m["Voter"]}


async def remove(cluster: Cluster, via: Node, member: str) -> None:
    """Remove a member. Retry on errors, because removal is rejected while another voter lags."""

    async def is_removed() -> bool:
        async with cluster.session.delete(
            f"{via.url}/v1/operator/raft/peer?id={member}"
        ) as response:
            return response.status == 200

    await cluster.until(is_removed, "the member is removed")


async def test_a_wiped_voter_is_replaced_through_a_learner(tmp_path: Path) -> None:
    """The node never votes under its old ID, and the cluster ends up with three voters (RC-49)."""
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        async with Writers(cluster, 4, "before") as writers:
            await writers.progress(50)
        victim = next(node for node in cluster.nodes if node is not leader)
        old_id = victim.node_id
        victim.kill()
        known = await cluster.highest_term()
        victim.wipe()
        victim.log.rename(victim.log.with_suffix(".old"))
        victim.start()

        async def replaced() -> bool:
            members = await cluster.members(leader)
            voting = {member["ID"] for member in members if member["Voter"]}
            return len(members) == len(voting) == 3 and old_id not in voting

        await cluster.until(replaced, "the new incarnation has replaced the old voter")
        await cluster.ready()
        new_id = victim.node_id
        assert new_id != old_id
        # The current leader logs each change. If it is deposed early, the next leader continues.
        changes = [
            (event["term"], event["index"], event["event"])
            for event in cluster.events("learner_added", "learner_promoted")
            if event["member"] == new_id
        ]
        order = [what for *_, what in sorted(changes)]
        assert (order[0], order[-1]) == ("learner_added", "learner_promoted"), changes
        assert len(order) == 2 or len({term for term, *_ in changes}) > 1, changes
        granted = [event for event in victim.events("granted_vote") if event["term"] <= known]
        assert not granted, "the node voted in a term from before it was wiped"
        check_no_write_lost(writers, await cluster.dump(victim, "before/"))
        # The node is a full voter: without the third node, it forms a quorum with the leader.
        third = next(n for n in cluster.nodes if n not in (leader, victim))
        third.kill()
        await cluster.write(leader, "after", "1")
        assert await cluster.get(victim, "after") == "1"


@pytest.mark.gate
async def test_an_old_volume_of_a_removed_member_comes_back_as_a_new_incarnation(
    tmp_path: Path,
) -> None:
    """The node learns of its removal, quarantines its data and rejoins with no election (RC-51)."""
    async with running_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        victim = cluster.others(leader)[0]
        old_id = victim.node_id
        victim.kill()
        await remove(cluster, leader, old_id)
        assert len(await cluster.members(leader)) == 2
        await cluster.write(leader, "meanwhile", old_id)
        before, start_at = await cluster.highest_term(), victim.log_end
        victim.start()

        async def back() -> bool:
            return len(await voters(cluster, leader)) == 3

        await cluster.until(back, "the node is a voter again")
        assert not victim.events("became_candidate", since=start_at)
        await cluster.ready()
        assert victim.node_id != old_id
        assert (victim.data / f"set-aside-{old_id}").is_dir(), sorted(victim.data.iterdir())
        assert await cluster.get(victim, "meanwhile") == old_id
        assert await cluster.highest_term() == before


@pytest.mark.gate
async def test_rolled_back_volume_is_detected_after_all_nodes_restart(
    tmp_path: Path,
) -> None:
    """Peers persist what they know of the node, so it logs the cause and stays down (RC-54)."""
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        victim = next(node for node in cluster.nodes if node is not leader)
        victim.kill()
        shutil.copytree(victim.data, tmp_path / "copy")
        victim.start()
        await cluster.ready()
        await cluster.write(leader, "newer", "1")
        run = identity(victim)["runs"][0]
        await cluster.until(
            lambda: all(
                str(run) in str(identity(node)["peers"]) for node in cluster.others(victim)
            ),
            "the peers have stored the node's current run",
        )
        for node in cluster.nodes:
            node.kill()
        shutil.rmtree(victim.data)
        shutil.copytree(tmp_path / "copy", victim.data)
        for node in cluster.nodes:
            node.start()
        await victim.exited()
        assert any(e.get("reason") == "VolumeRolledBack" for e in victim.events("node_must_stop"))
        assert (victim.data / "DAMAGED").exists()
        others = [node for node in cluster.nodes if node is not victim]
        await cluster.ready()
        assert await cluster.get(others[0], "newer") == "1"
        victim.start()
        await victim.exited()


@pytest.mark.gate
async def test_a_live_member_that_is_removed_stops_with_a_clear_status(tmp_path: Path) -> None:
    """The node learns of its removal, exits with an error and does not rejoin (RC-47)."""
    async with running_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        victim = next(node for node in cluster.nodes if node is not leader)
        await remove(cluster, leader, victim.node_id)
        assert await victim.exited() != 0
        assert len(await cluster.members(leader)) == 2
        await cluster.write(leader, "two", "2")


@pytest.mark.gate
async def test_leave_removes_the_node_and_exits_cleanly(tmp_path: Path) -> None:
    """The leader gets ``PUT /v1/agent/leave``. After a restart it joins as a new member."""
    async with running_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        old_id = leader.node_id
        async with cluster.session.put(f"{leader.url}/v1/agent/leave") as response:
            assert response.status == 200
        assert await leader.exited() == 0, leader.tail()
        assert leader.events("left_cluster")
        survivor = await cluster.leader()
        assert len(await voters(cluster, survivor)) == 2
        leader.start()

        async def back() -> bool:
            found = await voters(cluster, survivor)
            return len(found) == 3 and old_id not in found.values()

        await cluster.until(back, "the node has rejoined with a new ID")


async def test_stopping_leader_transfers_leadership(tmp_path: Path) -> None:
    """SIGTERM to the leader causes neither an election timeout nor a membership change (RC-57)."""
    async with running_cluster(tmp_path, flags=LONG_TIMEOUTS) as cluster:
        await cluster.ready()
        async with Writers(cluster, 4, "w", paced=True) as writers:
            await writers.progress()
            leader, timeouts = await cluster.leader(), cluster.events("became_pre_candidate")
            assert await asyncio.to_thread(leader.stop) == 0, cluster.tails()
            await writers.progress()
            assert len(await voters(cluster, await cluster.leader())) == 3
            assert cluster.events("became_pre_candidate") == timeouts
        check_no_write_lost(writers, await cluster.dump(await cluster.leader(), "w/"))
