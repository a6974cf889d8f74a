"""The permissions that are required to read, write and execute prepared queries."""

from __future__ import annotations

import json

from tests.acl.conftest import AclClient

SERVICE = {"Service": "web"}


async def make(ruled: AclClient, secret: str, **members: object) -> int:
    body = json.dumps({"Service": SERVICE, **members}).encode()
    return (await ruled.ask("POST", "/v1/query", body, secret)).status


async def test_query_rules_control_reads_and_writes(ruled: AclClient) -> None:
    owner = (await ruled.token('query_prefix "a" { policy = "write" }'))["SecretID"]
    reader = (await ruled.token('query "ab" { policy = "read" }'))["SecretID"]
    assert [await make(ruled, owner, Name=name) for name in ("ab", "ac", "b")] == [200, 200, 403]
    assert await make(ruled, reader, Name="ab") == 403
    listed = {}
    for secret in (owner, reader, ""):
        found = (await ruled.ask("GET", "/v1/query", secret=secret)).json
        listed[secret] = {query["Name"]: query["ID"] for query in found}
    assert [sorted(names) for names in listed.values()] == [["ab", "ac"], ["ab"], []]
    path = f"/v1/query/{listed[owner]['ac']}"
    assert (await ruled.ask("GET", path, secret=reader)).status == 403
    body = json.dumps({"Name": "b", "Service": SERVICE}).encode()
    for secret in (owner, reader):
        assert (await ruled.ask("PUT", path, body, secret)).status == 403
    assert (await ruled.ask("DELETE", path, secret=reader)).status == 403
    assert (await ruled.ask("GET", "/v1/query/ac/explain", secret=reader)).status == 403
    assert (await ruled.ask("DELETE", path, secret=owner)).status == 200


async def test_query_results_are_filtered_by_the_callers_token(ruled: AclClient) -> None:
    registered = json.dumps({"Node": "n", "Address": "a", "Service": SERVICE}).encode()
    assert (await ruled.ask("PUT", "/v1/catalog/register", registered)).status == 200
    assert (
        await make(
            ruled, (await ruled.token('query "q" { policy = "write" }'))["SecretID"], Name="q"
        )
        == 200
    )
    sees = 'service "web" { policy = "read" } node "n" { policy = "read" }'
    for secret, count in (((await ruled.token(sees))["SecretID"], 1), ("", 0)):
        response = await ruled.ask("GET", "/v1/query/q/execute", secret=secret)
        assert len(response.json["Nodes"]) == count
