"""A node with ACLs for the browser tests, and ways to get a token and to sign in."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from tests.server.api.ui.sites import Site
from tests.support.processes import Cluster, running_cluster

MANAGEMENT = "11111111-1111-4111-8111-111111111111"


@pytest_asyncio.fixture(loop_scope="session", scope="module")
async def nodes(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    flags = ["--acl-enabled", "--acl-default-policy=deny", f"--acl-initial-management={MANAGEMENT}"]
    flags.append("--dns-port=-1")  # the overview would warn if the default port is in use
    async with running_cluster(tmp_path_factory.mktemp("acls"), 1, flags=flags) as cluster:
        cluster.session.headers["X-Consul-Token"] = MANAGEMENT
        await cluster.ready()
        yield cluster


async def call(site: Site, method: str, path: str, body: Any = None) -> Any:
    async with site.nodes.session.request(method, f"{site.url}/v1/{path}", json=body) as response:
        assert response.status == 200, await response.text()
        return await response.json()


async def token_for(site: Site, rules: str) -> Any:
    policy = await call(site, "PUT", "acl/policy", {"Name": site.prefix[:-1], "Rules": rules})
    return await call(site, "PUT", "acl/token", {"Policies": [{"ID": policy["ID"]}]})


async def sign_in(site: Site, secret: str, place: str) -> None:
    await site.tab.open(f"{site.url}/ui/{place}")
    await site.tab.type("#token", secret)
    await site.tab.enter()
    await site.tab.until("document.getElementById('sign-in').hidden")
