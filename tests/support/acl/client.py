"""A client and fixtures for an in-process node with ACLs."""

import json

import pytest

from tests.support.http.endpoint import MANAGEMENT
from tests.support.server import HttpNode, Start


class AclClient:
    """An HTTP client for a node with ACLs. It uses the management token by default."""

    def __init__(self, node: HttpNode) -> None:
        self.node = node
        self.count = 0

    async def request(self, method, path, body=b"", secret=MANAGEMENT):
        return await self.node.request(method, path, body, token=secret or "")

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
    return await start_with_acls(start, fast_path=request.param)


async def start_with_acls(start: Start, **settings: object) -> AclClient:
    node = await start(acls=True, **settings)
    node.token = ""  # requests that bypass the client are anonymous
    return AclClient(node)


async def secret_for(acl_client: AclClient, rules: str) -> str:
    return str((await acl_client.token(rules))["SecretID"])
