"""Lost and outdated volumes: a node is identified by its ID, not its name (RC-47, RC-49, RC-51)."""

from __future__ import annotations

import asyncio
import json
import shutil
import time
from functools import partial
from pathlib import Path

import pytest

from tests.chaos.lab import LabCluster, lab_cluster
from tests.chaos.machines import lacks_machines
from tests.chaos.netswitch import Link
from tests.chaos.processes import Cluster, Node, Writers, check_kept, cluster, in_one_of_three

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(300)]


def node_id(node: Node) -> str:
    record = json.loads((node.data / "identity.json").read_text())
    return str(record["identity"]["node_id"])


async def voters(made: Cluster, node: Node) -> dict[str, str]:
    """Return the node ID of each voter, by name."""
    return {m["Node"]: m["ID"] for m in await made.members(node) if m["Voter"]}


async def remove(made: Cluster, via: Node, member: str) -> None:
    """Remove a member. Retry on errors, because removal is rejected while another voter lags."""
    deadline, asked_before = time.monotonic() + 20.0, False
    while True:
        async with made.session.delete(
            f"{via.url}/v1/operator/raft/peer", params={"id": member}
        ) as response:
            text = await response.text()
        # An earlier attempt with an unknown outcome may have succeeded.
        if response.status == 200 or (asked_before and "was not found" in text):
            return
        assert time.monotonic() < deadline, (response.status, text)
        asked_before = True
        await asyncio.sleep(0.1)


async def bootstrap_and_kill_third_node(made: LabCluster) -> dict[str, str]:
    """Bootstrap on empty volumes, kill the third node immediately, and return its stored identity.

    The node has pledged to join, but news of the bootstrap takes 400 ms to reach it.
    """
    founder, other, victim = made.lab_nodes
    for node in made.lab_nodes:
        node.kill()
        if node.data.exists():
            node.wipe()
    made.network.set({(n.machine, victim.machine): Link(delay_ms=400) for n in (founder, other)})
    for node in made.lab_nodes:
        node.start()

    async def founded() -> bool:
        return bool(founder.events("cluster_founded", since=founder.life_at))

    await made.until(founded, "the cluster is bootstrapped")
    victim.kill()
    made.network.heal()
    return dict(json.loads((victim.data / "identity.json").read_text())["identity"])


async def test_a_wiped_voter_is_replaced_through_a_learner(tmp_path: Path) -> None:
    """The node never votes under its old ID, and the cluster ends up with three voters (RC-49)."""
    async with cluster(tmp_path) as made:
        leader = await made.leader()
        await made.ready()
        async with Writers(made, 4, "before") as writers:
            await writers.first_after(0.0, 10.0)
            await asyncio.sleep(0.3)
        victim = next(node for node in made.nodes if node is not leader)
        old_id = node_id(victim)
        victim.kill()
        known = await made.highest_term()
        victim.wipe()
        victim.log.rename(victim.log.with_suffix(".old"))
        victim.start()

        async def replaced() -> bool:
            members = await made.members(leader)
            voting = {member["ID"] for member in members if member["Voter"]}
            return len(members) == len(voting) == 3 and old_id not in voting

        await made.until(replaced, "the new incarnation has replaced the old voter")
        await made.ready()
        new_id = node_id(victim)
        assert new_id != old_id
        # The current leader logs each change. If it is deposed early, the next leader continues.
        changes = [
            (event["term"], event["index"], event["event"])
            for event in made.events("learner_added", "learner_promoted")
            if event["member"] == new_id
        ]
        order = [what for *_, what in sorted(changes)]
        assert (order[0], order[-1]) == ("learner_added", "learner_promoted"), changes
        assert len(order) == 2 or len({term for term, *_ in changes}) > 1, changes
        granted = [event for event in victim.events("granted_vote") if event["term"] <= known]
        assert not granted, "the node voted in a term from before it was wiped"
        check_kept(writers, await made.dump(victim, "before/"))
        # The node is a full voter: without the third node, it forms a quorum with the leader.
        third = next(n for n in made.nodes if n not in (leader, victim))
        third.kill()
        await made.write(leader, "after", "1")
        assert await made.get(victim, "after") == "1"


async def test_an_old_volume_of_a_removed_member_comes_back_as_a_new_incarnation(
    tmp_path: Path,
) -> None:
    """The node learns of its removal, quarantines its data and rejoins with no election (RC-51)."""
    async with cluster(tmp_path) as made:
        await in_one_of_three(partial(come_back_after_a_removal, made))


async def come_back_after_a_removal(made: Cluster) -> list[str]:
    """Remove a stopped node, restart it, and return any disruption that this caused."""
    leader = await made.leader()
    await made.ready()
    victim = next(node for node in made.nodes if node is not leader)
    old_id = node_id(victim)
    victim.kill()
    await remove(made, leader, old_id)
    assert len(await made.members(leader)) == 2
    await made.write(leader, "meanwhile", old_id)
    before, start_at = await made.highest_term(), victim.log_end
    victim.start()

    async def back() -> bool:
        return len(await voters(made, leader)) == 3

    await made.until(back, "the node is a voter again")
    # No node grants it a pre-vote, so it cannot raise the term, even if others held elections.
    assert not victim.events("became_candidate", since=start_at)
    await made.ready()
    assert node_id(victim) != old_id
    assert (victim.data / f"set-aside-{old_id}").is_dir(), sorted(victim.data.iterdir())
    assert await made.get(victim, "meanwhile") == old_id
    after = await made.highest_term()
    return [] if after == before else [f"term {before} became {after}"]


@pytest.mark.skipif(bool(lacks_machines()), reason=lacks_machines() or "machines")
async def test_node_removed_before_learning_of_the_bootstrap_rejoins(
    tmp_path: Path,
) -> None:
    """A pledge to a cluster that has since removed the node must not block it forever."""
    async with lab_cluster(tmp_path, start=False) as made:
        victim = made.lab_nodes[2]
        for _ in range(3):  # retry in case the test host stalls
            record = await bootstrap_and_kill_third_node(made)
            if not record["cluster_id"]:
                break
        assert record["pledge"]
        assert not record["cluster_id"]
        old_id = record["node_id"]
        leader = await made.lab_leader()
        await made.ready()
        await remove(made, leader, old_id)
        victim.start()

        async def back() -> bool:
            return len(await voters(made, leader)) == 3

        await made.until(back, "the node is a voter")
        assert node_id(victim) != old_id
        await made.write(leader, "a", "1")
        assert await made.get(victim, "a") == "1"


async def test_rolled_back_volume_is_detected_after_all_nodes_restart(
    tmp_path: Path,
) -> None:
    """Peers persist what they know of the node, so it logs the cause and stays down (RC-54)."""
    async with cluster(tmp_path) as made:
        leader = await made.leader()
        await made.ready()
        victim = next(node for node in made.nodes if node is not leader)
        victim.kill()
        shutil.copytree(victim.data, tmp_path / "copy")
        victim.start()
        await made.ready()
        await made.write(leader, "newer", "1")
        for node in made.nodes:
            node.kill()
        shutil.rmtree(victim.data)
        shutil.copytree(tmp_path / "copy", victim.data)
        for node in made.nodes:
            node.start()

        async def gone() -> bool:
            return not victim.is_running

        await made.until(gone, "the node on the old copy exits")
        assert any(e.get("reason") == "VolumeRolledBack" for e in victim.events("node_must_stop"))
        assert (victim.data / "DAMAGED").exists()
        others = [node for node in made.nodes if node is not victim]
        await made.ready()
        assert await made.get(others[0], "newer") == "1"
        victim.start()
        await made.until(gone, "the node exits again after a restart")


async def test_a_live_member_that_is_removed_stops_with_a_clear_status(tmp_path: Path) -> None:
    """The node learns of its removal, exits with an error and does not rejoin (RC-47)."""
    async with cluster(tmp_path) as made:
        leader = await made.leader()
        await made.ready()
        victim = next(node for node in made.nodes if node is not leader)
        await remove(made, leader, node_id(victim))

        async def gone() -> bool:
            return not victim.is_running

        await made.until(gone, "the removed node exits")
        assert victim.process is not None
        assert victim.process.returncode != 0
        assert len(await made.members(leader)) == 2
        await made.write(leader, "two", "2")


async def test_leave_removes_the_node_and_exits_cleanly(tmp_path: Path) -> None:
    """The leader gets ``PUT /v1/agent/leave``. After a restart it joins as a new member."""
    async with cluster(tmp_path) as made:
        leader = await made.leader()
        await made.ready()
        old_id = node_id(leader)
        async with made.session.put(f"{leader.url}/v1/agent/leave") as response:
            assert response.status == 200

        async def gone() -> bool:
            return not leader.is_running

        await made.until(gone, "the node exits")
        assert leader.process is not None
        assert leader.process.returncode == 0, leader.log.read_text()[-2000:]
        assert leader.events("left_cluster")
        survivor = await made.leader()
        assert len(await voters(made, survivor)) == 2
        leader.start()

        async def back() -> bool:
            found = await voters(made, survivor)
            return len(found) == 3 and old_id not in found.values()

        await made.until(back, "the node has rejoined with a new ID")


async def test_stopping_leader_transfers_leadership(tmp_path: Path) -> None:
    """SIGTERM to the leader causes neither an outage nor a membership change (RC-57)."""
    async with cluster(tmp_path) as made:
        await made.ready()
        async with Writers(made, 4, "w") as writers:
            await writers.first_after(0.0, 10.0)
            await in_one_of_three(partial(stop_the_leader, made, writers))
        check_kept(writers, await made.dump(await made.leader(), "w/"))


async def stop_the_leader(made: Cluster, writers: Writers) -> list[str]:
    """Stop and restart the leader, and return any disruption that this caused."""
    leader = await made.leader()
    began, elections_before = time.monotonic(), len(made.events("became_pre_candidate"))
    assert await asyncio.to_thread(leader.stop) == 0, made.tails()
    survivor = await made.leader()
    assert survivor is not leader
    assert len(await voters(made, survivor)) == 3
    await writers.first_after(time.monotonic() + 0.5, 10.0)
    trouble = []
    if len(made.events("became_pre_candidate")) > elections_before:
        trouble.append("an election timeout occurred instead of a leadership transfer")
    gap = writers.longest_gap(began)
    if gap >= 1.0:
        trouble.append(f"nothing was written for {gap:.1f} s")
    leader.start()
    await made.ready()
    return trouble
