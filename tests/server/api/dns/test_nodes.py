"""DNS on real nodes: it keeps working without a leader, and a port that is in use does not stop a node."""

import json
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import aiohttp
import pytest

from kvnode.common.diagnosis import analyze
from kvnode.common.net.documents.nodes import parse_nodes
from tests.support import processes
from tests.support.dns_lookups import look_up
from tests.support.ports import free_ports
from tests.support.waiting import until


def answers(port: int, name: str) -> list[str] | None:
    """Like ``look_up``, but return None while the port is closed."""
    try:
        return look_up(port, name)
    except ConnectionRefusedError:
        return None


@contextmanager
def forwarder(port: int, to: int) -> Iterator[None]:
    """Run the distribution's DNS server as a forwarder for ``consul``, as in docs/reference/dns.md."""
    program = shutil.which("dnsmasq", path="/usr/sbin:/usr/bin:/sbin:/bin")
    if program is None:
        pytest.skip("dnsmasq is not installed")
    process = subprocess.Popen([
        program, "--keep-in-foreground", "--no-resolv", "--no-hosts", "--conf-file=/dev/null", "--pid-file=",
        "--user=root", "--listen-address=127.0.0.1", "--bind-interfaces", f"--port={port}", "--cache-size=0",
        f"--server=/consul/127.0.0.1#{to}",
    ])  # fmt: skip
    try:
        yield
    finally:
        process.terminate()
        process.wait()


@pytest.mark.gate
@pytest.mark.slow
async def test_service_discovery_while_nodes_and_checks_fail(tmp_path: Path) -> None:
    port, watched = free_ports(2)
    service = {
        "Name": "web", "Address": "10.1.1.1", "Port": 80,
        "Check": {"TCP": f"127.0.0.1:{watched}", "Interval": "1s", "Status": "critical"},
    }  # fmt: skip
    flags = [f"--dns-port={port}"]
    async with processes.running_cluster(tmp_path, flags=flags) as cluster:
        await cluster.ready()
        # The first node to start gets the port, and the others run without DNS.
        await until(lambda: all('"dns_' in node.log.read_text() for node in cluster.nodes))
        logs = [node.log.read_text() for node in cluster.nodes]
        assert sum("dns_served" in log for log in logs) == 1
        assert sum("dns_not_served" in log for log in logs) == 2
        server = next(node for node in cluster.nodes if "dns_served" in node.log.read_text())
        diagnosis = analyze(parse_nodes(await cluster.pods(server)))
        warned = [
            each.partition(": DNS is not served: --dns-port")[0] for each in diagnosis.warnings
        ]
        assert warned == [node.name for node in cluster.others(server)]
        assert not any("DNS" in problem.summary for problem in diagnosis.problems)
        listener = socket.create_server(("127.0.0.1", watched))
        async with aiohttp.ClientSession() as session:
            url = f"{server.url}/v1/agent/service/register"
            async with session.put(url, data=json.dumps(service)) as answer:
                assert answer.status == 200
        await until(lambda: look_up(port, "web.service.consul") == ["10.1.1.1"])
        others = [node for node in cluster.nodes if node is not server]
        for node in others:
            node.kill()
        assert look_up(port, "web.service.consul") == ["10.1.1.1"], "DNS must work without a quorum"
        for node in others:
            node.start()
        await cluster.ready()
        listener.close()
        await until(lambda: look_up(port, "web.service.consul") == [])


@pytest.mark.integration
async def test_client_agent_keeps_serving_dns_without_any_server(tmp_path: Path) -> None:
    """Like Consul's ``server: false``, it registers, checks and resolves services for local
    applications.
    """
    port, watched, http, peer = free_ports(4)
    service = {
        "Name": "web", "Address": "10.1.1.1", "Port": 80,
        "Check": {"TCP": f"127.0.0.1:{watched}", "Interval": "1s", "Status": "critical"},
    }  # fmt: skip
    async with processes.running_cluster(tmp_path, flags=["--dns-port=-1"]) as cluster:
        joins = [f"--retry-join=127.0.0.1:{node.peer_port}" for node in cluster.nodes]
        flags = ["-server=false", f"--dns-port={port}", *joins]
        agent = processes.Node("host-1", tmp_path / "host-1", http, peer, flags)
        servers = list(cluster.nodes)
        cluster.nodes.append(agent)
        agent.start()
        await cluster.ready()
        voters = {member["Node"] for member in await cluster.members(agent) if member["Voter"]}
        assert voters == {server.name for server in servers}
        listener = socket.create_server(("127.0.0.1", watched))
        url = f"{agent.url}/v1/agent/service/register"
        async with cluster.session.put(url, data=json.dumps(service)) as answer:
            assert answer.status == 200
        await until(lambda: look_up(port, "web.service.consul") == ["10.1.1.1"])

        for server in servers:
            server.kill()
        assert look_up(port, "web.service.consul") == ["10.1.1.1"]
        (front,) = free_ports(1)
        with forwarder(front, port):
            await until(lambda: answers(front, "web.service.consul") == ["10.1.1.1"])
        async with cluster.session.get(f"{agent.url}/v1/health/service/web?stale") as answer:
            assert [entry["Node"]["Node"] for entry in await answer.json()] == ["host-1"]

        for server in servers:
            server.start()
        await cluster.ready()
        agent.kill()
        agent.wipe()  # simulates an ephemeral volume
        agent.start()
        await cluster.ready()
        await until(lambda: look_up(port, "web.service.consul") == ["10.1.1.1"])
        listener.close()
        await until(lambda: look_up(port, "web.service.consul") == [])
