"""Which tokens and policies of an archive are restored, and which are not."""

from typing import Any

import pytest

from kvnode.server.api.backup.archive.state import ACL_AUTH_METHOD, ACL_POLICY, ACL_TOKEN
from kvnode.server.core.acl.builtin import MANAGEMENT_ID
from tests.support.acl.client import AclClient
from tests.support.acl.teams import define, link, status_of
from tests.support.archives import archive, state
from tests.support.http.endpoint import MANAGEMENT
from tests.support.server import Start

PATH = "/v1/snapshot"
KEY = "/v1/kv/shop/x"
RULES = 'key_prefix "shop/" { policy = "write" }'


@pytest.fixture
async def acl_client(start: Start) -> AclClient:
    return await cluster(start)


async def cluster(start: Start, **settings: str) -> AclClient:
    chosen = {"acl_initial_management": MANAGEMENT, **settings}
    return AclClient(await start(acl_enabled=True, acl_default_policy="deny", **chosen))


async def test_empty_cluster_gets_the_acls_of_the_archive(
    acl_client: AclClient, start: Start
) -> None:
    """The tokens keep their secrets, although the archive has only hashes."""
    token = await acl_client.token(RULES)
    secret = token["SecretID"]
    await acl_client.make("role", Name="team", Policies=token["Policies"])
    template = {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "api"}}
    limited = await acl_client.make(
        "token", Roles=[{"Name": "team"}], TemplatedPolicies=[template], ExpirationTTL="1h"
    )
    assert (await acl_client.request("PUT", KEY, b"1", secret)).status == 200
    saved = (await acl_client.request("GET", PATH)).body

    other = await cluster(start)
    assert (await other.request("GET", KEY, secret=secret)).status == 403
    assert (await other.request("PUT", PATH, saved)).status == 200
    for shown in (secret, limited["SecretID"]):
        assert (await other.request("GET", KEY, secret=shown)).status == 200
        assert (await other.request("GET", "/v1/kv/other", secret=shown)).status == 403
    for kind in ("token", "policy", "role"):
        path = f"/v1/acl/{kind.replace('policy', 'policie')}s?hide-secrets"
        mine, theirs = [(await each.request("GET", path)).json for each in (acl_client, other)]
        for row in (*mine, *theirs):
            del row["CreateIndex"], row["ModifyIndex"]
        assert mine == theirs
    assert (await other.request("GET", PATH)).status == 200


async def test_templates_are_restored_with_their_links(acl_client: AclClient, start: Start) -> None:
    await define(acl_client)
    await acl_client.make("role", Name="blue", TemplatedPolicies=[link("blue")])
    token = await acl_client.make(
        "token", Roles=[{"Name": "blue"}], TemplatedPolicies=[link("red")]
    )
    saved = (await acl_client.request("GET", PATH)).body
    other = await cluster(start)
    assert (await other.request("PUT", PATH + "?report", saved)).json["Skipped"] == []
    for kind in ("templated-policies", "policies", "roles", "tokens"):
        path = f"/v1/acl/{kind}?hide-secrets"
        assert (await other.request("GET", path)).json == (
            await acl_client.request("GET", path)
        ).json
    for key, status in (("red/a", 200), ("blue/a", 200), ("red/locked/a", 403), ("green/a", 403)):
        assert await status_of(other, token["SecretID"], f"teams/{key}") == status


async def test_bootstrap_token_does_not_prevent_restoring_acls(
    acl_client: AclClient, start: Start
) -> None:
    """An operator who rebuilds a cluster needs that token to request the restore."""
    secret = (await acl_client.token(RULES))["SecretID"]
    saved = (await acl_client.request("GET", PATH)).body
    other = await cluster(start, acl_initial_management="")
    first = (await other.request("PUT", "/v1/acl/bootstrap", secret="")).json["SecretID"]
    assert (await other.request("PUT", PATH, saved, first)).status == 200
    assert (await other.request("GET", KEY, secret=secret)).status == 404
    assert (await other.request("GET", "/v1/acl/tokens", secret=first)).status == 200
    assert (await other.request("PUT", "/v1/acl/bootstrap", secret="")).status == 403


async def test_existing_management_tokens_are_unchanged(acl_client: AclClient) -> None:
    """The archive has an older token with the same accessor ID and another secret."""
    accessor = "55555555-5555-4555-8555-555555555555"
    former, secret = [f"{digit * 8}-6666-4666-8666-666666666666" for digit in "67"]
    await acl_client.make("token", AccessorID=accessor, SecretID=former)
    saved = (await acl_client.request("GET", PATH)).body
    await acl_client.request("DELETE", f"/v1/acl/token/{accessor}")
    management = [{"Name": "global-management"}]
    await acl_client.make("token", AccessorID=accessor, SecretID=secret, Policies=management)
    assert (await acl_client.request("PUT", PATH, saved)).status == 200
    assert (await acl_client.request("GET", "/v1/acl/tokens", secret=secret)).status == 200
    assert (
        await acl_client.request("GET", "/v1/acl/tokens", secret=former)
    ).body == b"ACL not found"


async def test_old_archive_does_not_revive_a_deleted_token(acl_client: AclClient) -> None:
    kept, gone = await acl_client.token(RULES), await acl_client.token(RULES)
    saved = (await acl_client.request("GET", PATH)).body
    await acl_client.request("DELETE", f"/v1/acl/token/{gone['AccessorID']}")
    assert (await acl_client.request("PUT", PATH, saved)).status == 200
    assert (await acl_client.request("GET", KEY, secret=kept["SecretID"])).status == 404
    assert (await acl_client.request("GET", KEY, secret=gone["SecretID"])).status == 403


async def test_unusable_acl_records_are_skipped_or_rejected(acl_client: AclClient) -> None:
    """An unreadable expiration time must not make a token permanent."""
    token = {b"AccessorID": b"a" * 36, b"SecretID": b"s", b"Policies": [{b"ID": MANAGEMENT_ID}]}
    bad = ACL_TOKEN, token | {b"ExpirationTime": b"soon"}
    response = await acl_client.request("PUT", PATH, archive(state([bad])))
    assert (response.status, "ExpirationTime" in response.text) == (500, True)
    records = [
        (ACL_TOKEN, {b"SecretID": b"old", b"Rules": b"{}"}),
        (ACL_POLICY, {b"ID": b"p", b"Name": b"p", b"Rules": b"what {}"}),
        (ACL_AUTH_METHOD, {b"Name": b"m", b"Type": b"aws-iam"}),
        (ACL_TOKEN, token),
    ]
    assert (await acl_client.request("PUT", PATH, archive(state(records)))).status == 200
    assert len((await acl_client.request("GET", "/v1/acl/tokens", secret="s")).json) == 3
    assert (await acl_client.request("GET", "/v1/acl/auth-methods")).json == []


@pytest.mark.parametrize("config", [b"x", {b"a": {1: 2, b"b": [b"c"]}}, "deep"], ids=repr)
async def test_any_auth_method_config_is_restored_or_rejected_cleanly(
    acl_client: AclClient, config: Any
) -> None:
    if config == "deep":
        config = {}
        for _ in range(400):
            config = {b"a": config}
    method = {b"Name": b"m", b"Type": b"jwt", b"Config": config}
    response = await acl_client.request("PUT", PATH, archive(state([(ACL_AUTH_METHOD, method)])))
    assert response.status == 200 or "auth method" in response.text
