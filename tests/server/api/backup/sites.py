"""Fills, saves and restores a single-node cluster."""

import json
from collections.abc import Awaitable, Callable
from typing import Any

from tests.support.acl.client import AclClient

PATH = "/v1/snapshot"
ANOTHER_ID = "33333333-3333-4333-8333-333333333333"


class Site(AclClient):
    """A single-node cluster with ACLs, and helpers to fill, save and restore it."""

    def apply(self, command: Any) -> None:
        self.node.replica.apply(command)

    async def send(self, method: str, path: str, body: object = None) -> Any:
        response = await self.request(
            method, path, b"" if body is None else json.dumps(body).encode()
        )
        assert response.status == 200, (path, response.body)
        return response.json if response.body else None

    async def save(self) -> bytes:
        return (await self.request("GET", f"{PATH}?secrets=true")).body

    async def restore(self, archive: bytes, query: str = "") -> Any:
        response = await self.request("PUT", f"{PATH}?report{query}", archive)
        assert response.status == 200, response.body
        return response.json

    async def fill(self, name: str) -> dict[str, Any]:
        """Write one record of every kind, and return the token."""
        check = {"CheckID": name, "Name": name, "ServiceID": name, "Status": "passing"}
        node = {"Node": name, "Address": "10.0.0.7", "Service": {"Service": name}, "Check": check}
        await self.send("PUT", "/v1/catalog/register", node)
        await self.send("POST", "/v1/query", {"Name": name, "Service": {"Service": name}})
        session = await self.send("PUT", "/v1/session/create", {"Node": name, "Checks": [name]})
        await self.send("PUT", f"/v1/kv/{name}?acquire={session['ID']}", name)
        return await self.token(f'key "{name}" {{ policy = "read" }}')

    async def data(self) -> dict[str, Any]:
        """Return all records that a restore replaces by default, with their indexes."""
        paths = ("kv/?recurse", "session/list", "catalog/nodes", "catalog/services", "query")
        found = {path: (await self.request("GET", f"/v1/{path}")).body for path in paths}
        found["checks"] = await self.send("GET", "/v1/health/state/any")
        return found

    async def acls(self) -> list[Any]:
        return [await self.send("GET", f"/v1/acl/{kind}") for kind in ("tokens", "policies")]


NewSite = Callable[..., Awaitable[Site]]


def skipped(report: Any) -> dict[str, list[str]]:
    """Return the names in a report by kind."""
    found: dict[str, list[str]] = {}
    for group in report["Skipped"]:
        found.setdefault(group["Kind"], []).extend(group["Names"])
    return found
