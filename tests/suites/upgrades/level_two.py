"""The records that version 0.3.0 added to a volume, at feature level 2."""

from __future__ import annotations

from tests.suites.upgrades.level_one import TENANT, LevelOneAuthor
from tests.support.released_volumes import TEN_YEARS


class LevelTwoAuthor(LevelOneAuthor):
    """Writes one record of every kind that a volume of 0.3.0 can hold.

    Every write also stores its time and author, which the recorded key histories contain.
    """

    archived = (*LevelOneAuthor.archived, "/v1/health/node/db-4")

    async def write(self) -> None:
        await super().write()
        for key in ("purged/one", "purged/tree/a", "restored", "app/by-tenant"):
            await self._record(f"/v1/kv/{key}?history")
        await self._record("/v1/health/node/db-4")

    async def _acls(self) -> None:
        await super()._acls()
        rule = {"AuthMethod": "ci", "BindType": "policy", "BindName": "builtin/global-read-only"}
        await self._send("PUT", "/v1/acl/binding-rule", rule)
        await self._restore()

    async def _restore(self) -> None:
        """Store the time of a backup, and restore it, so that all later indexes have an offset."""
        await self._send("PUT", "/v1/kv/restored", "in the backup")
        url, session = f"{self._node.url}/v1/snapshot", self._cluster.session
        async with session.get(url, raise_for_status=True) as response:
            archive = await response.read()
        await self._send("PUT", "/v1/kv/restored", "after the backup")
        async with session.put(f"{url}?acls=replace&bump-index=100000", data=archive) as response:
            assert response.status == 200, await response.text()

    async def _catalog(self) -> None:
        await super()._catalog()
        # No node runs the checks of an external node, so their status stays the same.
        definitions = {
            "grpc": {"GRPC": "127.0.0.1:1/db", "GRPCUseTLS": True},
            "h2ping": {"H2PING": "127.0.0.1:1", "H2PingUseTLS": True},
            "udp": {"UDP": "127.0.0.1:1"},
        }
        checks = [
            {"Name": name, "Definition": {**definition, "Interval": TEN_YEARS}}
            for name, definition in definitions.items()
        ]
        node = {"Node": "db-4", "Address": "192.0.2.10", "Checks": checks}
        await self._send("PUT", "/v1/catalog/register", node)
        alias = {"Name": "alias", "AliasNode": "db-3", "AliasService": "cache"}
        await self._send("PUT", "/v1/agent/check/register", alias)

    async def _keys(self) -> None:
        await super()._keys()
        for key in ("purged/one", "purged/tree/a"):
            for value in ("leaked", "rotated"):
                await self._send("PUT", f"/v1/kv/{key}", value)
        await self._send("DELETE", "/history/purged/one")
        await self._send("DELETE", "/history/purged/tree/?recurse")

    async def _idempotent_writes(self) -> None:
        """Add a second caller of the same idempotency key, and a transaction with a hidden key."""
        await super()._idempotent_writes()
        await self._send("PUT", "/v1/kv/app/by-tenant?add=1", key="once-1", token=TENANT)
        operations = [
            {"KV": {"Verb": "set", "Key": "app/txn", "Value": "YQ=="}},
            {"KV": {"Verb": "get-tree", "Key": "app/"}},
        ]
        await self._send("PUT", "/v1/txn", operations, token=TENANT)
