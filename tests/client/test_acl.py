"""ACL administration."""

from uuid import uuid4

import pytest

from kvnode.client import KvnodeClient
from kvnode.errors import PermissionDenied
from tests.support.acl.client import AclClient, acl_client
from tests.support.acl.logins import CONFIG, signed
from tests.support.http.endpoint import MANAGEMENT
from tests.support.server import start

__all__ = ["acl_client", "start"]
pytestmark = pytest.mark.parametrize("acl_client", [True], ids=["fast"], indirect=True)


def client(acl_client: AclClient, token: str = MANAGEMENT) -> KvnodeClient:
    return KvnodeClient(f"127.0.0.1:{acl_client.node.server.port}", token=token)


async def test_every_kind_is_created_updated_and_deleted(acl_client: AclClient) -> None:
    objects = {
        "policy": ("ID", {"Name": "p"}),
        "role": ("ID", {"Name": "r"}),
        "token": ("AccessorID", {}),
        "auth-method": ("Name", {"Name": "m", "Type": "jwt", "Config": CONFIG}),
        "binding-rule": ("ID", {"AuthMethod": "m", "BindType": "role", "BindName": "r"}),
    }
    ids = {}
    async with client(acl_client) as kv:
        for kind, (id_field, fields) in objects.items():
            ids[kind] = (await kv.acl_create(kind, fields))[id_field]
            await kv.acl_update(kind, ids[kind], fields | {"Description": "new"})
            assert (await kv.acl_get(kind, ids[kind]))["Description"] == "new"
            assert ids[kind] in [each[id_field] for each in await kv.acl_list(kind)]
            if "Name" in fields:
                assert (await kv.acl_get(kind, name=fields["Name"]))[id_field] == ids[kind]
                assert await kv.acl_get(kind, name="other") is None
        assert (await kv.acl_clone_token(ids["token"]))["AccessorID"] != ids["token"]

        token = await kv.login("m", signed() + "\n")
        async with client(acl_client, token["SecretID"]) as user:
            assert (await user.acl_self())["Roles"][0]["Name"] == "r"
            await user.logout()
        assert await kv.acl_list("token", authmethod="m") == ()

        for kind in reversed(ids):
            await kv.acl_delete(kind, ids[kind])
            assert await kv.acl_get(kind, ids[kind]) is None


async def test_unknown_caller_is_denied_instead_of_finding_nothing(acl_client: AclClient) -> None:
    async with client(acl_client, str(uuid4())) as kv:
        with pytest.raises(PermissionDenied):
            await kv.acl_get("token", str(uuid4()))
