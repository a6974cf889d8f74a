"""Creates the test volumes of the previous release: ``python -m tests.suites.upgrades.make_volumes``.

The script writes data to real nodes of that version, stops them, and archives their data directories
together with their responses. It never changes an existing volume.
"""

import asyncio
import json
import signal
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.suites.upgrades.author import ARCHIVED, FLAGS, LONG_LIMITS, Author
from tests.suites.upgrades.compare import differences
from tests.support import released
from tests.support.http.endpoint import MANAGEMENT
from tests.support.processes import ACL_FLAGS, Cluster, Node, running
from tests.support.released_volumes import (
    AGENT,
    FOLDER,
    Exchange,
    Record,
    names,
    nodes_on,
    send_exchange,
    unpack,
)

COMPACT = "--log-entries-max=20"
_INTERRUPTED_RECOVERY = """
import os, sys
from kvnode.cli.main import main
from kvnode.server.agent.failure import disaster_recovery
disaster_recovery.Reset = lambda _: os._exit(9)  # the store is recovered, and the log is not
main(["operator", "recover", "--yes", "--data-dir", sys.argv[1]])
"""
_SAVE_REGISTRATIONS_S = 3.0
"""Long enough for a node to rewrite its file of registrations. It appends later changes to a second one."""


async def make(
    version: str, kind: str, count: int = 1, flags: Sequence[str] = (), *, end: int = signal.SIGKILL
) -> None:
    """Create the volume of one node, or those of a cluster in which one node installed a snapshot."""
    name = f"{version}-{kind}"
    if name in names(kind):
        print(f"{name} already exists")
        return
    record = Record(
        version,
        [*FLAGS, *flags],
        [f"kvnode-{number}" for number in range(count)],
        [],
    )
    environment = released.environment(version)
    with tempfile.TemporaryDirectory() as folder:
        async with running(nodes_on(Path(folder), record, environment)) as cluster:
            leader = await cluster.leader()
            await cluster.ready()
            absent = [node for node in cluster.nodes if node is not leader][:1]
            for node in absent:
                node.kill()
            author = Author(cluster, leader)
            await author.write()
            if COMPACT in flags:
                await cluster.until(
                    lambda: _logged(leader, "log_compacted"), "the log is compacted"
                )
            for node in absent:
                node.start()
                await cluster.until(
                    lambda node=node: _logged(node, "snapshot_loaded"), "it has a snapshot"
                )
            await cluster.ready()
            record.exchanges = author.exchanges
            for node in cluster.nodes:
                node.signal(end)
            for node in cluster.nodes:
                assert node.process is not None
                node.process.wait(60)
        if kind == "power-cut":
            discard_unsynced_data(cluster.nodes[0], author.synced_sizes)
        archive(cluster.nodes, name)
    await drop_unstable_headers(name, record)
    record.save(name)
    print(f"{name}: {(FOLDER / f'{name}.tar.xz').stat().st_size} bytes")


async def drop_unstable_headers(name: str, record: Record) -> None:
    """Drop recorded headers that change even when the same version restarts at another address."""
    with tempfile.TemporaryDirectory() as folder:
        unpack(name, Path(folder))
        nodes = nodes_on(Path(folder), record, released.environment(record.version))
        async with running(nodes) as cluster:
            await cluster.leader()
            await cluster.ready()
            if len(nodes) > 1:
                await cluster.until(
                    lambda: _has_new_ports(cluster), "the catalog has the new ports"
                )
            for exchange in record.exchanges:
                again = await send_exchange(cluster, exchange)
                for header in list(exchange.headers):
                    if exchange.headers[header] != again.headers.get(header):
                        print(f"{name}: {exchange.target}: {header} is not stable")
                        del exchange.headers[header]
                assert not differences(exchange, again), differences(exchange, again)


async def make_snapshot(version: str) -> None:
    """Save an archive from ``GET /v1/snapshot`` and the responses expected after a restore."""
    name = f"{version}-snapshot"
    if name in names("snapshot"):
        return
    record = Record(version, list(FLAGS), ["kvnode-0"], [])
    environment = released.environment(version)
    with tempfile.TemporaryDirectory() as folder:
        async with running(nodes_on(Path(folder), record, environment)) as cluster:
            leader = await cluster.leader()
            await cluster.ready()
            author = Author(cluster, leader)
            await author.write()
            async with cluster.session.get(f"{leader.url}/v1/snapshot?secrets=true") as response:
                assert response.status == 200
                (FOLDER / f"{name}.snap").write_bytes(await response.read())
            record.exchanges = [
                exchange for exchange in author.exchanges if exchange.target in ARCHIVED
            ]
            for exchange in record.exchanges:  # a restore changes the indexes
                for header in [name for name in exchange.headers if name.endswith("Index")]:
                    del exchange.headers[header]
            record.save(name)


def make_recovering(version: str) -> None:
    """Create a directory of format 3 by interrupting ``operator recover`` on one of three nodes."""
    name = f"{version}-recovering"
    if name in names("recovering"):
        return
    record = Record.load(f"{version}-three")
    (keys,) = (each for each in record.exchanges if each.target == "/v1/kv/?recurse")
    record.nodes, record.exchanges = [keys.node], [keys]
    with tempfile.TemporaryDirectory() as folder:
        unpack(f"{version}-three", Path(folder))
        (node,) = nodes_on(Path(folder), record, {})
        command = [sys.executable, "-c", _INTERRUPTED_RECOVERY, node.data]
        assert subprocess.call(command, env=released.ambient(version)) == 9
        archive([node], name)
    record.save(name)


async def make_agent(version: str) -> None:
    """Create the volumes of a server and of its agent, which has registrations and a persisted token."""
    name = f"{version}-agent"
    if name in names("agent"):
        return
    record = Record(version, [*LONG_LIMITS, *ACL_FLAGS], ["kvnode-0", AGENT], [])
    with tempfile.TemporaryDirectory() as folder:
        _, agent = nodes = nodes_on(Path(folder), record, released.environment(version))
        agent.flags.append('-hcl=service { name = "configured" }')
        agent.flags.append("--acl-enable-token-persistence")
        async with running(nodes) as cluster:
            await cluster.ready()

            async def send(method: str, path: str, body: object = None) -> Exchange:
                sent = "" if body is None else json.dumps(body)
                request = Exchange(method, f"/v1/{path}", sent=sent, node=AGENT, token=MANAGEMENT)
                exchange = await send_exchange(cluster, request)
                assert exchange.status == 200, exchange
                return exchange

            async def is_configured() -> bool:
                return "configured" in (await send("GET", "agent/services")).body

            await cluster.until(is_configured, "the configured service is registered")
            await send("PUT", "agent/token/default", {"Token": MANAGEMENT})
            check = {"TTL": "86400s", "Status": "passing"}
            for service in ("web", "gone"):
                await send("PUT", "agent/service/register", {"Name": service, "Check": check})
            await asyncio.sleep(_SAVE_REGISTRATIONS_S)
            await send("PUT", "agent/service/deregister/gone")
            await send("PUT", "agent/service/register", {"Name": "late", "Port": 80})
            record.exchanges = [
                await send("GET", f"agent/{part}") for part in ("services", "checks")
            ]
            del record.exchanges[0].body["configured"]  # the test starts without its definition
        archive(nodes, name)
    record.save(name)


async def make_plan(version: str) -> None:
    """Save a plan that adds, changes and removes a key, and the volume of the cluster that it is for."""
    name = f"{version}-plan"
    if name in names("plan"):
        return
    record = Record(version, [], ["kvnode-0"], [])
    with tempfile.TemporaryDirectory() as folder:
        (node,) = nodes = nodes_on(Path(folder), record, released.environment(version))
        async with running(nodes) as cluster:
            await cluster.ready()
            for key in ("changed", "equal", "removed", "excluded"):
                await cluster.write(node, f"shop/{key}", "old")
            command = [
                sys.executable, "-m", "kvnode", "kv", "import", f"--http-addr={node.url}",
                "--prefix=shop/", "--prune", "--exclude=excluded", f"--out={FOLDER / name}.plan",
                "added=käse", "changed=new", "equal=old",
            ]  # fmt: skip
            await asyncio.to_thread(
                subprocess.run, command, env=released.ambient(version), check=True
            )
            assert node.stop() == 0
        archive(nodes, name)
    record.save(name)


async def _has_new_ports(cluster: Cluster) -> bool:
    servers = json.loads(await cluster.read(cluster.nodes[0], "/v1/catalog/service/consul") or "[]")
    return {each["ServicePort"] for each in servers} == {node.peer_port for node in cluster.nodes}


async def _logged(node: Node, event: str) -> bool:
    return bool(node.events(event))


def discard_unsynced_data(node: Node, synced_sizes: dict[Path, int]) -> None:
    """Cut off the unsynced end of the storage engine's write-ahead log, so that the Raft log is replayed."""
    for journal in node.data.glob("state/*/*.log"):
        journal.write_bytes(journal.read_bytes()[: synced_sizes.get(journal, 0)])


def archive(nodes: Sequence[Node], name: str) -> None:
    """Archive the data directories without file owners and RocksDB's host-specific info logs."""
    with tarfile.open(FOLDER / f"{name}.tar.xz", "w:xz", preset=9) as packed:
        for node in nodes:
            packed.add(node.data, f"{node.name}/data", filter=_without_owner)


def _without_owner(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    if Path(member.name).name.startswith("LOG"):
        return None
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    return member


async def main(version: str) -> None:
    FOLDER.mkdir(exist_ok=True)
    await make(version, "stopped", end=signal.SIGTERM)
    await make(version, "killed")
    await make(version, "power-cut")
    await make(version, "compacted", flags=(COMPACT,))
    await make(version, "three", 3, (COMPACT,))
    await make_snapshot(version)
    make_recovering(version)
    await make_agent(version)
    await make_plan(version)


if __name__ == "__main__":
    asyncio.run(main(released.PREVIOUS))
