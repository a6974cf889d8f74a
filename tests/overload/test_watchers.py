"""2,000 clients watch one prefix that changes 50 times per second."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from pathlib import Path

import pytest

from tests.overload.monitor import watched
from tests.support.processes import running_cluster

pytestmark = [pytest.mark.integration, pytest.mark.timeout(240)]

WATCHERS = 2_000
KEYS = 100
WRITES = 500
WRITES_PER_S = 50


async def test_thousands_of_watchers_see_the_last_change_without_disrupting_the_cluster(
    tmp_path: Path,
) -> None:
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        leader = await cluster.leader()
        for number in range(KEYS):
            await cluster.write(leader, f"w/{number:03}", "v" * 100)
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "tests.overload.watchers",
            "--target", f"{leader.host}:{leader.http_port}", "--path", "/v1/kv/w/?recurse",
            "--count", str(WATCHERS), "--seconds", "120",
            stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE,
        )  # fmt: skip
        assert process.stdout is not None
        assert await process.stdout.readline() == b"watching\n"
        try:
            async with watched(cluster) as watch:
                began = time.monotonic()
                for number in range(WRITES):
                    await watch.put(leader, f"w/{number % KEYS:03}", str(number))
                    await asyncio.sleep(max(0.0, began + number / WRITES_PER_S - time.monotonic()))
                async with cluster.session.get(f"{leader.url}/v1/kv/w/?recurse") as response:
                    newest = int(response.headers["X-Consul-Index"])
                out, _ = await process.communicate(b"%d\n" % newest)
        finally:
            if process.returncode is None:
                process.kill()
        report = json.loads(out)
        print(report)
        assert set(report["counts"]) == {"200", "fell"}, "expected only 200 responses"
        assert report["counts"]["fell"] == 0
        assert report["indexes"] == [newest], "a watcher missed the last change"
        assert report["different"] == 1
