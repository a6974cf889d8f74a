"""One command undoes each of three accidents on a busy cluster, after they have left the history's window."""

import asyncio
import re
import shlex
import sys
import time
from dataclasses import replace
from pathlib import Path

import pytest

from kvnode.client import KvnodeClient, Source
from tests.support.launcher import end_with_parent
from tests.support.processes import LONG_TIMEOUTS, running_cluster
from tests.support.tiers import sized
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration


async def start(url: str, line: str) -> asyncio.subprocess.Process:
    return await asyncio.create_subprocess_exec(
        sys.executable, "-m", "kvnode", *shlex.split(line), "--http-addr", url,
        stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.PIPE, preexec_fn=end_with_parent,
    )  # fmt: skip


async def run(url: str, line: str) -> str:
    """Run a command that must succeed, and return its messages. ``pytest -s`` shows them."""
    started, process = time.monotonic(), await start(url, line)
    messages = (await process.communicate())[1].decode()
    sys.stdout.write(f"$ kvnode {line}  # {time.monotonic() - started:.1f} s\n{messages}")
    assert process.returncode == 0, messages
    return messages


async def fill(kv: KvnodeClient, prefix: str, count: int) -> None:
    """Store keys with distinct values and flags. Every tenth has a TTL."""
    pairs = Source.of((f"{n:05}", f"{prefix}{n}", n) for n in range(count)).pairs
    timed = {
        name: replace(pair, ttl="" if pair.flags % 10 else "24h") for name, pair in pairs.items()
    }
    await kv.apply(await kv.plan(Source(prefix="", pairs=timed), prefix))


async def state(kv: KvnodeClient, prefix: str) -> dict[str, tuple[bytes, int, str]]:
    return {name: (p.value, p.flags, p.ttl) for name, p in (await kv.source(prefix)).pairs.items()}


@pytest.mark.gate
@sized("keys", 60, 50_000)
async def test_accidents_are_undone_without_an_election(tmp_path: Path, keys: int) -> None:
    is_full = keys > 5000
    flags = [] if is_full else [*LONG_TIMEOUTS, "--history-entries-max=600", "--copy-keys-max=130"]
    sizes = {"small/": 50, "app/": 6000 if is_full else 140, "large/": keys}
    async with running_cluster(tmp_path, flags=flags) as cluster:
        await cluster.ready()
        url = cluster.others(await cluster.leader())[0].url
        async with KvnodeClient(url, timeout_s=HANG_S) as kv:
            for prefix, count in sizes.items():
                await fill(kv, prefix, count)
            expected = {prefix: await state(kv, prefix) for prefix in sizes}
            term = await cluster.highest_term()
            bench = await start(url, "bench --mix production --rate 1500 -d 3000 --keys 20 --quiet")
            try:
                await cluster.until(lambda: kv.keys("kvnode-bench/"), "the benchmark writes")
                pruned = await run(url, "kv import --prefix app/ --prune 00001=wrong stray=1")
                (writes,) = re.findall(r"to undo: kvnode kv undo --http-addr \S+ (\d+,.*)", pruned)
                undos = [f"kv undo {writes}"]
                await kv.put("app/good", "kept")
                expected["app/"]["good"] = (b"kept", 0, "")
                for prefix in ("small/", "large/"):
                    await kv.delete_tree(prefix)
                    last = (await kv.log(prefix, limit=1)).writes[0].index
                    undos.insert(0, f"kv undo {last}")
                while (await kv.log(since=last - 1, limit=0)).is_complete:
                    assert bench.returncode is None, "the benchmark has ended"
                    await asyncio.sleep(0.5)
                await run(url, "kv log large/")
                for line in undos:
                    await run(url, line)
                assert bench.returncode is None, "the benchmark has ended"
            finally:
                if bench.returncode is None:
                    bench.kill()
                await bench.communicate()
            assert {prefix: await state(kv, prefix) for prefix in sizes} == expected
            assert await cluster.highest_term() == term
