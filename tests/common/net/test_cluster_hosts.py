"""Which ``Host`` headers address the cluster. The addresses in 192.0.2.0/24 are never this machine's."""

import pytest

from kvnode.common.net.addresses import Address
from kvnode.common.net.cluster_hosts import ClusterHosts

SERVICE = "kv.shop.svc.cluster.local"


def includes(listed, header):
    return ClusterHosts(listed, ["kv-0", "kv-0.kv-headless.shop.svc", "192.0.2.77"]).includes(
        header
    )


@pytest.mark.parametrize(
    ("listed", "header"),
    [
        (SERVICE, SERVICE),
        (SERVICE, "KV.Shop.svc.cluster.local.:8500"),
        (SERVICE, "kv:8500"),
        (SERVICE, "kv.shop"),
        ("KV.example.", "kv.example"),
        ("192.0.2.1", "192.0.2.1:8500"),
        ("2001:db8::1", "[2001:DB8:0::1]:8500"),
        ("127.0.0.1:9000", "127.0.0.1:9000"),
        ("lb.example:443", "lb.example"),
        ("*", "anything.example"),
        ("*", "192.0.2.1:30500"),
        ("*", "kv-01"),
    ],
)
def test_listed_host_addresses_the_cluster(listed, header):
    assert includes([listed], header)


@pytest.mark.parametrize(
    ("listed", "header"),
    [
        (SERVICE, "kv-0.kv-headless.shop.svc"),
        (SERVICE, "k"),
        (SERVICE, "kv.other"),
        (SERVICE, "192.0.2.1"),
        ("kv-0.lb.example", "kv-0"),
        ("127.0.0.1:9000", "127.0.0.1:8500"),
        ("127.0.0.1:9000", "127.0.0.1"),
        *[
            ("*", own)
            for own in (
                "", "a b", "[::", "x:port", "localhost:8500", "127.0.0.1:8500", "kv-0", "KV-0.elsewhere",
                "kv-0-external.shop", "127-0-0-1.shop.pod",
            )
        ],
    ],
)  # fmt: skip
def test_own_or_doubtful_host_addresses_the_node(listed, header):
    assert not includes([listed], header)


def test_addresses_of_a_listed_name_count_unless_they_are_local():
    hosts = ClusterHosts([SERVICE], ["kv-0"])
    assert not hosts.includes("192.0.2.1:8500")
    hosts.set_resolved(hosts.names[0], [Address("192.0.2.1", 0), Address("127.0.0.1", 0)])
    assert hosts.includes("192.0.2.1:8500")
    assert not hosts.includes("127.0.0.1:8500")
    hosts.set_resolved(hosts.names[0], [Address("192.0.2.2", 0)])
    assert not hosts.includes("192.0.2.1:8500")


def test_port_tells_a_proxy_on_this_machine_from_the_node():
    hosts = ClusterHosts(["localhost:9000"], ["kv-0"])
    hosts.set_resolved(hosts.names[0], [Address("127.0.0.1", 9000)])
    assert hosts.includes("127.0.0.1:9000")
    assert not hosts.includes("127.0.0.1:8500")
