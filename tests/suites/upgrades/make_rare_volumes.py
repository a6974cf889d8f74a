"""Creates the volumes in states that only the sources of earlier releases can produce."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from tests.backup.random_writes import RandomWrites, jwt_config
from tests.backup.test_round_trip import request_sender
from tests.suites.upgrades.make_volumes import (
    AUTHORS,
    COMPACT,
    archive,
    drop_unstable_headers,
    make_agent,
    make_cache,
)
from tests.support import released
from tests.support.processes import ACL_FLAGS, running
from tests.support.released_volumes import FOLDER, Exchange, Record, names, nodes_on, send_exchange

THREE = [f"kvnode-{number}" for number in range(3)]
EXIT_BEFORE_LOADING = """
import os, runpy
try:
    import kvnode.replica.state.snapshots as snapshots
except ImportError:
    import kvnode.replica.snapshots as snapshots
snapshots.load_snapshot = lambda *_: os._exit(9)
runpy.run_module("kvnode", run_name="__main__")
"""
PATCHED = """
import os, random, sys
from pathlib import Path
from kvnode.config import Config
from kvnode.disk.rocks.engine import RocksEngine
from kvnode.store.commands.history import TrimHistory
from kvnode.store.commands.sessions import KvLock, SessionCreate, SessionDestroy
from kvnode.store.store import Store
store = Store(RocksEngine(Path(sys.argv[1]), Config(write_buffer_bytes=256 * 1024), create=True))
value, session = random.Random(0).randbytes(20_000), "0" * 36
commands = [TrimHistory(0, True, 100_000), SessionCreate(session, "", "n", 1, 0, "", 0, (), ())]
commands += [KvLock(b"%d" % number, value, session) for number in range(90)]
for index, command in enumerate([*commands, SessionDestroy(session)], 1):
    store.apply_batch([(index, command)])
assert store.engine.has_patches
store.close()
"""


async def make_absent(version: str, kind: str) -> None:
    name = f"{version}-{kind}"
    flags = [COMPACT] if kind == "installing" else []
    record = Record(version, [*AUTHORS[version].flags, *flags], THREE, [])
    with tempfile.TemporaryDirectory() as folder:
        nodes = nodes_on(Path(folder), record, released.environment(version))
        async with running(nodes) as cluster:
            leader = await cluster.leader()
            await cluster.ready()
            absent = cluster.others(leader)[0]
            absent.kill()
            author = AUTHORS[version](cluster, leader)
            await author.write()
            record.exchanges = author.exchanges
            if kind == "installing":
                await cluster.until(lambda: leader.events("log_compacted"), "a compaction")
                Path(folder, "interrupted.py").write_text(EXIT_BEFORE_LOADING)
                path = f"{released.tree(version)}:{folder}"
                absent.environment = absent.environment | {"PYTHONPATH": path}
                absent.module = ("interrupted",)
                absent.start()
                assert await absent.exited() == 9
            elif version in {"0.1.0", "0.2.0"}:  # later authors restore an archive themselves
                url = f"{leader.url}/v1/snapshot"
                async with cluster.session.get(url, raise_for_status=True) as response:
                    saved = await response.read()
                await cluster.write(leader, "after-the-backup", "v")
                async with cluster.session.put(url, data=saved, raise_for_status=True):
                    pass
                record.exchanges = [
                    await send_exchange(cluster, each)
                    for each in author.exchanges
                    if each.method == "GET"
                ]
            print(name, "compactions:", len(leader.events("log_compacted")))
        archive(nodes, name)
    await drop_unstable_headers(name, record)
    record.save(name)


async def make_oversized(version: str, kind: str) -> None:
    record = Record(version, [*ACL_FLAGS], THREE[:1], [])
    nested = json.loads("[" * 600 + "]" * 600)
    configs = ({"ClockSkewLeeway": 10**20}, {"BoundAudiences": nested}, {"BoundIssuer": "\ud800"})
    query = {"Name": "odd", "Service": {"Service": "web", "NodeMeta": {"\ud800": "x"}}}
    large = [
        ("PUT", "/v1/session/create", {"Name": "n" * 66_000}),
        ("POST", "/v1/query", query),
        *[("PUT", "/v1/acl/auth-method", {"Name": f"odd{n}", "Type": "jwt", "Config": jwt_config() | more})
          for n, more in enumerate(configs)],
        *[("POST", "/v1/query", {"Name": f"large{n}", "Service": {"Service": "s" * 450_000}})
          for n in range(10)],
    ]  # fmt: skip
    with tempfile.TemporaryDirectory() as folder:
        nodes = nodes_on(Path(folder), record, released.environment(version))
        async with running(nodes) as cluster:
            await cluster.ready()
            send = request_sender(cluster)
            await RandomWrites(send, 0, "kvnode-0", probes=False).run(200)
            for method, path, body in large:
                assert (await send(method, path, json.dumps(body).encode())).status == 200
            for token in (await send("GET", "/v1/acl/tokens")).json:
                if token.get("ExpirationTime"):
                    await send("DELETE", f"/v1/acl/token/{token['AccessorID']}")
            assert (await send("GET", "/v1/snapshot")).status == 500
            nodes[0].stop()
        archive(nodes, f"{version}-{kind}")
    record.save(f"{version}-{kind}")


async def make_purging(version: str, kind: str) -> None:
    record = Record(version, [], THREE[:1], [])
    with tempfile.TemporaryDirectory() as folder:
        (node,) = nodes = nodes_on(Path(folder), record, released.environment(version))
        async with running(nodes) as cluster:
            await cluster.ready()
            for value in ("leaked-4f9c2e7a", "rotated"):
                await cluster.write(node, "password", value)
            await send_exchange(cluster, Exchange("DELETE", "/history/password", node=node.name))
            while not (node.data / "pending-purges").exists():
                pass
        assert (node.data / "pending-purges").exists()
        archive(nodes, f"{version}-{kind}")
    record.save(f"{version}-{kind}")


async def make_patched(version: str, kind: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        command = [sys.executable, "-c", PATCHED, f"{folder}/state"]
        subprocess.run(command, env=released.ambient(version), check=True)
        with tarfile.open(FOLDER / f"{version}-{kind}.tar.xz", "w:xz", preset=9) as packed:
            packed.add(f"{folder}/state", "state", filter=anonymous)


def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return None if Path(member.name).name.startswith("LOG") else member


async def main() -> None:
    for make, kind, minors in (
        (make_patched, "patched", (5, 9)),
        (make_purging, "purging", (6, 9)),
        (make_oversized, "oversized", (2,)),
        (make_absent, "installing", (1, 3)),
        (make_absent, "behind", (1, 2, 3)),
    ):
        for minor in minors:
            if f"0.{minor}.0-{kind}" not in names():
                await make(f"0.{minor}.0", kind)
    for minor in (5, 9):
        await make_cache(f"0.{minor}.0")
    for minor in range(2, 10):
        await make_agent(f"0.{minor}.0")


if __name__ == "__main__":
    asyncio.run(main())
