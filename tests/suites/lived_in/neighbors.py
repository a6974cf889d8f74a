"""Applications whose neighbors use the same check ID, or flood the history. Neither may harm them."""

from base64 import b64encode
from contextlib import closing

from tests.suites.lived_in.application import Application, Client
from tests.suites.lived_in.hosting import SERVERS, token_of

RIVAL_TEAM = "bank"
_REGISTER = "/v1/agent/service/register"


class ContestedCheck(Application):
    """Owns the check ID ``heartbeat``. Another team tries it on each server, with and without an address."""

    pause_s = 2.0
    teams = ("shop",)

    def _service(self, team: str, *, has_address: bool = True) -> dict[str, object]:
        return {
            "Name": f"{team}-cron",
            "Address": self.environment.hosting.instance_ip if has_address else "",
            "Check": {"CheckID": "heartbeat", "TTL": "10m"},
        }

    async def step(self) -> None:
        server = self.steps % len(SERVERS)
        with (
            closing(Client(self.environment, token_of(self.team), server)) as owner,
            closing(Client(self.environment, token_of(RIVAL_TEAM), server)) as rival,
        ):
            await owner.put(_REGISTER, self._service(self.team))
            service = self._service(RIVAL_TEAM, has_address=self.steps % 2 == 1)
            response = await rival.send("PUT", _REGISTER, service, statuses=(200, 403))
            await owner.put("/v1/agent/check/pass/heartbeat")
            assert await owner.get(f"/v1/health/service/{self.team}-cron?passing")
            assert b"is in use" in response.body, f"{RIVAL_TEAM} got {response.body!r}"


class Inventory(Application):
    """Imports many keys, and deletes a few while two queues flood the history. They must stay undoable."""

    pause_s = 2.0
    teams = ("inventory",)
    DELETES = 10
    IMPORT_BATCHES = 5

    async def begin(self) -> None:
        self.client.is_timed = False
        limit = self.environment.hosting.history_entries_max
        self._jobs_per_batch = limit // 750  # the history would protect a larger delete
        count = limit * 24 // 100  # 24,000 with the default limit
        keys = [f"{self.team}/config/item-{number:05}" for number in range(count)]
        for batch in range(self.IMPORT_BATCHES):
            index = await self._create(keys[batch :: self.IMPORT_BATCHES])
        await self._flood_past(index)
        self._deletes: list[tuple[str, int]] = []
        for key in self.rng.sample(keys, self.DELETES):
            await self._run_jobs()
            index = (await self.client.send("DELETE", f"/v1/kv/{key}", once=True)).kvnode_index
            self._deletes.append((key, index))
        await self._flood_past(index)
        kept = sum([await self._is_undoable(*delete) for delete in self._deletes])
        assert kept == self.DELETES, f"{kept} of {self.DELETES} deletes can be undone"

    async def step(self) -> None:
        key, index = self.rng.choice(self._deletes)
        assert await self._is_undoable(key, index), f"the delete of {key} can no longer be undone"

    async def _is_undoable(self, key: str, index: int) -> bool:
        target = f"/v1/kv/{key}?raw&as_of={index - 1}"
        response = await self.client.send("GET", target, statuses=(200, 410))
        return response.body == key.encode()

    async def _create(self, keys: list[str]) -> int:
        """Create keys whose values are their names, and return the index."""
        items = [
            {"Key": key, "Index": 0, "Value": b64encode(key.encode()).decode()} for key in keys
        ]
        return (await self.client.put("/batch", items, once=True))["Index"]

    async def _run_jobs(self) -> None:
        """Create and delete jobs in a folder, and jobs that each have a folder beside ``config/``."""
        for pattern in ("{}/jobs/{:032x}", "{}/{:032x}/state"):
            ids = [self.rng.getrandbits(128) for _ in range(self._jobs_per_batch)]
            keys = [pattern.format(self.team, job_id) for job_id in ids]
            index = await self._create(keys)
            items = [{"Key": key, "Index": index, "Delete": True} for key in keys]
            await self.client.put("/batch", items, once=True)

    async def _flood_past(self, index: int) -> None:
        """Run jobs until the history has dropped a later change, so that an index has left its window."""
        target = f"/log/{self.team}/jobs/?limit=0&since={index}"
        while (await self.client.get(target))["IsComplete"]:
            await self._run_jobs()
