"""A restore keeps the deadlines of keys, as far as no single clock decides them."""

import time

import pytest

from kvnode.server.replication.replica.clocks.key_timers import GRACE_S
from tests.support.released_volumes import FOLDER
from tests.support.replicas import ME, OTHER

TTL_S, USED_S, SHELVED_S = 1000, 20, 40


def advance(site, seconds):
    site.node.replica.cluster.run(seconds)


def use_virtual_time(site, epoch):
    cluster = site.node.replica.cluster
    offset = epoch - cluster.world.now
    for machine in cluster.machines:
        machine.replica.wall_clock.local = lambda: offset + cluster.world.now
    cluster.run(11)


async def saved_by(site):
    use_virtual_time(site, time.time())
    await site.send("PUT", f"/v1/kv/a?ttl={TTL_S}s")
    advance(site, USED_S)
    return await site.save()


def left_s(site):
    advance(site, 0.1)
    replica = site.node.replica.cluster.leader().replica
    [(_, ttl)] = replica.store.ttls()
    time = replica.cluster_time()
    return (time.deadline(ttl) - time.now) / 1e6


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("source", "target", "counted_s"),
    [(3, 3, USED_S + SHELVED_S), (3, 1, USED_S), (1, 3, USED_S), (1, 1, USED_S)],
)
async def test_age_of_an_archive_counts_only_between_clusters(new_site, source, target, counted_s):
    site = await new_site(nodes=source)
    archive = await saved_by(site)
    other = await new_site(nodes=target, member_id=OTHER if target == 1 else ME)
    use_virtual_time(other, site.node.replica.wall_clock.time() + SHELVED_S - 11)
    await other.restore(archive)
    assert 0 <= left_s(other) - (TTL_S - counted_s) + 0.2 <= 3.5


async def test_age_counts_for_a_key_that_was_written_just_before_the_backup(new_site):
    site = await new_site(nodes=3)
    use_virtual_time(site, time.time())
    await site.send("PUT", "/v1/kv/a?ttl=40s")
    archive = await site.save()
    advance(site, SHELVED_S + 5)
    await site.restore(archive)
    advance(site, GRACE_S - 1)
    assert site.node.replica.store.count() == 1
    advance(site, 2)
    assert site.node.replica.store.count() == 0


async def test_lone_node_counts_the_age_of_its_own_archive(site):
    archive = await saved_by(site)
    advance(site, SHELVED_S)
    await site.restore(archive)
    assert 0 <= left_s(site) - (TTL_S - USED_S - SHELVED_S) + 0.2 <= 3.5


async def test_key_of_an_older_archive_counts_from_the_restore(site):
    """The archive has one key with a TTL, which is ten years, and no deadline."""
    archive = (FOLDER / "0.9.0-snapshot.snap").read_bytes()
    use_virtual_time(site, time.time())
    await site.restore(archive)
    advance(site, USED_S)
    assert 0 <= left_s(site) - (3650 * 86_400 - USED_S) + 0.2 <= 2.5
