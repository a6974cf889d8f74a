"""A node keeps its configured metadata in the catalog."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from kvnode.errors import NoLeader
from kvnode.server.agent.tasks import catalog_entry
from kvnode.server.agent.tasks.background import background
from kvnode.server.agent.tasks.catalog_entry import keep_node_meta
from kvnode.server.core.catalog.serializers import node_meta
from kvnode.server.core.store.commands.catalog import Deregister
from tests.support.replicas import ObservedReplica
from tests.support.waiting import until

NODE = "kvnode-0"
ALL = {"consul-network-segment": "", "why": "a:b", "zone": "a"}


@pytest.fixture
async def replica(virtual_time: None) -> AsyncIterator[ObservedReplica]:
    replica = ObservedReplica()
    entry = keep_node_meta(replica, NODE, ("zone:a", "why:a:b"))
    replica.write_error = NoLeader("nobody leads", took_effect="no")
    async with background(entry, "catalog entry"):
        yield replica


async def test_metadata_is_written_once_and_restored_when_lost(replica: ObservedReplica) -> None:
    def meta() -> dict[str, str]:
        node = replica.store.catalog().node(NODE)
        return dict(node.meta) if node is not None else {}

    await until(lambda: len(replica.commands) > 1)  # the first write was rejected and retried
    replica.write_error = None
    await until(lambda: meta() == ALL)
    written = len(replica.commands)
    await asyncio.sleep(3 * catalog_entry.POLL_S)
    assert len(replica.commands) == written
    replica.apply(Deregister(NODE))
    assert not meta()  # the leader registers the node again, without the metadata
    await until(lambda: meta() == ALL)


def test_reserved_metadata_key_is_kept() -> None:
    assert node_meta(()) == (("consul-network-segment", ""),)
