"""The values that the previous release left in the history expire, and a purge follows its moves."""

import time
from pathlib import Path

import pytest

from tests.support import released
from tests.support.processes import cluster_nodes, running

pytestmark = pytest.mark.integration

KEEP_S = 3


async def test_values_count_from_finalization_and_purge_follows_an_old_move(tmp_path: Path) -> None:
    flags = ["--history-keep-s", str(KEEP_S), "--finalize-after-s", "0"]
    (node,) = cluster_nodes(tmp_path, 1, flags=flags, environment=released.environment())
    async with running([node]) as cluster:

        async def values(key: str) -> list[str | None]:
            revisions = await node.request_json("GET", f"/v1/kv/{key}?history")
            return [each["Entry"]["Value"] for each in revisions if each["Entry"]]

        await cluster.ready()
        for key in ("deleted", "old/pw"):
            await cluster.write(node, key, key)
        await node.request_json("DELETE", "/v1/kv/deleted")
        await node.request_json("PUT", "/v1/kv/new/?recurse&move=old/")
        await cluster.write(node, "new/pw", "rotated")
        due = time.monotonic() + KEEP_S + 2
        node.stop()
        node.environment = {}
        node.start()
        await cluster.ready()
        report = await node.request_json("DELETE", "/history/new/pw")
        assert report == {"Purged": 1, "StillInHistory": ["old/pw"]}
        await cluster.until(lambda: time.monotonic() > due, "the values are older than the limit")
        assert await values("deleted") == ["ZGVsZXRlZA=="]

        finalized = time.monotonic()
        await node.request_json("POST", "/upgrade/finalize")
        report = await node.request_json("DELETE", "/history/new/pw")
        assert report == {"Purged": 1, "Moved": ["old/pw"]}
        assert await values("old/pw") == [None]

        async def has_expired() -> bool:
            return await values("deleted") == [None]

        await cluster.until(has_expired, "the deleted value has expired")
        assert time.monotonic() - finalized >= KEEP_S
