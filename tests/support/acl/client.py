"""A client and fixtures for an in-process node with ACLs."""

from __future__ import annotations

import json
from functools import partial

import pytest

from kvnode.feature_levels import LEVEL
from kvnode.replica.futures import wait_for
from kvnode.store.commands.cluster import RaiseLevel
from tests.support.server import Node, Start

MANAGEMENT = "11111111-1111-4111-8111-111111111111"


class AclClient:
    """An HTTP client for a node with ACLs. It uses the management token by default."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.count = 0

    async def request(self, method, path, body=b"", secret=MANAGEMENT):
        headers = {"X-Consul-Token": secret} if secret else {}
        return await self.node.wire(method, path, body, headers=headers)

    async def make(self, what, **members):
        response = await self.request("PUT", f"/v1/acl/{what}", json.dumps(members).encode())
        assert response.status == 200, response.body
        return json.loads(response.body)

    async def token(self, rules: str) -> dict:
        """Create a token with these rules."""
        self.count += 1
        policy = await self.make("policy", Name=f"p{self.count}", Rules=rules)
        return await self.make("token", Policies=[{"ID": policy["ID"]}])


@pytest.fixture(
    params=[True, pytest.param(False, marks=pytest.mark.integration)], ids=["fast", "aiohttp"]
)
async def acl_client(start, request):
    node = await start(
        acl_enabled=True,
        acl_default_policy="deny",
        acl_initial_management=MANAGEMENT,
        fast_path=request.param,
    )
    return AclClient(node)


async def start_with_acls(start: Start, **settings: object) -> AclClient:
    return AclClient(
        await start(
            acl_enabled=True,
            acl_default_policy="deny",
            acl_initial_management=MANAGEMENT,
            **settings,
        )
    )


async def finalize_upgrade(acl_client: AclClient) -> None:
    await wait_for(partial(acl_client.node.replica.write, RaiseLevel(LEVEL)))


async def secret_for(acl_client: AclClient, rules: str) -> str:
    return str((await acl_client.token(rules))["SecretID"])
