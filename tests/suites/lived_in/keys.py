"""The applications that store keys. No acknowledged write may be missing, nor the history of an edit."""

import asyncio
import json
from base64 import b64decode
from contextlib import closing
from itertools import count
from random import Random

from tests.suites.lived_in.application import Application, Client, Environment, now
from tests.suites.lived_in.hosting import SERVERS, token_of

WATCH_S = 300
"""The default wait time of Consul's clients."""


def values_of(entries: list[dict]) -> dict[str, bytes]:
    return {entry["Key"]: b64decode(entry["Value"] or "") for entry in entries}


class Configuration(Application):
    """Edits a folder, and reads it as it is and as it was. A watcher must see each edit."""

    pause_s = 3.0
    QUICK_EDITS = 200
    """Later edits are rarer, or the folder would become the largest subtree and lose its history."""
    STEPS_PER_LATER_EDIT = 4

    def __init__(self, environment: Environment, team: str) -> None:
        super().__init__(environment, team)
        self.client.is_timed = False  # the folder keeps growing, so its lists must get slower
        self._listing = f"/v1/kv/{team}/config/?recurse"
        self._values: dict[str, bytes] = {}
        self._past: list[tuple[int, dict[str, bytes]]] = []
        """The index and the folder's content after each edit."""
        self._edited_at: dict[int, float] = {}
        """The time of each edit that the watcher has not seen, by index."""
        self._watched_index = 0

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch())
            tasks.create_task(super().run())

    async def step(self) -> None:
        if self._past:
            await self._check_history(*self.rng.choice(self._past))
        if self.steps < self.QUICK_EDITS or self.steps % self.STEPS_PER_LATER_EDIT == 0:
            await self._edit()
        assert values_of(await self.client.get(self._listing)) == self._values
        folders = await self.client.get("/v1/kv/?keys&separator=/")
        assert folders == [f"{self.team}/"], f"{self.team} sees {folders}"
        self._check_watcher()

    async def _edit(self) -> None:
        # A key with more than ten quick changes would count as busy, and lose the earlier ones.
        key = f"{self.team}/config/setting-{self.steps // 10}-{self.rng.randrange(3)}"
        value = self._values[key] = b"edit %d" % self.steps
        index = (await self.client.send("PUT", f"/v1/kv/{key}", value, once=True)).kvnode_index
        self._past.append((index, dict(self._values)))
        if index > self._watched_index:
            self._edited_at[index] = now()

    async def _check_history(self, index: int, values: dict[str, bytes]) -> None:
        """Check that the folder can be read as of an edit, and that its log lacks nothing."""
        assert values_of(await self.client.get(f"{self._listing}&as_of={index}")) == values
        query = f"since={index - 1}&after={index + 1}"
        log = await self.client.get(f"/log/{self.team}/config/?{query}")
        assert log["IsComplete"], f"{self.team}'s log may lack edits after {index}"
        listed = [write["Index"] for write in log["Writes"]]
        assert listed == [index], f"{self.team}'s complete log has {listed} instead of {index}"

    def _check_watcher(self) -> None:
        for index, moment in list(self._edited_at.items()):
            self.environment.check_delay("watch", moment, f"{self.team}'s watcher lacks {index}")
            if index <= self._watched_index:
                del self._edited_at[index]

    async def _watch(self) -> None:
        with closing(Client(self.environment, token_of(self.team))) as client:
            while True:
                target = f"{self._listing}&index={self._watched_index}"
                response = await client.send("GET", target, statuses=(200, 404), wait_s=WATCH_S)
                index = int(response.headers["x-consul-index"])
                assert index >= self._watched_index, "a watch went back in time"
                if expected := dict(self._past).get(index):
                    assert values_of(json.loads(response.body)) == expected
                self._watched_index = index
                self._check_watcher()

    def is_settled(self, moment: float) -> bool:
        return all(edited_at > moment for edited_at in self._edited_at.values())


class Heartbeat(Application):
    """Rewrites a key through one server, which must either serve it or stop being ready."""

    pause_s = 1.0

    def __init__(self, environment: Environment, team: str) -> None:
        super().__init__(environment, team)
        self.client = Client(environment, token_of(team), pinned=self.server)

    async def step(self) -> None:
        target = f"/v1/kv/{self.team}/last-run"
        written = await self.client.send("PUT", target, self.steps)
        (entry,) = await self.client.get(target)
        assert entry["ModifyIndex"] >= written.kvnode_index, f"{target} is stale"
        self.client.close()  # returns to its server once that is ready again


class Presence(Application):
    """Refreshes one key with a TTL, which must stay, and abandons others, which must expire."""

    pause_s = 2.0
    BRIEF_TTL_S = 2

    def __init__(self, environment: Environment, team: str) -> None:
        super().__init__(environment, team)
        self._expires_at: dict[str, float] = {}

    async def step(self) -> None:
        folder = f"{self.team}/online/"
        present = await self.client.get(f"/v1/kv/{folder}?keys")
        assert not self.steps or f"{folder}worker" in present, f"{folder}worker expired early"
        self._expires_at = {key: at for key, at in self._expires_at.items() if key in present}
        for key, moment in self._expires_at.items():
            self.environment.check_delay("expiry", moment, f"{key} has not expired")
        await self.client.put(f"/v1/kv/{folder}worker?ttl={self.timing.ttl_s}s")
        if not self._expires_at:
            key = f"{folder}visitor-{self.steps}"
            await self.client.put(f"/v1/kv/{key}?ttl={self.BRIEF_TTL_S}s", once=True)
            self._expires_at[key] = now() + self.BRIEF_TTL_S

    def is_settled(self, moment: float) -> bool:
        return all(at > moment for at in self._expires_at.values())


class JobQueue(Application):
    """Creates keys with unique names, deletes the oldest in a transaction, and counts them."""

    pause_s = 1.0
    BACKLOG = 10

    async def begin(self) -> None:
        self._jobs: list[str] = []
        for _ in range(self.BACKLOG):
            await self._enqueue()

    async def _enqueue(self) -> None:
        self._jobs.append(f"{self.team}/jobs/{self.rng.getrandbits(128):032x}")
        assert await self.client.put(f"/v1/kv/{self._jobs[-1]}?cas=0", b"to do", once=True)

    async def step(self) -> None:
        await self._enqueue()
        finish = {"KV": {"Verb": "delete", "Key": self._jobs.pop(0)}}
        await self.client.put("/v1/txn", [finish])
        finished = await self.client.put(f"/v1/kv/{self.team}/finished?add=1", once=True)
        assert finished == self.steps + 1
        assert await self.client.get(f"/v1/kv/{self.team}/jobs/?keys") == sorted(self._jobs)


class Archive(Application):
    """Fills half of each volume with large values that do not compress, and keeps replacing smaller ones."""

    pause_s = 2.0
    BUSY_KEYS = 8

    def __init__(self, environment: Environment, team: str) -> None:
        super().__init__(environment, team)
        self._versions: dict[int, int] = {}
        self._in_use = asyncio.Lock()
        self._large_bytes = min(400_000, environment.hosting.volume_bytes // 512)
        self._busy_bytes = environment.hosting.volume_bytes // 8192

    async def fill(self) -> None:
        """Replace more values than the history holds, and add keys until the volumes are half full."""
        hosting = self.environment.hosting
        for _ in range(hosting.volume_bytes // 24 // self._large_bytes):
            await self._write(self.BUSY_KEYS)
        for number in count():
            await self._write(number)
            if min(map(hosting.fullness, SERVERS)) >= 0.5:
                break

    async def step(self) -> None:
        async with self._in_use:
            number = self.rng.randrange(self.BUSY_KEYS)
            await self._compare(self.client, number)
            await self._write(number)

    async def verify(self) -> None:
        """List the keys on every server, and compare each value on one of them."""
        async with self._in_use:
            for server in SERVERS:
                with closing(Client(self.environment, token_of(self.team), server)) as client:
                    keys = await client.get(f"/v1/kv/{self.team}/?keys")
                    assert len(keys) == len(self._versions), (
                        f"server {server} lacks keys of the archive"
                    )
                    for number in list(self._versions)[server :: len(SERVERS)]:
                        await self._compare(client, number)

    def _value(self, number: int) -> bytes:
        size = self._busy_bytes if number < self.BUSY_KEYS else self._large_bytes
        return Random(number << 32 | self._versions[number]).randbytes(size)

    async def _write(self, number: int) -> None:
        self._versions[number] = self._versions.get(number, 0) + 1
        await self.client.put(f"/v1/kv/{self.team}/{number:05}", self._value(number), once=True)

    async def _compare(self, client: Client, number: int) -> None:
        response = await client.send("GET", f"/v1/kv/{self.team}/{number:05}?raw")
        is_equal = response.body == self._value(number)
        assert is_equal, f"{self.team}/{number:05} lacks its last write"
