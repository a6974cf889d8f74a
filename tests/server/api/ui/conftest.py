"""Fixtures for the web UI tests, which share one node and one browser. Each test gets its own tab and
key prefix.
"""

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from tests.server.api.ui.browser import PROGRAM, Browser, chromium
from tests.server.api.ui.sites import Site
from tests.support.processes import Cluster, running_cluster


@pytest_asyncio.fixture(loop_scope="session", scope="session")
async def nodes(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    flags = ["--key-ttl-min-s=0.1", "--dns-port=-1", "--http-allowed-hosts=page.test"]
    async with running_cluster(tmp_path_factory.mktemp("nodes"), 1, flags=flags) as cluster:
        await cluster.ready()
        yield cluster


@pytest_asyncio.fixture(loop_scope="session", scope="session")
async def browser(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Browser]:
    if PROGRAM is None:
        pytest.skip("chromium was not found; `make system-packages` installs it")
    async with chromium(tmp_path_factory.mktemp("chromium")) as made:
        yield made


@pytest_asyncio.fixture(loop_scope="session")
async def site(
    browser: Browser, nodes: Cluster, request: pytest.FixtureRequest
) -> AsyncIterator[Site]:
    async with browser.tab() as tab:
        await tab.set_viewport(1280)
        yield Site(tab, nodes, f"{request.node.originalname}/")
        assert tab.problems == []
        assert tab.hosts <= {"127.0.0.1", "page.test", ""}
