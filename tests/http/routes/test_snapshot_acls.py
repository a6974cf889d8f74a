"""Which tokens and policies of an archive are restored, and which are not."""

from __future__ import annotations

from typing import Any

import pytest

from kvnode.acl.models import MANAGEMENT_ID
from kvnode.backup.archive.state import ACL_AUTH_METHOD, ACL_POLICY, ACL_TOKEN
from tests.acl.conftest import MANAGEMENT, AclClient
from tests.backup.archive.archives import archive, state
from tests.http.conftest import Start

PATH = "/v1/snapshot"
KEY = "/v1/kv/shop/x"
RULES = 'key_prefix "shop/" { policy = "write" }'


@pytest.fixture
async def ruled(start: Start) -> AclClient:
    return await cluster(start)


async def cluster(start: Start, **settings: str) -> AclClient:
    chosen = {"acl_initial_management": MANAGEMENT, **settings}
    return AclClient(await start(acl_enabled=True, acl_default_policy="deny", **chosen))


async def test_empty_cluster_gets_the_acls_of_the_archive(ruled: AclClient, start: Start) -> None:
    """The tokens keep their secrets, although only hashes were stored."""
    token = await ruled.token(RULES)
    secret = token["SecretID"]
    await ruled.make("role", Name="team", Policies=token["Policies"])
    template = {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "api"}}
    limited = await ruled.make(
        "token", Roles=[{"Name": "team"}], TemplatedPolicies=[template], ExpirationTTL="1h"
    )
    assert (await ruled.ask("PUT", KEY, b"1", secret)).status == 200
    saved = (await ruled.ask("GET", PATH)).body

    other = await cluster(start)
    assert (await other.ask("GET", KEY, secret=secret)).status == 403
    assert (await other.ask("PUT", PATH, saved)).status == 200
    for shown in (secret, limited["SecretID"]):
        assert (await other.ask("GET", KEY, secret=shown)).status == 200
        assert (await other.ask("GET", "/v1/kv/other", secret=shown)).status == 403
    for kind in ("token", "policy", "role"):
        path = f"/v1/acl/{kind.replace('policy', 'policie')}s"
        mine, theirs = [(await each.ask("GET", path)).json for each in (ruled, other)]
        for row in (*mine, *theirs):
            del row["CreateIndex"], row["ModifyIndex"]
        assert mine == theirs
    assert (await other.ask("GET", PATH)).status == 200


async def test_bootstrap_token_does_not_prevent_restoring_acls(
    ruled: AclClient, start: Start
) -> None:
    """An operator who rebuilds a cluster needs that token to request the restore."""
    secret = (await ruled.token(RULES))["SecretID"]
    saved = (await ruled.ask("GET", PATH)).body
    other = await cluster(start, acl_initial_management="")
    first = (await other.ask("PUT", "/v1/acl/bootstrap", secret="")).json["SecretID"]
    assert (await other.ask("PUT", PATH, saved, first)).status == 200
    assert (await other.ask("GET", KEY, secret=secret)).status == 404
    assert (await other.ask("GET", "/v1/acl/tokens", secret=first)).status == 200
    assert (await other.ask("PUT", "/v1/acl/bootstrap", secret="")).status == 403


async def test_existing_management_tokens_are_unchanged(ruled: AclClient) -> None:
    """The archive has an older token with the same accessor ID and another secret."""
    accessor = "55555555-5555-4555-8555-555555555555"
    former, secret = [f"{digit * 8}-6666-4666-8666-666666666666" for digit in "67"]
    await ruled.make("token", AccessorID=accessor, SecretID=former)
    saved = (await ruled.ask("GET", PATH)).body
    await ruled.ask("DELETE", f"/v1/acl/token/{accessor}")
    management = [{"Name": "global-management"}]
    await ruled.make("token", AccessorID=accessor, SecretID=secret, Policies=management)
    assert (await ruled.ask("PUT", PATH, saved)).status == 200
    assert (await ruled.ask("GET", "/v1/acl/tokens", secret=secret)).status == 200
    assert (await ruled.ask("GET", "/v1/acl/tokens", secret=former)).body == b"ACL not found"


async def test_old_archive_does_not_revive_a_deleted_token(ruled: AclClient) -> None:
    kept, gone = await ruled.token(RULES), await ruled.token(RULES)
    saved = (await ruled.ask("GET", PATH)).body
    await ruled.ask("DELETE", f"/v1/acl/token/{gone['AccessorID']}")
    assert (await ruled.ask("PUT", PATH, saved)).status == 200
    assert (await ruled.ask("GET", KEY, secret=kept["SecretID"])).status == 404
    assert (await ruled.ask("GET", KEY, secret=gone["SecretID"])).status == 403


async def test_unusable_acl_records_are_skipped_or_rejected(ruled: AclClient) -> None:
    """An unreadable expiration time must not make a token permanent."""
    token = {b"AccessorID": b"a" * 36, b"SecretID": b"s", b"Policies": [{b"ID": MANAGEMENT_ID}]}
    bad = ACL_TOKEN, token | {b"ExpirationTime": b"soon"}
    response = await ruled.ask("PUT", PATH, archive(state([bad])))
    assert (response.status, "ExpirationTime" in response.text) == (500, True)
    records = [
        (ACL_TOKEN, {b"SecretID": b"old", b"Rules": b"{}"}),
        (ACL_POLICY, {b"ID": b"p", b"Name": b"p", b"Rules": b"what {}"}),
        (ACL_AUTH_METHOD, {b"Name": b"m", b"Type": b"oidc"}),
        (ACL_TOKEN, token),
    ]
    assert (await ruled.ask("PUT", PATH, archive(state(records)))).status == 200
    assert len((await ruled.ask("GET", "/v1/acl/tokens", secret="s")).json) == 3
    assert (await ruled.ask("GET", "/v1/acl/auth-methods")).json == []


@pytest.mark.parametrize("config", [b"x", {b"a": {1: 2, b"b": [b"c"]}}, "deep"], ids=repr)
async def test_any_auth_method_config_is_restored_or_rejected_cleanly(
    ruled: AclClient, config: Any
) -> None:
    if config == "deep":
        config = {}
        for _ in range(400):
            config = {b"a": config}
    method = {b"Name": b"m", b"Type": b"jwt", b"Config": config}
    response = await ruled.ask("PUT", PATH, archive(state([(ACL_AUTH_METHOD, method)])))
    assert response.status == 200 or "auth method" in response.text
