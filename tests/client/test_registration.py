"""``KvnodeClient.service``. tests/test_pytest_plugin.py covers its failover between real nodes."""

import asyncio
from contextlib import aclosing

import pytest

from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest


async def test_service_is_registered_for_the_duration_of_the_block(kv: KvnodeClient) -> None:
    # An earlier run has crashed, and left a critical check.
    await kv.register_service("web", service_id="w 1", checks=[{"TTL": "1m"}])
    async with kv.service("web", service_id="w 1", port=80, ttl="1 min"):
        assert [each.port for each in await kv.instances("web")] == [80]
    assert await kv.instances("web", passing=False) == ()


async def test_heartbeats_report_the_status_and_restore_the_registration(kv: KvnodeClient) -> None:
    async with (
        kv.service("web", ttl=0.1) as service,
        aclosing(kv.watch_instances("web", passing=False)) as watch,
    ):
        await kv.deregister_service(service.service_id)
        service.status = "warning"
        async for instances in watch:
            if [each.status for each in instances] == ["warning"]:
                break


@pytest.mark.parametrize("first", [0, 1])
async def test_last_worker_deregisters_a_shared_instance(kv: KvnodeClient, first: int) -> None:
    workers = [await kv.service("web", port=80, ttl=1).start() for _ in range(2)]
    await workers.pop(first).close()
    for _ in range(10):
        assert len(await kv.instances("web")) == 1
        await asyncio.sleep(0.2)
    await kv.close()
    assert await kv.instances("web", passing=False) == ()


@pytest.mark.parametrize("ttl", ["soon", 0, "-1s", float("inf")])
async def test_invalid_ttl_is_rejected(kv: KvnodeClient, ttl: str | float) -> None:
    with pytest.raises(BadRequest, match=r"ttl: .* is not a positive duration"):
        await kv.service("web", ttl=ttl).__aenter__()
