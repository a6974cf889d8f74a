"""Clients that change keys, and a client that follows their change feed."""

import asyncio
import json
import random
from contextlib import suppress

import aiohttp

from kvnode.client import Change, KvnodeClient
from tests.support.processes import Cluster
from tests.support.waiting import HANG_S


class Reader:
    """Reads the change feed of a prefix. With ``hangs_up``, it often reconnects to a random node."""

    def __init__(
        self,
        cluster: Cluster,
        prefix: str,
        rng: random.Random,
        *,
        hangs_up: bool,
        since: int | None = 0,
    ) -> None:
        self._cluster = cluster
        self._rng = rng
        self._hangs_up = hangs_up
        self.prefix = prefix
        self.received: list[Change] = []
        self.position: str | int | None = since
        self.hung_up = 0
        self.reconnects = 0

    async def run(self) -> None:
        """Read changes until cancelled."""
        while True:
            urls = [node.url for node in self._cluster.nodes]
            self._rng.shuffle(urls)
            async with (
                KvnodeClient(urls, connect_timeout_s=1.0) as client,
                client.changes(self.prefix, since=self.position) as feed,
            ):
                with suppress(TimeoutError):
                    async with asyncio.timeout(
                        self._rng.uniform(0.05, 0.7) if self._hangs_up else None
                    ):
                        async for change in feed:
                            self.received.append(change)
                            self.position = change.event_id
                self.hung_up += 1
                self.reconnects += feed.reconnects

    def check_chain(self) -> dict[str, bytes]:
        """Check for gaps, duplicates and reordering: each old value must equal the previous new one."""
        state: dict[str, tuple[bytes, int]] = {}
        last = (0, "")
        for change in self.received:
            at = (change.index, change.key)
            assert at > last, (self.prefix, last, change)
            last = at
            old = None if change.old is None else (change.old.value, change.old.modify_index)
            assert state.get(change.key) == old, (self.prefix, state.get(change.key), change)
            if change.new is None:
                del state[change.key]
            else:
                assert change.new.modify_index == change.index
                state[change.key] = (change.new.value, change.new.modify_index)
        return {key: value for key, (value, _) in state.items()}


class FeedWriters:
    """Runs sets, deletes, recursive deletes and transactions on a few keys, so each changes often."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self._cluster = cluster
        self._seed = seed
        self.acknowledged: list[tuple[int, str, str]] = []
        """Index, key and value of each acknowledged set."""
        self.stopped = False

    async def progress(self, count: int) -> None:
        """Wait until ``count`` more sets are acknowledged."""
        goal = len(self.acknowledged) + count
        await self._cluster.until(lambda: len(self.acknowledged) >= goal, f"{count} more writes")

    async def run(self, number: int) -> None:
        rng = random.Random(self._seed + number)
        sequence = 0
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=HANG_S)) as session:
            while not self.stopped:
                sequence += 1
                node = rng.choice(self._cluster.nodes)
                with suppress(aiohttp.ClientError, TimeoutError):
                    await self._write(session, node.url, rng, f"{number}-{sequence}")
                await asyncio.sleep(0.01)

    async def _write(
        self, session: aiohttp.ClientSession, url: str, rng: random.Random, value: str
    ) -> None:
        key = f"{rng.choice('ab')}/{rng.randrange(4)}"
        kind = rng.random()
        if kind < 0.75:
            async with session.put(f"{url}/v1/kv/{key}", data=value) as response:
                if response.status == 200:
                    self.acknowledged.append((int(response.headers["X-Kvnode-Index"]), key, value))
        elif kind < 0.85:
            await session.delete(f"{url}/v1/kv/{key}")
        elif kind < 0.9:
            await session.delete(f"{url}/v1/kv/{key[:2]}?recurse")
        else:
            ops = [
                {"KV": {"Verb": "set", "Key": f"{folder}/{rng.randrange(4)}", "Value": "dHhu"}}
                for folder in "aabb"
            ]
            await session.put(f"{url}/v1/txn", data=json.dumps(ops))
