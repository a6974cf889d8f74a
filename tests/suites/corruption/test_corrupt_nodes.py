"""Real nodes with corrupt data stop by default, or heal from peers on request (decision 0008)."""

import asyncio
import json
import random
from functools import partial
from pathlib import Path

import aiohttp
import pytest

from tests.support.chaos.guarantees import digests_equal
from tests.support.engine_files import newest_file
from tests.support.processes import Cluster, Node, Writers, check_no_write_lost, running_cluster
from tests.support.seeds import BASE_SEED
from tests.support.tiers import soak

pytestmark = pytest.mark.integration

SMALL = [
    "--log-entries-max",
    "200",
    "--write-buffer-bytes",
    "65536",
    "--discovery-interval-s",
    "0.2",
]
HEAL = [*SMALL, "--heal-corruption"]


def flip(path: Path, at: int, bit: int = 3) -> None:
    data = bytearray(path.read_bytes())
    data[at] ^= 1 << bit
    path.write_bytes(data)


def corrupt_log(node: Node) -> None:
    """Flip one bit in the middle of the newest segment's data."""
    segment = max((node.data / "raft").glob("*.seg"))
    used = len(segment.read_bytes().rstrip(b"\0"))
    flip(segment, 512 + (used - 512) // 2)


def lose_log_end(node: Node) -> None:
    """Zero the second half of the newest segment's data."""
    segment = max((node.data / "raft").glob("*.seg"))
    data = segment.read_bytes()
    used = len(data.rstrip(b"\0"))
    assert used > 4 * 512
    segment.write_bytes(data[: used // 1024 * 512].ljust(len(data), b"\0"))


def corrupt_votes(node: Node) -> None:
    (node.data / "raft" / "hard_state").write_bytes(b"\0" * 8192)


def corrupt_identity(node: Node) -> None:
    flip(node.data / "identity.json", 40)


def corrupt_manifest(node: Node) -> None:
    manifest = newest_file(node.data / "state" / "1", "MANIFEST-*")
    flip(manifest, manifest.stat().st_size // 2)


def corrupt_record_type(node: Node) -> None:
    """Flip the manifest bit that would make RocksDB loop forever."""
    manifest = newest_file(node.data / "state" / "1", "MANIFEST-*")
    size = int.from_bytes(manifest.read_bytes()[4:6], "little")
    flip(manifest, 7 + size + 6, 2)


def corrupt_base(node: Node) -> None:
    (node.data / "raft" / "base").write_bytes(b"")


def corrupt_tables(node: Node) -> None:
    """Corrupt a data block in every table. Opening the engine does not read these blocks."""
    tables = list((node.data / "state" / "1").glob("*.sst"))
    assert tables
    for table in tables:
        flip(table, 100)


async def written(cluster: Cluster, count: int = 400) -> Writers:
    """Write ``count`` keys, and wait until every node has applied them and compacted its log."""
    async with Writers(cluster, 16, "w") as writers:
        await writers.progress(count)
    for node in cluster.nodes:
        check_no_write_lost(writers, await cluster.dump(node, "w/"))
        await cluster.until(partial(node.events, "log_compacted"), "the log is compacted")
    return writers


async def wait_until_replaced(cluster: Cluster, node: Node, old_id: str) -> None:
    """Wait until ``node`` is a voter with a new ID and its old ID has been removed."""

    async def replaced() -> bool:
        members = await cluster.members(await cluster.leader())
        voters = {member["ID"] for member in members if member["Voter"]}
        return len(members) == len(voters) == 3 and old_id not in voters

    await cluster.until(replaced, f"{node.name} votes as a new incarnation")
    await cluster.ready()


async def settled(cluster: Cluster) -> None:
    """Wait until the three current nodes are the voters, so that one more can be corrupted safely."""

    async def current() -> bool:
        members = await cluster.members(await cluster.leader())
        now = {node.node_id for node in cluster.nodes}
        return {m["ID"] for m in members} == {m["ID"] for m in members if m["Voter"]} == now

    await cluster.until(current, "the running nodes are the voters")


async def test_corrupt_node_does_not_start_and_logs_advice(tmp_path: Path) -> None:
    """By default, the node exits without changing its directory, and the others keep serving."""
    async with running_cluster(tmp_path, flags=SMALL) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        await written(cluster)
        victim = next(node for node in cluster.nodes if node is not leader)
        victim.kill()
        corrupt_log(victim)
        before = {p: p.read_bytes() for p in victim.data.rglob("*") if p.is_file()}
        victim.start()
        assert await victim.exited() == 1
        [event] = victim.events("node_cannot_start")
        assert ".seg" in event["error"], event
        assert "--heal-corruption" in event["advice"], event
        after = {p: p.read_bytes() for p in victim.data.rglob("*") if p.is_file()}
        changed = {p.name for p in before if before[p] != after.get(p)} - {
            "LOCK",
            "identity.json",
            "spare.tmp",
        }
        assert not changed, changed
        await cluster.write(leader, "on", "1")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "damage",
    [
        corrupt_log,
        lose_log_end,
        corrupt_identity,
        corrupt_record_type,
        *soak(corrupt_votes, corrupt_manifest, corrupt_base),
    ],
)
async def test_corrupt_node_heals_from_its_peers(tmp_path: Path, damage) -> None:
    """The node quarantines its data, rejoins as a learner, and regains every acknowledged write."""
    async with running_cluster(tmp_path, flags=HEAL) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        writers = await written(cluster)
        victim = next(node for node in cluster.nodes if node is not leader)
        old_id = victim.node_id
        if damage is lose_log_end:
            # A clean stop records the synced end of the log.
            assert await asyncio.to_thread(victim.stop) == 0
        else:
            victim.kill()
        damage(victim)
        victim.start()
        await wait_until_replaced(cluster, victim, old_id)
        why = (victim.data / "set-aside-damaged" / "DAMAGED").read_text()
        assert damage is not lose_log_end or "synced data is missing" in why, why
        assert (victim.data / "set-aside-damaged" / "raft").is_dir()
        check_no_write_lost(writers, await cluster.dump(victim, "w/"))
        await digests_equal(cluster, no_stale_addresses=True)


@pytest.mark.gate
async def test_corruption_found_by_a_read_stops_the_node_and_is_recorded(tmp_path: Path) -> None:
    """Startup does not read table data, so the first read that hits it must stop the node (RC-71).

    History is disabled, because its rows would fill the corrupt block instead of keys.
    """
    async with running_cluster(tmp_path, flags=[*HEAL, "--history-entries-max", "0"]) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        writers = await written(cluster, 1500)
        victim = next(node for node in cluster.nodes if node is not leader)
        old_id = victim.node_id
        assert await asyncio.to_thread(victim.stop) == 0
        corrupt_tables(victim)
        victim.start()

        async def met() -> bool:
            """Read all keys. Each read must return the correct value or an error."""
            if not victim.is_running or not await cluster.is_ready(victim):
                return bool(victim.events("damaged_data_set_aside"))
            for key, value in list(writers.acknowledged.items())[:400]:
                try:
                    async with cluster.session.get(
                        f"{victim.url}/v1/kv/{key}?raw&stale"
                    ) as response:
                        body = await response.text()
                        assert response.status == 500 or body == value, (key, response.status, body)
                except aiohttp.ClientError, OSError:
                    break
            return bool(victim.events("damaged_data_set_aside"))

        await cluster.until(met, "the corruption is found and the data is quarantined")
        await wait_until_replaced(cluster, victim, old_id)
        check_no_write_lost(writers, await cluster.dump(victim, "w/"))


@pytest.mark.gate
async def test_corrupt_majority_is_not_quarantined(tmp_path: Path) -> None:
    """Two of three nodes may hold the only copies, so they keep their data for an operator."""
    async with running_cluster(tmp_path, flags=HEAL) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        await written(cluster)
        victims = [node for node in cluster.nodes if node is not leader]
        for victim in victims:
            victim.kill()
            corrupt_log(victim)
            victim.module = ("tests.suites.corruption.short_leader_wait",)
        # Restart immediately, before the old leader steps down.
        for victim in victims:
            victim.start()
        for victim in victims:
            assert await victim.exited() == 1
            assert victim.events("healing_refused"), cluster.tails()
            assert not (victim.data / "set-aside-damaged").exists()
            assert (victim.data / "raft" / "base").exists()


@pytest.mark.gate
async def test_no_new_cluster_is_bootstrapped_when_all_nodes_are_corrupt(tmp_path: Path) -> None:
    """Even with all data quarantined, an empty new cluster would hide the data loss (RC-50)."""
    async with running_cluster(tmp_path, flags=HEAL) as cluster:
        await cluster.ready()
        await written(cluster)
        for node in cluster.nodes:
            node.kill()
            (node.data / "set-aside-damaged").mkdir()
            for name in ("raft", "state", "snapshots", "identity.json"):
                if (node.data / name).exists():
                    (node.data / name).rename(node.data / "set-aside-damaged" / name)
        for node in cluster.nodes:
            node.start()
        await cluster.until(
            lambda: all(len(node.events("founding_ruled_out")) == 1 for node in cluster.nodes),
            "all nodes report that they found no peer",
        )
        assert not await cluster.put(cluster.nodes[0], "k", "v")  # waits for a leader in vain
        for node in cluster.nodes:
            facts = await cluster.status(node)
            assert facts is None or facts["state"].lower() != "leader"
        founded = [e for node in cluster.nodes for e in node.events("cluster_founded")]
        assert len(founded) == 1, "a second cluster was bootstrapped"


PLACES = (
    "raft/*.seg", "raft/base", "raft/hard_state", "identity.json", "state/CURRENT",
    "state/1/MANIFEST-*", "state/1/*.log", "state/1/*.sst", "state/1/CURRENT",
)  # fmt: skip


@pytest.mark.soak
async def test_random_corruption_never_returns_a_wrong_value(tmp_path: Path) -> None:
    """After random bit flips and truncations, a killed node starts intact or heals.

    ``test_random_corruption.py`` tries hundreds of cases offline. This test includes healing from peers.
    """
    seed = BASE_SEED
    rng = random.Random(seed)
    outcomes = []
    async with running_cluster(tmp_path, flags=[*HEAL, "--history-entries-max", "0"]) as cluster:
        await cluster.ready()
        writers = await written(cluster)
        for iteration, place in enumerate(rng.sample(PLACES, 5)):
            leader = await cluster.leader()
            victim = rng.choice([node for node in cluster.nodes if node is not leader])
            aside = victim.data / "set-aside-damaged"
            if aside.exists():
                aside.rename(victim.directory / f"kept-{iteration}")
            victim.kill()
            found = [p for p in victim.data.glob(place) if p.stat().st_size]
            if not found:
                place, found = "identity.json", [victim.data / "identity.json"]
            what = corrupt_file(rng, rng.choice(found))
            victim.start()
            await cluster.ready()
            await settled(cluster)
            check_no_write_lost(writers, await read_whole(cluster, victim))
            outcomes.append((f"{place} {what}", "healed" if aside.exists() else "whole"))
        await digests_equal(cluster, no_stale_addresses=True)
    print(json.dumps({"seed": seed, "outcomes": outcomes}))


async def read_whole(cluster: Cluster, node: Node) -> dict[str, bytes]:
    """Return the keys of a previously corrupted node, once all of its data is readable.

    This triggers any corruption that startup missed now, instead of while another node is healing.
    """

    async def set_aside() -> bool:
        return (node.data / "set-aside-damaged").exists()

    try:
        async with cluster.session.get(f"{node.url}/v1/health/state/any?stale") as response:
            assert response.status == 200, await response.text()
        return await cluster.dump(node, "w/")
    except (aiohttp.ClientError, AssertionError) as met:
        await cluster.until(set_aside, f"healed after {met!r}")
    await cluster.ready()
    await settled(cluster)
    return await cluster.dump(node, "w/")


def corrupt_file(rng: random.Random, path: Path) -> str:
    """Flip a bit in, or truncate, the used part of a file."""
    used = len(path.read_bytes().rstrip(b"\0"))
    at = rng.randrange(max(1, used))
    if rng.random() < 0.6:
        flip(path, at, rng.randrange(8))
        return f"bit at {at} of {used}"
    with path.open("r+b") as file:
        file.truncate(at)
    return f"cut to {at} of {used}"
