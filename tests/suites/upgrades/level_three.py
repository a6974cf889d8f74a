"""The records that version 0.4.0 added to a volume, at feature level 3."""

from __future__ import annotations

from tests.suites.upgrades.level_two import LevelTwoAuthor


class LevelThreeAuthor(LevelTwoAuthor):
    """Writes one record of every kind that a volume of 0.4.0 can hold."""

    archived = (*LevelTwoAuthor.archived, "/quotas")

    async def write(self) -> None:
        await super().write()
        await self._record("/quotas")

    async def _keys(self) -> None:
        """Add quotas that follow writes and locks, an exceeded quota, and a removed one."""
        for quota in ("app/?bytes=5000000", "locks/?keys=100&bytes=5000", "gone/?keys=9"):
            await self._send("PUT", f"/quotas/{quota}")
        await super()._keys()
        await self._send("PUT", "/quotas/many/?keys=1")
        await self._send("DELETE", "/quotas/gone/")

    async def _read(self, sessions: list[str]) -> None:
        """Write after the flush that follows a purge, so that a power failure leaves entries to replay."""

        async def is_flushed() -> bool:
            return bool(self._node.events("purge_compacted"))

        await self._cluster.until(is_flushed, "the purge has flushed the store")
        journals = self._node.data.glob("state/*/*.log")
        self.synced_sizes = {journal: journal.stat().st_size for journal in journals}
        await self._send("PUT", "/quotas/late/?keys=5")
        for number in range(3):
            await self._send("PUT", f"/v1/kv/late/{number}?acquire={sessions[0]}", "replayed")
        await super()._read(sessions)
