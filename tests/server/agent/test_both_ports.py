"""Real nodes that serve HTTP on ``http_port`` and HTTPS on ``tls_port``."""

import asyncio
import signal
import socket
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.cli.container_probe import probe
from kvnode.client import ClientTls, KvnodeClient
from kvnode.server.config import load
from tests.support.certificates import Files, files
from tests.support.http.wire import Wire
from tests.support.ports import free_ports
from tests.support.processes import LONG_TIMEOUTS, Agent, Cluster, Node, cluster_nodes, running
from tests.support.waiting import HANG_S, until

__all__ = ["files"]

pytestmark = pytest.mark.slow


@asynccontextmanager
async def both_ports(folder: Path, files: Files, *flags: str) -> AsyncIterator[tuple[Node, Node]]:
    """Run one node, and yield its plain and its HTTPS endpoint."""
    (port,) = free_ports(1)
    own = [*files.flags, "--no-tls-http", f"--tls-port={port}", *LONG_TIMEOUTS, *flags]
    (plain,) = cluster_nodes(folder, 1, flags=own)
    async with running([plain]) as cluster:
        await cluster.until(lambda: plain.events("leader_known"), "there is a leader")
        yield plain, replace(plain, scheme="https", http_port=port, tls=files)


async def test_each_port_serves_the_same_api_in_its_own_scheme(
    tmp_path: Path, files: Files
) -> None:
    async with both_ports(tmp_path, files) as (plain, secure):
        for own, other in ((plain, secure), (secure, plain)):
            host = {"Host": f"127.0.0.1:{own.http_port}"}
            written = await own.request("PUT", "/v1/kv/a", own.url, host | {"Origin": own.url})
            assert written.status == 200
            assert (await other.request("GET", "/v1/kv/a?raw")).body == own.url.encode()
            foreign = await own.request("PUT", "/v1/kv/a", "", host | {"Origin": other.url})
            assert foreign.status == 403
            assert (await own.request("GET", "/ui")).headers["location"] == "/ui/"
        (started,) = plain.events("node_started")
        assert f"http://{started['http_address']}" == plain.url
        assert f"https://{started['tls_address']}" == secure.url


async def test_client_certificate_is_required_only_over_https(tmp_path: Path, files: Files) -> None:
    async with both_ports(tmp_path, files, "--hcl=verify_incoming = true") as (plain, secure):
        assert (await secure.request("PUT", "/v1/kv/a")).status == 403
        assert (await secure.request("PUT", "/v1/kv/a", certificate=files)).status == 200
        assert (await secure.request("GET", "/health/live")).status == 200
        assert (await plain.request("PUT", "/v1/kv/a")).status == 200


async def test_connection_limit_counts_both_ports(tmp_path: Path, files: Files) -> None:
    flag = "--client-connections-max=1"
    async with both_ports(tmp_path, files, flag) as (plain, secure), AsyncExitStack() as stack:
        held = Wire(plain.host, plain.http_port)
        stack.push_async_callback(held.close)
        assert (await held("PUT", "/v1/kv/a")).status == 200
        assert (await secure.request("PUT", "/v1/kv/a")).status == 429


async def test_tls_port_follows_a_reload_and_drains_at_shutdown(
    tmp_path: Path, files: Files
) -> None:
    async with both_ports(tmp_path, files) as (plain, secure):
        files.issue("second")
        plain.signal(signal.SIGHUP)
        await until(lambda: plain.events("certificate_reloaded"))
        assert (await secure.request("PUT", "/v1/kv/a")).status == 200
        query = asyncio.create_task(secure.request("GET", "/v1/kv/a?index=999999"))

        async def is_blocked() -> bool:
            return (
                b"kvnode_http_blocking_queries 1" in (await plain.request("GET", "/metrics")).body
            )

        await until(is_blocked)
        assert await asyncio.to_thread(plain.stop) == 0
        assert (await query).status == 200


def test_node_with_only_a_tls_port_advertises_it_and_passes_the_container_probe(
    tmp_path: Path, files: Files
) -> None:
    (port,) = free_ports(1)
    flags = ["--dev", "--peer-port=0", "--dns-port=-1", "--log-format=json", *files.flags]
    flags += ["--no-tls-http", "--http-port=-1", f"--tls-port={port}"]
    config = load(flags, {}).config
    assert "refused" in probe(config, "live")
    with Agent(*flags, cwd=tmp_path) as node:
        assert node.event("node_started")["http_address"] == f"127.0.0.1:{port}"
        assert probe(config, "live") == ""


async def test_occupied_tls_port_stops_the_node(tmp_path: Path, files: Files) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        flags = ["--dev", "--http-port=0", "--peer-port=0", "--dns-port=-1", *files.flags]
        with Agent(*flags, f"--tls-port={taken.getsockname()[1]}", cwd=tmp_path) as node:
            assert await node.exited() != 0
            assert "--tls-port: cannot listen" in node.log.read_text()


class Application:
    """Writes new keys and reads them back. Any failed request ends its task."""

    def __init__(self, name: str, urls: Sequence[str], files: Files) -> None:
        self.name = name
        self.urls = urls
        """The addresses for the next requests."""
        self.count = 0
        self.is_stopping = False
        self._tls = ClientTls(ca_file=files.ca)

    async def run(self) -> None:
        while not self.is_stopping:
            urls = self.urls
            async with KvnodeClient(urls, tls=self._tls, timeout_s=HANG_S) as client:
                while urls is self.urls and not self.is_stopping:
                    key = f"{self.name}/{self.count}"
                    await client.put(key, key)
                    assert (await client.get(key)).value == key.encode()
                    self.count += 1


async def progress(cluster: Cluster, applications: Sequence[Application]) -> None:
    goals = {each: each.count + 20 for each in applications}
    await cluster.until(lambda: all(each.count >= goals[each] for each in goals), "more writes")


@pytest.mark.soak
async def test_cluster_moves_from_http_to_https_without_a_failed_request(
    tmp_path: Path, files: Files
) -> None:
    """Follows the steps of "Serve HTTP and HTTPS" in ``docs/operations/tls.md``."""
    nodes = cluster_nodes(tmp_path)
    tls_ports = dict(zip([node.name for node in nodes], free_ports(3), strict=True))
    plain_ports = [node.http_port for node in nodes]
    applications = [Application(f"app/{n}", [node.url for node in nodes], files) for n in range(8)]

    async def restart(node: Node, *flags: str) -> None:
        assert await asyncio.to_thread(node.stop) == 0
        node.flags += flags
        node.start()
        node.scheme, node.http_port = "https", tls_ports[node.name]
        await cluster.ready()
        await progress(cluster, applications)

    async with running(nodes, files.client_context()) as cluster, asyncio.TaskGroup() as tasks:
        await cluster.ready()
        runs = [tasks.create_task(application.run()) for application in applications]
        await progress(cluster, applications)
        for node in nodes:
            port = f"--tls-port={tls_ports[node.name]}"
            await restart(node, *files.flags, "--no-tls-http", port, "--tls-peers=prefer")
        for application in applications:
            application.urls = [node.url for node in nodes]
            await progress(cluster, applications)
        for node in nodes:
            await restart(node, "--http-port=-1", "--tls-peers=require")
        for application in applications:
            application.is_stopping = True
        await asyncio.gather(*runs)

        assert len(await cluster.dump(nodes[0], "app/")) == sum(each.count for each in applications)
        for port in plain_ports:
            with pytest.raises(ConnectionRefusedError):
                await asyncio.open_connection("127.0.0.1", port)


def with_consuls_ports(folder: Path, files: Files) -> tuple[Node, Node]:
    """Return a node whose file has ``ports.https``, and that endpoint."""
    (port,) = free_ports(1)
    file = folder / "consul.hcl"
    (node,) = cluster_nodes(folder, 1, flags=[*files.flags, f"--config-file={file}"])
    ports = f"ports {{ http = {node.http_port}, https = {port} }}"
    file.write_text(f'data_dir = "{node.data}"\n{ports}\n')
    return node, replace(node, scheme="https", http_port=port, tls=files)


async def serve_once(node: Node, *endpoints: Node) -> None:
    """Start a node, check that each endpoint responds in its scheme, and stop the node."""
    since = node.log_end
    node.start()
    try:
        await until(lambda: node.events("leader_known", since=since), node.tail)
        for endpoint in endpoints:
            assert (await endpoint.request("GET", "/v1/status/leader")).status == 200
        assert node.stop() == 0
    finally:
        node.kill()


async def test_consuls_ports_serve_http_and_https_across_restarts(
    tmp_path: Path, files: Files
) -> None:
    node, secure = with_consuls_ports(tmp_path, files)
    for _ in range(2):
        await serve_once(node, node, secure)


async def test_port_that_served_https_turns_plain_only_on_request(
    tmp_path: Path, files: Files
) -> None:
    """The directory then lacks ``is_http_port_plain``, like those of the releases up to 0.9.0."""
    node, secure = with_consuls_ports(tmp_path, files)
    first_port = replace(secure, http_port=node.http_port)
    node.environment = {"KVNODE_TLS_HTTP": "true"}
    await serve_once(node, first_port)

    node.environment = {}
    node.start()
    try:
        assert await node.exited() == 2
    finally:
        node.kill()
    (refusal,) = node.events("settings_refused")
    assert "tls_http = true" in refusal["error"]
    assert "tls_http = false" in refusal["error"]
    validate = ["validate", str(tmp_path / "consul.hcl")]
    tls = {"CERT": files.cert, "KEY": files.key, "CA": files.ca}
    variables = {f"KVNODE_TLS_{name}_FILE": str(path) for name, path in tls.items()}
    rejected = CliRunner().invoke(app, validate, env=variables)
    assert (rejected.exit_code, refusal["error"] in rejected.stderr) == (1, True)

    node.environment = {"KVNODE_TLS_HTTP": "true"}
    await serve_once(node, first_port, secure)
    node.environment = {"KVNODE_TLS_HTTP": "false"}
    await serve_once(node, node, secure)
    assert CliRunner().invoke(app, validate, env=variables).exit_code == 0
