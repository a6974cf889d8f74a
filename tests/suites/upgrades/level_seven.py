"""The records that version 0.8.0 added to a volume, at feature level 7."""

from __future__ import annotations

from tests.suites.upgrades.level_six import LevelSixAuthor

_READS = ("/limits", "/v1/session/creators")


class LevelSevenAuthor(LevelSixAuthor):
    """Adds the limits of an address and a token, a lifted limit, and the creators of sessions."""

    archived = (*LevelSixAuthor.archived, *_READS)

    async def write(self) -> None:
        await super().write()
        for target in _READS:
            await self._record(target)

    async def _sessions(self) -> list[str]:
        """Destroy a session that holds no key, and fail to destroy one that holds a key."""
        sessions = await super()._sessions()
        idle = (await self._send("PUT", "/v1/session/create", {"TTL": "86400s"}))["ID"]
        assert await self._send("PUT", f"/v1/session/destroy/{idle}?if-no-keys") is True
        assert await self._send("PUT", f"/v1/session/destroy/{sessions[0]}?if-no-keys") is False
        return sessions

    async def _catalog_entries(self) -> None:
        await super()._catalog_entries()
        token = await self._send("PUT", "/v1/acl/token", {"Description": "limited"})
        for client in (token["AccessorID"], "192.0.2.7", "192.0.2.8"):
            await self._send("PUT", f"/limits/{client}?rate=2.5")
        await self._send("DELETE", "/limits/192.0.2.8")
