"""Rounds against a real DNS server that misbehaves on demand."""

import asyncio
import shutil
import socket
import subprocess

import pytest

from kvnode.server.replication.discovery.dns import candidate_names, code_text, look_up, read_search
from tests.support.dns_server import RCODE
from tests.support.ports import free_ports
from tests.support.waiting import HANG_S

DNSMASQ = shutil.which("dnsmasq", path="/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/sbin")


def pod(ordinal):
    return f"kvnode-{ordinal}.kvnode.default.svc.cluster.local:8300"


async def test_srv_records_are_sorted_by_ordinal(server, settings):
    """The server returns the records in random order."""
    server.pods("kvnode", 11)
    discovered = await look_up(settings())
    assert [str(seed) for seed in discovered.seeds] == [pod(n) for n in range(11)]
    assert [seed.host.partition(".")[0] for seed in discovered.seeds][:2] == [
        "kvnode-0",
        "kvnode-1",
    ]
    assert (discovered.reason, discovered.failed, discovered.ttl_s) == ("", False, 5.0)
    assert server.queries == [("udp", "_raft._tcp.kvnode.default.svc.cluster.local", "SRV")]


async def test_service_name_queries_the_named_port(server, settings):
    server.pods("kvnode", 2)
    discovered = await look_up(settings("kvnode.default.svc.cluster.local"))
    assert [str(seed) for seed in discovered.seeds] == [pod(0), pod(1)]


@pytest.mark.parametrize("name", ["kvnode", "kvnode.default", "_raft._tcp.kvnode"])
async def test_short_names_are_completed_by_the_search_path(server, settings, name):
    """The search path is applied by kvnode, because aiodns ignores it."""
    server.pods("kvnode", 2)
    discovered = await look_up(settings(name))
    assert [str(seed) for seed in discovered.seeds] == [pod(0), pod(1)]


async def test_the_bare_name_counts_only_the_peer_port(server, settings):
    """The server returns one record per port, so three pods with two ports give six."""
    full = server.pods("kvnode", 3)
    del server.zone[f"_raft._tcp.{full}", "SRV"]
    discovered = await look_up(settings())
    assert [str(seed) for seed in discovered.seeds] == [pod(0), pod(1), pod(2)]


async def test_addresses_are_the_fallback(server, settings):
    """A and AAAA records are combined with the peer port."""
    server.add("kvnode.default.svc.cluster.local", "A", "10.0.0.2", "10.0.0.1")
    server.add("kvnode.default.svc.cluster.local", "AAAA", "fd00::1")
    discovered = await look_up(settings())
    assert {str(seed) for seed in discovered.seeds} == {
        "10.0.0.1:8300",
        "10.0.0.2:8300",
        "[fd00::1]:8300",
    }


async def test_nxdomain_is_not_a_failure(server, settings):
    """A Service without endpoints returns NXDOMAIN, like a missing Service."""
    discovered = await look_up(settings())
    assert discovered.seeds == []
    assert not discovered.failed
    assert "yet" in discovered.reason


async def test_empty_response_is_not_a_failure(server, settings):
    server.add("kvnode.default.svc.cluster.local", "A")
    discovered = await look_up(settings())
    assert (discovered.seeds, discovered.failed) == ([], False)


async def test_negative_results_are_not_cached(server, settings):
    """c-ares caches them for up to an hour, so each round needs its own resolver."""
    assert (await look_up(settings())).seeds == []
    server.pods("kvnode", 1)
    assert len((await look_up(settings())).seeds) == 1


@pytest.mark.parametrize("rcode", [RCODE.SERVFAIL, RCODE.REFUSED])
async def test_server_failure_is_a_failure(server, settings, rcode):
    server.pods("kvnode", 1)
    server.rcode = rcode
    discovered = await look_up(settings())
    assert (discovered.seeds, discovered.failed) == ([], True)
    assert "failed" in discovered.reason or "refused" in discovered.reason


@pytest.mark.slow
async def test_a_silent_server_times_out(server, settings):
    server.silent = True
    discovered = await look_up(settings(query_timeout_s=0.1))
    assert (discovered.seeds, discovered.failed) == ([], True)
    assert "in time" in discovered.reason


async def test_round_respects_its_timeout(server, settings):
    server.silent = True
    discovered = await look_up(settings(query_timeout_s=600, round_timeout_s=0.5))
    assert (discovered.seeds, discovered.failed) == ([], True)


async def test_a_slow_server_is_waited_for(server, settings):
    server.pods("kvnode", 1)
    server.delay_s = 0.1
    assert len((await look_up(settings())).seeds) == 1


async def test_garbage_is_a_failure(server, settings):
    server.garbage = True
    discovered = await look_up(settings(query_timeout_s=0.1, round_timeout_s=0.5))
    assert (discovered.seeds, discovered.failed) == ([], True)


async def test_closed_port_is_a_failure(server, settings):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as unused:
        unused.bind(("127.0.0.1", 0))
        port = unused.getsockname()[1]
    nobody = (f"127.0.0.1:{port}",)
    discovered = await look_up(
        settings(dns_servers=nobody, query_timeout_s=0.3, round_timeout_s=0.5)
    )
    assert (discovered.seeds, discovered.failed) == ([], True)


async def test_truncated_response_is_retried_over_tcp(server, settings):
    """This happens from about twelve pods on, so a NetworkPolicy must allow UDP and TCP."""
    server.pods("kvnode", 20)
    server.truncate = True
    assert len((await look_up(settings())).seeds) == 20
    assert ("tcp", "_raft._tcp.kvnode.default.svc.cluster.local", "SRV") in server.queries


async def test_foreign_targets_are_kept_and_unusable_ones_dropped(server, settings):
    """The handshake identifies a foreign pod. A record without a host or port is not a seed."""
    name = "_raft._tcp.kvnode.default.svc.cluster.local"
    server.add_srv(name, ("other-0.other.svc", 8300), (".", 8300), ("kvnode-0.k", 0))
    discovered = await look_up(settings())
    assert [str(seed) for seed in discovered.seeds] == ["other-0.other.svc:8300"]


@pytest.mark.parametrize("name", ["a" * 300, "..", "ü" * 70, "bad name", ""])
async def test_invalid_name_is_reported_without_raising(server, settings, name):
    """The name comes from the settings, and the node keeps running."""
    discovered = await look_up(settings(name))
    assert discovered.seeds == []
    assert discovered.reason


def test_names_are_completed_like_a_stub_resolver_does():
    search = ("ns.svc.cluster.local", "svc.cluster.local.")
    assert candidate_names("kv", search) == [
        "kv.ns.svc.cluster.local",
        "kv.svc.cluster.local",
        "kv",
    ]
    assert candidate_names("_raft._tcp.kv", search)[0] == "_raft._tcp.kv.ns.svc.cluster.local"
    assert candidate_names("kv.ns", search)[0] == "kv.ns"
    assert candidate_names("kv.ns.svc.cluster.local.", search) == ["kv.ns.svc.cluster.local"]


def test_the_last_search_line_counts(tmp_path):
    conf = tmp_path / "resolv.conf"
    conf.write_text("nameserver 10.96.0.10\ndomain x\n# c\nsearch a.b c.d\noptions ndots:5\n")
    assert read_search(conf) == ("a.b", "c.d")
    assert read_search(tmp_path / "missing") == ()


async def test_name_server_may_be_given_by_host_name(server, settings):
    port = server.address.rpartition(":")[2]
    server.pods("kvnode", 2)
    assert (await look_up(settings(dns_servers=(f"localhost:{port}",)))).seeds
    for unknown in ("nobody.invalid:53", "a..b"):
        discovered = await look_up(settings(dns_servers=(unknown,)))
        assert discovered.failed
        assert discovered.reason.startswith("--dns-servers: the system does not know")


def test_every_error_code_has_a_description():
    assert "yet" in code_text(4)
    assert code_text(999) == "lookup failed with code 999"


@pytest.mark.integration
@pytest.mark.skipif(DNSMASQ is None, reason="dnsmasq is not installed")
async def test_discovery_works_with_dnsmasq(tmp_path, settings):
    """An independent DNS implementation gives the same results."""
    async with asyncio.timeout(30):
        process, port = await start_dnsmasq(tmp_path, settings)
    try:
        discovered = await look_up(settings(dns_servers=(f"127.0.0.1:{port}",)))
        assert [str(seed) for seed in discovered.seeds] == [pod(0), pod(1), pod(2)]
        nobody = await look_up(settings("missing", dns_servers=(f"127.0.0.1:{port}",)))
        assert (nobody.seeds, nobody.failed) == ([], False)
    finally:
        process.terminate()
        process.wait(HANG_S)


async def start_dnsmasq(tmp_path, settings):
    """Start dnsmasq on a free port, and retry if another process takes the port first."""
    while True:
        [port] = free_ports(1)
        process = subprocess.Popen(  # noqa: ASYNC220
            dnsmasq_arguments(port, tmp_path / "pid"), stderr=subprocess.DEVNULL
        )
        while process.poll() is None:
            it = (f"127.0.0.1:{port}",)
            if (await look_up(settings(dns_servers=it, query_timeout_s=0.3))).seeds:
                return process, port
        assert process.returncode == 2, "dnsmasq failed, and not because its port was taken"


def dnsmasq_arguments(port, pid_file):
    name = "_raft._tcp.kvnode.default.svc.cluster.local"
    arguments = [DNSMASQ, "--no-daemon", "--no-resolv", "--no-hosts", "--user=root"]
    arguments += [f"--port={port}", "--listen-address=127.0.0.1", "--bind-interfaces"]
    arguments += ["--conf-file=", "--local=/cluster.local/", f"--pid-file={pid_file}"]
    for n in range(3):
        host = f"kvnode-{n}.kvnode.default.svc.cluster.local"
        arguments += [f"--srv-host={name},{host},8300", f"--host-record={host},127.0.0.{n + 1}"]
    return arguments
