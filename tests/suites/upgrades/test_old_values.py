"""The values that a release before feature level 8 left in the history count from the upgrade."""

import time
from datetime import datetime
from pathlib import Path

import pytest

from tests.support.processes import running
from tests.support.released_volumes import Record, nodes_on, unpack

pytestmark = pytest.mark.integration

KEEP_S = 5


@pytest.mark.parametrize("name", ["0.1.0-stopped", "0.9.0-power-cut"])
async def test_values_count_from_the_upgrade_and_purge_follows_an_old_move(
    name: str, tmp_path: Path
) -> None:
    """The changes of 0.1.0 have no time, and those of 0.9.0 are much older than the limit."""
    record = Record.load(name)
    record.flags.append(f"--history-keep-s={KEEP_S}")
    unpack(name, tmp_path)
    (node,) = nodes_on(tmp_path, record, {})

    async def has_expired() -> bool:
        revisions = await node.request_json("GET", "/v1/kv/gone/b/c?history")
        return [each["Entry"]["Value"] for each in revisions if each["Entry"]] == [None]

    async with running([node]) as cluster:
        await cluster.ready()
        await cluster.write(node, "moved/02", "rotated")
        report = await node.request_json("DELETE", "/history/moved/02")
        assert report == {"Purged": 2, "Moved": ["copied/02"], "StillCurrent": ["many/02"]}
        await cluster.until(has_expired, "the deleted value has expired")
        started = datetime.fromisoformat(node.events()[0]["timestamp"])
        assert time.time() - started.timestamp() >= KEEP_S
