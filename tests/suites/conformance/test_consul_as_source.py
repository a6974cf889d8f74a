"""A real Consul as the source and as the target of a plan."""

import io
from typing import Any

import pytest

from kvnode.cli.archives.archive_keys import read_source
from kvnode.client import KvnodeClient, Source, compare
from tests.support.http.wire import Wire

pytestmark = pytest.mark.integration

MANAGEMENT = "5ec2e700-0000-4000-8000-00000000c11a"
ACLS = {"enabled": True, "default_policy": "deny", "tokens": {"master": MANAGEMENT}}


@pytest.mark.parametrize(
    "consul_settings", [{}, {"primary_datacenter": "dc1", "acl": ACLS}], ids=["open", "ACLs"]
)
async def test_consul_is_complete_only_if_it_can_hide_nothing(
    consul: Wire, consul_settings: dict[str, Any]
) -> None:
    address, wanted = (
        f"{consul.host}:{consul.port}",
        Source.of((f"{n}", "x", n) for n in range(200)),
    )
    async with KvnodeClient(address, token=MANAGEMENT) as kv:
        await kv.put("shop/old", "1")
        plan = await kv.plan(wanted, "shop/", prune=True)
        await kv.put("shop/7", "concurrent")
        applied = await kv.apply(plan, on_conflict="overwrite")
        assert (applied.created, applied.changed, applied.deleted) == (199, 1, 1)
        archive = io.BytesIO()
        await kv.save_snapshot(archive.write)
        archive.seek(0)
        for source in (await kv.source("shop/"), read_source(archive, "shop/")):
            found = compare(source, wanted)
            assert (found.unchanged, found.changes, found.gaps) == (200, (), {})
    async with KvnodeClient(address, token="") as anonymous:
        assert bool((await anonymous.source("shop/")).gaps) == bool(consul_settings)
