"""The records that version 0.5.0 added to a volume, at feature level 4."""

from __future__ import annotations

from tests.suites.upgrades.level_three import LevelThreeAuthor

TEAM = "44444444-4444-4444-8444-444444444444"
CLUSTER_HOST = "kv.invalid"
HISTORY_ENTRIES = 300
_TEMPLATE = "/v1/acl/templated-policy/name/team"


class LevelFourAuthor(LevelThreeAuthor):
    """Adds a policy template, the cluster's own records, a batch and a history that has wrapped."""

    flags = (
        *LevelThreeAuthor.flags,
        f"--cluster-hosts={CLUSTER_HOST}",
        f"--history-entries-max={HISTORY_ENTRIES}",
    )
    archived = (*LevelThreeAuthor.archived, "/v1/health/checks/shop")

    async def write(self) -> None:
        await super().write()
        for target in (_TEMPLATE, "/v1/health/checks/shop", "/v1/kv/teams/shop/rare?history"):
            await self._record(target)
        await self._record("/v1/kv/teams/?recurse", token=TEAM)

    async def _keys(self) -> None:
        """Change a key twice, and push both changes out of the window with a busy key."""
        batch = [
            {"Key": f"teams/{team}/rare", "Index": 0, "Value": "YQ=="} for team in ("shop", "mail")
        ]
        await self._send("PUT", "/batch", batch)
        await self._send("PUT", "/v1/kv/teams/shop/rare", "edited")
        for number in range(2 * HISTORY_ENTRIES):
            await self._send("PUT", "/v1/kv/busy", str(number))
        await super()._keys()

    async def _catalog_entries(self) -> None:
        await super()._catalog_entries()
        rules = 'key_prefix "teams/{{.Name}}/" { policy = "write" }'
        await self._send("PUT", _TEMPLATE, {"Template": rules})
        link = {"TemplateName": "team", "TemplateVariables": {"Name": "shop"}}
        await self._send("PUT", "/v1/acl/token", {"SecretID": TEAM, "TemplatedPolicies": [link]})
        check = {"TTL": "86400s", "Status": "passing"}
        for path, body in (
            ("agent/service/register", {"Name": "shop", "Address": "192.0.2.20", "Check": check}),
            ("session/create", {"Name": "of the cluster", "TTL": "86400s"}),
        ):
            async with self._cluster.session.put(
                f"{self._node.url}/v1/{path}", json=body, headers={"Host": CLUSTER_HOST}
            ) as response:
                assert response.status == 200, await response.text()
