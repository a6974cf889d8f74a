"""``?keep-management`` stops the change that would leave no management token, and no other."""

import json

import pytest

MANAGEMENT = [{"Name": "global-management"}]
GUARD = "?keep-management"


class Admin:
    def __init__(self, node, token):
        self.node, self.token = node, token
        self.path = f"token/{token['AccessorID']}"

    async def send(self, method, path, body=None):
        headers = {"X-Consul-Token": self.token["SecretID"]}
        return await self.node.request(
            method, f"/v1/acl/{path}", json.dumps(body or {}), headers=headers
        )

    async def create(self, kind, **fields):
        return (await self.send("PUT", kind, fields)).json

    async def replaced_by(self, **fields):
        """Return an administrator with a new token, and delete this one."""
        successor = Admin(self.node, await self.create("token", **fields))
        assert (await successor.send("DELETE", self.path)).status == 200
        return successor


@pytest.fixture
async def admin(start):
    node = await start(acl_enabled=True, acl_default_policy="deny")
    return Admin(node, (await node.request("PUT", "/v1/acl/bootstrap")).json)


async def indirect(admin):
    """Return an administrator by a role and a policy, and each request that would demote it."""
    policy = await admin.create("policy", Name="admins", Rules='acl = "write"')
    role = await admin.create("role", Name="admins", Policies=[{"ID": policy["ID"]}])
    admin = await admin.replaced_by(Roles=[{"ID": role["ID"]}])
    return admin, [
        ("PUT", admin.path, {"Description": "nothing"}),
        ("DELETE", admin.path, None),
        ("PUT", f"role/{role['ID']}", {"Name": "admins"}),
        ("DELETE", f"role/{role['ID']}", None),
        ("PUT", f"policy/{policy['ID']}", {"Name": "admins", "Rules": 'acl = "read"'}),
        ("DELETE", f"policy/{policy['ID']}", None),
    ]


@pytest.mark.parametrize("way", range(6))
async def test_last_management_token_is_kept_unless_the_caller_insists(admin, way):
    admin, ways = await indirect(admin)
    await admin.create("token", Policies=MANAGEMENT, ExpirationTTL="1h")
    method, path, body = ways[way]
    response = await admin.send(method, path + GUARD, body)
    assert (response.status, response.headers["x-kvnode-error-reason"]) == (
        409,
        "last_management_token",
    )
    assert (await admin.send(method, path, body)).status == 200
    assert (await admin.send("PUT", "policy", {"Name": "later"})).status == 403


@pytest.mark.parametrize("way", range(6))
async def test_change_passes_if_another_management_token_remains(admin, way):
    admin, ways = await indirect(admin)
    await admin.create("token", Policies=MANAGEMENT)
    method, path, body = ways[way]
    assert (await admin.send(method, path + GUARD, body)).status == 200


async def test_configured_management_token_counts(start):
    secret = "11111111-1111-4111-8111-111111111111"
    node = await start(acl_enabled=True, acl_default_policy="deny", acl_initial_management=secret)
    configured = Admin(node, {"AccessorID": "", "SecretID": secret})
    stored = Admin(node, await configured.create("token", Policies=MANAGEMENT))
    assert (await stored.send("DELETE", stored.path + GUARD)).status == 200


async def test_expiring_token_is_stopped_only_where_it_removes_a_manager(admin):
    visitor = Admin(
        admin.node, await admin.create("token", Policies=MANAGEMENT, ExpirationTTL="1h")
    )
    assert (await visitor.send("DELETE", admin.path + GUARD)).status == 409
    assert (await visitor.send("DELETE", admin.path)).status == 200
    other = await visitor.create("token", Description="other")
    assert (await visitor.send("DELETE", f"token/{other['AccessorID']}{GUARD}")).status == 200
    assert (await visitor.send("DELETE", visitor.path + GUARD)).status == 409


async def test_bootstrap_shows_its_reset_index_to_a_deleted_token(admin):
    assert (await admin.send("DELETE", admin.path)).status == 200
    response = await admin.send("PUT", "bootstrap")
    assert response.status == 403
    assert b"reset index: " in response.body
