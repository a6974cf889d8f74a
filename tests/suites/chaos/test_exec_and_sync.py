"""``kvnode exec --watch`` and ``kvnode sync`` while nodes are killed."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from kvnode.client import KvnodeClient
from tests.support.launcher import launch
from tests.support.processes import Cluster, running_cluster
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.integration

KILLS = 2
FINAL = "the end"
PROGRAM = "echo $FIRST = $SECOND; trap 'exit 0' TERM; while :; do sleep 0.1; done"


@pytest.mark.gate
async def test_configuration_updates_are_atomic_while_nodes_are_killed(tmp_path: Path) -> None:
    """Two keys are always written together, so no reader may see them with different values."""
    folder, out = tmp_path / "folder", tmp_path / "out"
    async with running_cluster(tmp_path / "nodes") as cluster:
        await cluster.ready()
        addresses = [node.url for node in cluster.nodes]
        async with KvnodeClient(addresses, timeout_s=HANG_S) as kv:
            await write(kv, "begin")
            with (
                command(addresses, tmp_path / "log", "sync", "app/", str(folder)),
                command(addresses, out, "exec", "--watch", "app/", "--", "sh", "-c", PROGRAM),
            ):
                await cluster.until(lambda: "begin = begin" in out.read_text(), "the program runs")
                stop = asyncio.Event()
                seen: set[str] = set()

                async def has_followed() -> bool:
                    return len(seen) > KILLS

                async with asyncio.TaskGroup() as group:
                    group.create_task(read_folder(folder, stop, seen))
                    group.create_task(keep_writing(kv, stop))
                    await kill_leaders(cluster)
                    await cluster.until(has_followed, "the folder has been updated several times")
                    stop.set()
                await write(kv, FINAL)
                await cluster.until(
                    lambda: has_arrived(folder, out), "both commands have the final state"
                )
    started = [line for line in out.read_text().splitlines() if " = " in line]
    assert len(started) > 1
    assert [line for line in started if len(set(line.split(" = "))) != 1] == []


async def write(kv: KvnodeClient, value: str) -> None:
    await kv.transaction().put("app/first", value).put("app/second", value).commit()


async def keep_writing(kv: KvnodeClient, stop: asyncio.Event) -> None:
    number = 0
    while not stop.is_set():
        number += 1
        await write(kv, str(number))
        with suppress(TimeoutError):
            await asyncio.wait_for(stop.wait(), 1.5)


async def kill_leaders(cluster: Cluster) -> None:
    for _ in range(KILLS):
        leader = await cluster.leader()
        leader.kill()
        await cluster.leader()
        leader.start()
        await cluster.ready()


async def read_folder(folder: Path, stop: asyncio.Event, seen: set[str]) -> None:
    """Poll the folder, check that its files are consistent, and add each value to ``seen``."""
    while not stop.is_set():
        await asyncio.sleep(0.002)
        with suppress(FileNotFoundError):  # not created yet, or swapped during the read
            state = (folder / "..data").resolve(strict=True)
            first, second = (state / "first").read_text(), (state / "second").read_text()
            assert first == second
            assert (folder / "first").read_text()
            seen.add(first)


def has_arrived(folder: Path, out: Path) -> bool:
    text = out.read_text().splitlines()
    return (folder / "second").read_text() == FINAL and f"{FINAL} = {FINAL}" in text


@contextmanager
def command(addresses: list[str], out: Path, *words: str) -> Iterator[None]:
    """Run a ``kvnode`` command in the background, and check on exit that it is still running."""
    environment = os.environ | {"KVNODE_HTTP_ADDR": ",".join(addresses)}
    with out.open("wb") as file:
        process = launch(words, file.fileno(), environment)
    try:
        yield
        assert process.poll() is None, out.read_text()
    finally:
        process.terminate()
        process.wait(HANG_S)
