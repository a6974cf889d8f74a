"""The applications that hold locks. No renewed session may end, and no lock may have a second holder."""

import json
from base64 import b64decode
from typing import ClassVar

from tests.suites.lived_in.application import Application


class _Contenders(Application):
    """Keeps several sessions alive. The first ones in ``sessions`` are the holders."""

    pause_s = 3.0
    COUNT: ClassVar[int]

    async def begin(self) -> None:
        body = {"Name": f"{self.team} {type(self).__name__}", "TTL": f"{self.timing.ttl_s}s"}
        self.sessions = [
            (await self.client.put("/v1/session/create", body))["ID"] for _ in range(self.COUNT)
        ]

    async def renew(self) -> None:
        for session in self.sessions:
            await self.client.put(f"/v1/session/renew/{session}")

    def rotate(self) -> None:
        self.sessions.append(self.sessions.pop(0))


class Election(_Contenders):
    """Two candidates compete for a lock, and the holder sometimes resigns."""

    COUNT = 2

    async def begin(self) -> None:
        await super().begin()
        self._target = f"/v1/kv/{self.team}/leader"
        assert await self._request("acquire", self.sessions[0])

    async def _request(self, verb: str, session: str) -> bool:
        return await self.client.put(f"{self._target}?{verb}={session}", once=True)

    async def step(self) -> None:
        holder, rival = self.sessions
        await self.renew()
        (entry,) = await self.client.get(self._target)
        assert entry.get("Session") == holder, f"{self._target} lost its holder"
        assert not await self._request("acquire", rival), f"{self._target} has two holders"
        if self.rng.random() < 0.1:
            assert await self._request("release", holder)
            assert await self._request("acquire", rival)
            self.rotate()


class Semaphore(_Contenders):
    """Three workers take turns in two slots, with the keys of Consul's semaphore."""

    COUNT = 3
    LIMIT = 2

    async def begin(self) -> None:
        await super().begin()
        self._folder = f"/v1/kv/{self.team}/workers/"
        for session in self.sessions:
            assert await self.client.put(f"{self._folder}{session}?acquire={session}")
        await self._store_holders(0)

    async def _store_holders(self, index: int) -> None:
        state = {"Limit": self.LIMIT, "Holders": dict.fromkeys(self.sessions[: self.LIMIT], True)}
        assert await self.client.put(f"{self._folder}.lock?cas={index}", state, once=True)

    async def step(self) -> None:
        await self.renew()
        lock, *contenders = await self.client.get(f"{self._folder}?recurse")
        assert {entry.get("Session") for entry in contenders} == set(self.sessions)
        assert list(json.loads(b64decode(lock["Value"]))["Holders"]) == self.sessions[: self.LIMIT]
        self.rotate()
        await self._store_holders(lock["ModifyIndex"])
