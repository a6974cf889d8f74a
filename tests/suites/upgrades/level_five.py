"""The records that version 0.6.0 added to a volume, at feature level 5."""

from __future__ import annotations

from typing import Any

import aiohttp

from tests.suites.upgrades.level_four import CLUSTER_HOST, TEAM, LevelFourAuthor


class LevelFiveAuthor(LevelFourAuthor):
    """Adds a binding rule with a pattern, shared IDs, a protected session and gaps in the history."""

    flags = (*LevelFourAuthor.flags, "--acl-protect-sessions")
    archived = (*LevelFourAuthor.archived, "/v1/health/checks/shared")

    async def write(self) -> None:
        await super().write()
        for target in ("/v1/health/checks/shared", "/v1/health/node/_cluster"):
            await self._record(target)

    async def _keys(self) -> None:
        """Add a queue, whose deletions leave the window."""
        for number in range(20):
            await self._send("PUT", f"/v1/kv/jobs/{number}", "to do")
            await self._send("DELETE", f"/v1/kv/jobs/{number}")
        await super()._keys()

    async def _catalog_entries(self) -> None:
        await super()._catalog_entries()
        rule = {
            "AuthMethod": "ci",
            "BindType": "templated-policy",
            "BindName": "team",
            "BindVars": {"Name": "${value.team}"},
            "BindPattern": "team-(.+)",
        }
        await self._send("PUT", "/v1/acl/binding-rule", rule)
        check = {"Name": "heartbeat", "TTL": "86400s", "Status": "passing"}
        for address in ("127.0.0.2", "127.0.0.3"):
            for fields in (
                {"ID": "displaced"},
                {"ID": "vacant"},
                {"ID": address, "Check": check | {"CheckID": "shared"}},
            ):
                service = {"Name": "shared", "Address": address, **fields}
                await self._put_from(address, "agent/service/register", service)
        await self._put_from(address, "agent/service/deregister/vacant")
        await self._put_from(address, "agent/check/register", check)
        session = await self._put_from(address, "session/create", {"TTL": "86400s"})
        await self._send("PUT", f"/v1/kv/teams/shop/lock?acquire={session['ID']}", token=TEAM)

    async def _put_from(self, address: str, path: str, body: Any = None) -> Any:
        """Send a request to the cluster's address from a client's IP address."""
        connector = aiohttp.TCPConnector(local_addr=(address, 0))
        headers = {**self._cluster.session.headers, "Host": CLUSTER_HOST}
        async with (
            aiohttp.ClientSession(connector=connector, headers=headers) as session,
            session.put(f"{self._node.url}/v1/{path}", json=body) as response,
        ):
            assert response.status == 200, await response.text()
            return await response.json(content_type=None)
