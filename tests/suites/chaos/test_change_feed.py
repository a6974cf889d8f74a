"""Change feeds deliver each change once and in order despite kills, compaction and snapshots."""

import asyncio
import random
from collections.abc import Sequence
from pathlib import Path

import pytest

from kvnode.client import KvnodeClient
from kvnode.errors import Compacted
from tests.support.chaos.feed_clients import FeedWriters, Reader
from tests.support.processes import Cluster, running_cluster
from tests.support.tiers import sized

pytestmark = pytest.mark.integration


async def storm(cluster: Cluster, writers: FeedWriters, kills: int, rng: random.Random) -> None:
    """Alternately kill and restart the leader and a follower, which then needs a snapshot."""
    for number in range(kills):
        await cluster.ready()
        leader = await cluster.leader()
        victim = leader
        if number % 2:
            victim = rng.choice([node for node in cluster.nodes if node is not leader])
        await writers.progress(100)
        victim.kill()
        await (cluster.compacted() if number % 2 else writers.progress(20))
        victim.start()
    await cluster.ready()


async def caught_up(readers: Sequence[Reader], cluster: Cluster) -> None:
    """Write a final change and wait until every reader has received it."""
    leader = await cluster.leader()
    for key in ("a/0", "b/0"):
        await cluster.until(
            lambda key=key: cluster.put(leader, key, "the end"), "the final write succeeds"
        )

    async def done() -> bool:
        return all(
            reader.received and reader.received[-1].new is not None
            and reader.received[-1].new.value == b"the end" and reader.received[-1].key in ("a/0", "b/0")
            and (reader.prefix == "a/" or reader.received[-1].key == "b/0")
            for reader in readers
        )  # fmt: skip

    await cluster.until(done, "every reader has the final change")


@pytest.mark.gate
@sized("kills", 3, 20)
async def test_readers_see_every_change_once_and_in_order(tmp_path: Path, kills: int) -> None:
    """Covers RC-65 and the delivery guarantees of the change feed."""
    rng = random.Random(61)
    flags = ["--log-entries-max", "100"]
    async with running_cluster(tmp_path, flags=flags) as cluster, asyncio.TaskGroup() as group:
        await cluster.leader()
        readers = [
            Reader(cluster, prefix, random.Random(number), hangs_up=number % 2 == 1)
            for number, prefix in enumerate(("", "", "a/", "a/", "b/", "b/"))
        ]
        following = [group.create_task(reader.run()) for reader in readers]
        writers = FeedWriters(cluster, 7)
        writing = [group.create_task(writers.run(number)) for number in range(4)]
        await storm(cluster, writers, kills, rng)
        writers.stopped = True
        await asyncio.gather(*writing)
        await caught_up(readers, cluster)
        for task in following:
            task.cancel()

        kept = await cluster.dump(await cluster.leader())
        for reader in readers:
            state = reader.check_chain()
            assert state == {k: v for k, v in kept.items() if k.startswith(reader.prefix)}
        everything = [(change.event_id, change.key) for change in readers[0].received]
        for reader in readers[1:]:
            part = [(index, key) for index, key in everything if key.startswith(reader.prefix)]
            assert [change.key for change in reader.received] == [key for _, key in part]
        sets = {(change.index, change.key): change.new for change in readers[0].received}
        for index, key, value in writers.acknowledged:
            new = sets[index, key]
            assert new is not None
            assert new.value == value.encode(), "the feed has a different value"
        assert any(node.events("snapshot_loaded") for node in cluster.nodes)
        assert any(node.events("log_compacted") for node in cluster.nodes)


async def test_reader_behind_the_history_gets_compacted_and_can_start_over(
    tmp_path: Path,
) -> None:
    """Changes that have left the history window cause an error instead of being skipped."""
    flags = ["--history-entries-max", "200", "--log-entries-max", "100"]
    async with running_cluster(tmp_path, flags=flags) as cluster, asyncio.TaskGroup() as group:
        leader = await cluster.leader()
        writers = FeedWriters(cluster, 8)
        writing = [group.create_task(writers.run(number)) for number in range(4)]
        async with KvnodeClient(leader.url) as client, client.changes(since=0) as feed:
            away = (await anext(feed)).event_id

        await writers.progress(300)  # more than the history holds
        leader.kill()
        await writers.progress(100)
        leader.start()
        await cluster.ready()
        urls = [node.url for node in cluster.nodes]
        async with KvnodeClient(urls) as client:
            with pytest.raises(Compacted) as caught:
                await anext(client.changes(since=away))
            assert caught.value.oldest > int(away.partition(".")[0])
            state: dict[str, bytes] = {}
            async with client.changes(initial=True) as feed:
                async for change in feed:
                    if change.new is None:
                        del state[change.key]
                    else:
                        state[change.key] = change.new.value
                    if feed.ready and not writers.stopped:
                        writers.stopped = True
                        await asyncio.gather(*writing)
                        await cluster.until(
                            lambda: cluster.put(leader, "a/0", "the end"), "the final write"
                        )
                    if state.get("a/0") == b"the end":
                        break
        assert state == await cluster.dump(leader)
