"""Peer discovery by SRV records from a real DNS server, with changing addresses (RC-53, RC-56)."""

from __future__ import annotations

import asyncio
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.chaos.guarantees import digests_equal
from tests.support.ports import free_ports
from tests.support.processes import Node, Writers, check_no_write_lost, running
from tests.tls.conftest import Files

DNSMASQ = shutil.which("dnsmasq", path="/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/sbin")
SERVICE = "_raft._tcp.kvnode.default.svc.cluster.local"
HOST = "kvnode-{}.kvnode.default.svc.cluster.local"

pytestmark = [
    pytest.mark.integration,
    pytest.mark.timeout(300),
    pytest.mark.skipif(DNSMASQ is None, reason="dnsmasq is not installed"),
]


@contextmanager
def dns_server(port: int, hosts: dict[str, str], peer_port: int) -> Iterator[None]:
    """Run dnsmasq on loopback, serving SRV and A records like a headless Service."""
    assert DNSMASQ is not None
    arguments = [
        DNSMASQ, "--keep-in-foreground", "--no-resolv", "--no-hosts", "--no-daemon",
        "--listen-address=127.0.0.1", "--bind-interfaces", f"--port={port}",
        "--conf-file=/dev/null", "--pid-file=", "--user=root", "--local-ttl=0",
    ]  # fmt: skip
    for host, address in hosts.items():
        arguments.append(f"--host-record={host},{address}")
        arguments.append(f"--srv-host={SERVICE},{host},{peer_port}")
    process = subprocess.Popen(arguments, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield
    finally:
        process.terminate()
        process.wait()


@pytest.mark.parametrize("name", [SERVICE, SERVICE.removeprefix("_raft._tcp.")])
async def test_nodes_that_know_only_the_services_name_form_one_cluster(
    tmp_path: Path, name: str
) -> None:
    """The nodes then all change address at the same time, and reconnect with their data intact."""
    dns_port, peer_port, *http_ports = free_ports(5)
    flags = [
        "--bootstrap-expect=3",
        f"--join-srv={name}",
        f"--dns-servers=127.0.0.1:{dns_port}",
    ]

    def at(first: int) -> tuple[list[Node], dict[str, str]]:
        nodes, hosts = [], {}
        for number in range(3):
            address = f"127.0.0.{first + number}"
            hosts[HOST.format(number)] = address
            node = Node(
                f"kvnode-{number}",
                tmp_path / f"kvnode-{number}",
                http_ports[number],
                peer_port,
                # As in a pod, a node knows its own address, and peers find it only through DNS.
                [*flags, f"--advertise={address}"],
                host=address,
            )
            nodes.append(node)
        return nodes, hosts

    nodes, hosts = at(21)
    with dns_server(dns_port, hosts, peer_port):
        async with running(nodes) as cluster:
            leader = await cluster.leader()
            await cluster.ready()
            members = await cluster.members(leader)
            assert sorted(m["Node"] for m in members) == ["kvnode-0", "kvnode-1", "kvnode-2"]
            async with Writers(cluster, 4, "w") as writers:
                await writers.first_after(0.0, 10.0)
                await asyncio.sleep(0.3)
    nodes, hosts = at(31)
    with dns_server(dns_port, hosts, peer_port):
        async with running(nodes) as cluster:
            leader = await cluster.leader()
            await cluster.ready()
            await cluster.write(leader, "moved", "1")
            for node in nodes:
                check_no_write_lost(writers, await cluster.dump(node, "w/"))
                assert await cluster.get(node, "moved") == "1"
            addresses = {
                member["Address"].split(":")[0] for member in await cluster.members(leader)
            }
            assert addresses == {"127.0.0.31", "127.0.0.32", "127.0.0.33"}, addresses


async def test_one_certificate_for_the_services_names_is_enough(tmp_path: Path) -> None:
    """As in a StatefulSet: a wildcard certificate, SRV discovery, and all addresses changing."""
    dns_port, peer_port, *http_ports = free_ports(5)
    files = Files(tmp_path / "tls")
    files.issue(hosts=("*." + HOST.partition(".")[2],))
    secret = tmp_path / "secret"
    secret.write_text("a-secret-of-all-pods\n")
    flags = [
        "--bootstrap-expect=3", f"--join-srv={SERVICE}", f"--dns-servers=127.0.0.1:{dns_port}",
        *(f"--tls-{name}-file={getattr(files, name)}" for name in ("cert", "key", "ca")),
        "--no-tls-http", f"--peer-secret-file={secret}",
    ]  # fmt: skip

    for first in (41, 51):
        hosts = {HOST.format(number): f"127.0.0.{first + number}" for number in range(3)}
        nodes = [
            Node(
                f"kvnode-{number}", tmp_path / f"kvnode-{number}", http_ports[number], peer_port,
                [*flags, f"--advertise={name}"], host=address,
            )
            for number, (name, address) in enumerate(hosts.items())
        ]  # fmt: skip
        with dns_server(dns_port, hosts, peer_port):
            async with running(nodes) as cluster:
                leader = await cluster.leader()
                await cluster.ready()
                await cluster.write(leader, f"from/{first}", "1")
                await digests_equal(cluster, no_stale_addresses=True)
                assert "from/41" in await cluster.dump(leader, "from/")
                for node in nodes:
                    assert not node.events("peer_tls_refused"), cluster.tails()
                    assert not node.events("peer_secret_refused"), cluster.tails()
