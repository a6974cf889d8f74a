"""The metric with the time of the last successful backup."""

import time

import pytest

from kvnode.errors import DiskNearlyFull, KvnodeError, LevelTooLow
from kvnode.server.core.store.commands.cluster import RecordBackup, read_backup_time
from tests.support.archives import archive
from tests.support.server import HttpNode
from tests.support.waiting import until

METRIC = "kvnode_backup_last_success_timestamp_seconds"


def exported(node: HttpNode) -> float:
    value = node.server.registry.get_sample_value(METRIC)
    assert value is not None
    return value


async def test_completed_download_is_replicated_as_a_backup(node: HttpNode) -> None:
    assert exported(node) == 0
    before = int(time.time())
    await node.request("GET", "/v1/snapshot")
    assert before <= exported(node) <= time.time()
    recorded_ms = await until(lambda: read_backup_time(node.replica.store.engine.get))
    assert recorded_ms / 1000 == exported(node)


async def test_unconfirmed_download_counts_only_after_the_confirmation(node: HttpNode) -> None:
    assert (await node.request("GET", "/v1/snapshot?unconfirmed")).status == 200
    assert exported(node) == 0
    assert (await node.request("PUT", "/v1/snapshot/confirm")).status == 200
    assert exported(node) > 0


async def test_later_backup_of_another_node_corrects_a_wrong_clock(node: HttpNode) -> None:
    await node.request("PUT", "/v1/snapshot/confirm")
    node.replica.write(RecordBackup(5000), lambda _result, _error: None)
    await node.request("PUT", "/v1/kv/after", b"1")
    assert exported(node) == 5


async def test_restore_keeps_the_time_of_the_last_backup(node: HttpNode) -> None:
    await node.request("PUT", "/v1/snapshot/confirm")
    before = exported(node)
    assert (await node.request("PUT", "/v1/snapshot", archive())).status == 200
    assert exported(node) == before


@pytest.mark.parametrize("error", [DiskNearlyFull("full"), LevelTooLow("old"), None], ids=repr)
async def test_time_that_cannot_be_replicated_is_reported_locally(
    node: HttpNode, error: KvnodeError | None
) -> None:
    if error is None:
        node.replica.report(leader_id=None)
    node.replica.write_error = error
    assert (await node.request("PUT", "/v1/snapshot/confirm")).status == 200
    assert read_backup_time(node.replica.store.engine.get) == 0
    assert exported(node) > 0
