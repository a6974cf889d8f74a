"""Fixtures that serve the real HTTP routes in this process."""

from collections.abc import AsyncIterator

import pytest

from kvnode.client import KvnodeClient
from tests.support.server import address, serve, shared_server

__all__ = ["address", "shared_server"]


@pytest.fixture
async def kv(virtual_time: None) -> AsyncIterator[KvnodeClient]:
    server = await serve()
    async with KvnodeClient(server.address, timeout_s=5) as client:
        yield client
    await server.close()
