"""Lost and outdated volumes: a node is identified by its ID, not its name (RC-47, RC-49, RC-51)."""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from functools import partial
from pathlib import Path

import pytest

from tests.chaos.machines import lacks_machines
from tests.chaos.netswitch import Link
from tests.chaos.sandbox_cluster import SandboxCluster, sandbox_cluster
from tests.support.processes import (
    Cluster,
    Node,
    Writers,
    check_no_write_lost,
    retry_scenario,
    running_cluster,
)

pytestmark = [pytest.mark.integration, pytest.mark.timeout(300)]


def node_id(node: Node) -> str:
    record = json.loads((node.data / "identity.json").read_text())
    return str(record["identity"]["node_id"])


async def voters(cluster: Cluster, node: Node) -> dict[str, str]:
    """Return the node ID of each voter, by name."""
    return {m["Node"]: m["ID"] for m in await cluster.members(node) if m["Voter"]}


async def remove(cluster: Cluster, via: Node, member: str) -> None:
    """Remove a member. Retry on errors, because removal is rejected while another voter lags."""
    deadline, is_retry = time.monotonic() + 20.0, False
    while True:
        async with cluster.session.delete(
            f"{via.url}/v1/operator/raft/peer", params={"id": member}
        ) as response:
            text = await response.text()
        # An earlier attempt with an unknown outcome may have succeeded.
        if response.status == 200 or (is_retry and "was not found" in text):
            return
        assert time.monotonic() < deadline, (response.status, text)
        is_retry = True
        await asyncio.sleep(0.1)


async def bootstrap_and_kill_third_node(cluster: SandboxCluster) -> dict[str, str]:
    """Bootstrap on empty volumes, kill the third node immediately, and return its stored identity.

    The node has pledged to join, but news of the bootstrap takes 400 ms to reach it.
    """
    founder, other, victim = cluster.lab_nodes
    for node in cluster.lab_nodes:
        node.kill()
        if node.data.exists():
            node.wipe()
    cluster.network.set({(n.machine, victim.machine): Link(delay_ms=400) for n in (founder, other)})
    for node in cluster.lab_nodes:
        node.start()

    async def founded() -> bool:
        return bool(founder.events("cluster_founded", since=founder.life_at))

    await cluster.until(founded, "the cluster is bootstrapped")
    victim.kill()
    cluster.network.heal()
    return dict(json.loads((victim.data / "identity.json").read_text())["identity"])


async def test_a_wiped_voter_is_replaced_through_a_learner(tmp_path: Path) -> None:
    """The node never votes under its old ID, and the cluster ends up with three voters (RC-49)."""
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        await cluster.ready()
        async with Writers(cluster, 4, "before") as writers:
            await writers.first_after(0.0, 10.0)
            await asyncio.sleep(0.3)
        victim = next(node for node in cluster.nodes if node is not leader)
        old_id = node_id(victim)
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
        new_id = node_id(victim)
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


async def test_an_old_volume_of_a_removed_member_comes_back_as_a_new_incarnation(
    tmp_path: Path,
) -> None:
    """The node learns of its removal, quarantines its data and rejoins with no election (RC-51)."""
    async with running_cluster(tmp_path) as cluster:
        await retry_scenario(partial(come_back_after_a_removal, cluster))


async def come_back_after_a_removal(cluster: Cluster) -> list[str]:
    """Remove a stopped node, restart it, and return any disruption that this caused."""
    leader = await cluster.leader()
    await cluster.ready()
    victim = next(node for node in cluster.nodes if node is not leader)
    old_id = node_id(victim)
    victim.kill()
    await remove(cluster, leader, old_id)
    assert len(await cluster.members(leader)) == 2
    await cluster.write(leader, "meanwhile", old_id)
    before, start_at = await cluster.highest_term(), victim.log_end
    victim.start()

    async def back() -> bool:
        return len(await voters(cluster, leader)) == 3

    await cluster.until(back, "the node is a voter again")
    # No node grants it a pre-vote, so it cannot raise the term, even if others held elections.
    assert not victim.events("became_candidate", since=start_at)
    await cluster.ready()
    assert node_id(victim) != old_id
    assert (victim.data / f"set-aside-{old_id}").is_dir(), sorted(victim.data.iterdir())
    assert await cluster.get(victim, "meanwhile") == old_id
    after = await cluster.highest_term()
    return [] if after == before else [f"term {before} became {after}"]


@pytest.mark.skipif(bool(lacks_machines()), reason=lacks_machines() or "machines")
async def test_node_removed_before_learning_of_the_bootstrap_rejoins(
    tmp_path: Path,
) -> None:
    """A pledge to a cluster that has since removed the node must not block it forever."""
    async with sandbox_cluster(tmp_path, start=False) as cluster:
        victim = cluster.lab_nodes[2]
        for _ in range(3):  # retry in case the test host stalls
            record = await bootstrap_and_kill_third_node(cluster)
            if not record["cluster_id"]:
                break
        assert record["pledge"]
        assert not record["cluster_id"]
        old_id = record["node_id"]
        leader = await cluster.lab_leader()
        await cluster.ready()
        await remove(cluster, leader, old_id)
        victim.start()

        async def back() -> bool:
            return len(await voters(cluster, leader)) == 3

        await cluster.until(back, "the node is a voter")
        assert node_id(victim) != old_id
        await cluster.write(leader, "a", "1")
        assert await cluster.get(victim, "a") == "1"


async def test_rolled_back_volume_is_detected_after_all_nodes_restart(
    tmp_path: Path,
) -> None:
    """Peers persist what they know of the node, so it logs the cause and stays down (RC-54)."""
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        await cluster.ready()
        victim = next(node for node in cluster.nodes if node is not leader)
        victim.kill()
        shutil.copytree(victim.data, tmp_path / "copy")
        victim.start()
        await cluster.ready()
        await cluster.write(leader, "newer", "1")
        for node in cluster.nodes:
            node.kill()
        shutil.rmtree(victim.data)
        shutil.copytree(tmp_path / "copy", victim.data)
        for node in cluster.nodes:
            node.start()

        async def gone() -> bool:
            return not victim.is_running

        await cluster.until(gone, "the node on the old copy exits")
        assert any(e.get("reason") == "VolumeRolledBack" for e in victim.events("node_must_stop"))
        assert (victim.data / "DAMAGED").exists()
        others = [node for node in cluster.nodes if node is not victim]
        await cluster.ready()
        assert await cluster.get(others[0], "newer") == "1"
        victim.start()
        await cluster.until(gone, "the node exits again after a restart")


async def test_a_live_member_that_is_removed_stops_with_a_clear_status(tmp_path: Path) -> None:
    """The node learns of its removal, exits with an error and does not rejoin (RC-47)."""
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        await cluster.ready()
        victim = next(node for node in cluster.nodes if node is not leader)
        await remove(cluster, leader, node_id(victim))

        async def gone() -> bool:
            return not victim.is_running

        await cluster.until(gone, "the removed node exits")
        assert victim.process is not None
        assert victim.process.returncode != 0
        assert len(await cluster.members(leader)) == 2
        await cluster.write(leader, "two", "2")


async def test_leave_removes_the_node_and_exits_cleanly(tmp_path: Path) -> None:
    """The leader gets ``PUT /v1/agent/leave``. After a restart it joins as a new member."""
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        await cluster.ready()
        old_id = node_id(leader)
        async with cluster.session.put(f"{leader.url}/v1/agent/leave") as response:
            assert response.status == 200

        async def gone() -> bool:
            return not leader.is_running

        await cluster.until(gone, "the node exits")
        assert leader.process is not None
        assert leader.process.returncode == 0, leader.log.read_text()[-2000:]
        assert leader.events("left_cluster")
        survivor = await cluster.leader()
        assert len(await voters(cluster, survivor)) == 2
        leader.start()

        async def back() -> bool:
            found = await voters(cluster, survivor)
            return len(found) == 3 and old_id not in found.values()

        await cluster.until(back, "the node has rejoined with a new ID")


async def test_stopping_leader_transfers_leadership(tmp_path: Path) -> None:
    """SIGTERM to the leader causes neither an outage nor a membership change (RC-57)."""
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        async with Writers(cluster, 4, "w") as writers:
            await writers.first_after(0.0, 10.0)
            await retry_scenario(partial(stop_the_leader, cluster, writers))
        check_no_write_lost(writers, await cluster.dump(await cluster.leader(), "w/"))


async def stop_the_leader(cluster: Cluster, writers: Writers) -> list[str]:
    """Stop and restart the leader, and return any disruption that this caused."""
    leader = await cluster.leader()
    began, elections_before = time.monotonic(), len(cluster.events("became_pre_candidate"))
    assert await asyncio.to_thread(leader.stop) == 0, cluster.tails()
    survivor = await cluster.leader()
    assert survivor is not leader
    assert len(await voters(cluster, survivor)) == 3
    await writers.first_after(time.monotonic() + 0.5, 10.0)
    trouble = []
    if len(cluster.events("became_pre_candidate")) > elections_before:
        trouble.append("an election timeout occurred instead of a leadership transfer")
    gap = writers.longest_gap(began)
    if gap >= 1.0:
        trouble.append(f"nothing was written for {gap:.1f} s")
    leader.start()
    await cluster.ready()
    return trouble
