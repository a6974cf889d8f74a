"""The records that version 0.7.0 added to a volume, at feature level 6."""

from __future__ import annotations

from tests.suites.upgrades.level_five import LevelFiveAuthor
from tests.suites.upgrades.level_four import CLUSTER_HOST


class LevelSixAuthor(LevelFiveAuthor):
    """Adds gaps among the folders of a queue, and the takeover of a failed instance's ID."""

    archived = (*LevelFiveAuthor.archived, "/v1/health/checks/taken")

    async def write(self) -> None:
        await super().write()
        await self._record("/v1/health/checks/taken")

    async def _keys(self) -> None:
        """Add a queue with a folder for each job, whose deletions leave the window."""
        await self._send("PUT", "/v1/kv/runs/settings/limit", "5")
        for number in range(20):
            await self._send("PUT", f"/v1/kv/runs/{number}/state", "to do")
            await self._send("DELETE", f"/v1/kv/runs/{number}/state")
        await super()._keys()

    async def _catalog_entries(self) -> None:
        await super()._catalog_entries()
        service = {"Name": "taken", "Check": {"TTL": "86400s"}}
        register = "agent/service/register"
        await self._put_from("127.0.0.2", register, service | {"Address": "127.0.0.2"})
        async with self._cluster.session.put(
            f"{self._node.url}/v1/agent/check/fail/service:taken?note=broken",
            headers={"Host": CLUSTER_HOST},
        ) as response:
            assert response.status == 200, await response.text()
        await self._put_from("127.0.0.3", register, service | {"Address": "127.0.0.3"})
