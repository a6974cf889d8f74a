"""The permissions that are required to read, write and execute prepared queries."""

import json

from tests.support.acl.client import AclClient

SERVICE = {"Service": "web"}


async def make(acl_client: AclClient, secret: str, **members: object) -> int:
    body = json.dumps({"Service": SERVICE, **members}).encode()
    return (await acl_client.request("POST", "/v1/query", body, secret)).status


async def test_query_rules_control_reads_and_writes(acl_client: AclClient) -> None:
    owner = (await acl_client.token('query_prefix "a" { policy = "write" }'))["SecretID"]
    reader = (await acl_client.token('query "ab" { policy = "read" }'))["SecretID"]
    assert [await make(acl_client, owner, Name=name) for name in ("ab", "ac", "b")] == [
        200,
        200,
        403,
    ]
    assert await make(acl_client, reader, Name="ab") == 403
    listed = {}
    for secret in (owner, reader, ""):
        found = (await acl_client.request("GET", "/v1/query", secret=secret)).json
        listed[secret] = {query["Name"]: query["ID"] for query in found}
    assert [sorted(names) for names in listed.values()] == [["ab", "ac"], ["ab"], []]
    path = f"/v1/query/{listed[owner]['ac']}"
    assert (await acl_client.request("GET", path, secret=reader)).status == 403
    body = json.dumps({"Name": "b", "Service": SERVICE}).encode()
    for secret in (owner, reader):
        assert (await acl_client.request("PUT", path, body, secret)).status == 403
    assert (await acl_client.request("DELETE", path, secret=reader)).status == 403
    assert (await acl_client.request("GET", "/v1/query/ac/explain", secret=reader)).status == 403
    assert (await acl_client.request("DELETE", path, secret=owner)).status == 200


async def test_query_results_are_filtered_by_the_callers_token(acl_client: AclClient) -> None:
    registered = json.dumps({"Node": "n", "Address": "a", "Service": SERVICE}).encode()
    assert (await acl_client.request("PUT", "/v1/catalog/register", registered)).status == 200
    assert (
        await make(
            acl_client,
            (await acl_client.token('query "q" { policy = "write" }'))["SecretID"],
            Name="q",
        )
        == 200
    )
    sees = 'service "web" { policy = "read" } node "n" { policy = "read" }'
    for secret, count in (((await acl_client.token(sees))["SecretID"], 1), ("", 0)):
        response = await acl_client.request("GET", "/v1/query/q/execute", secret=secret)
        assert len(response.json["Nodes"]) == count
