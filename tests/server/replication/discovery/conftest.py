from collections.abc import Callable, Iterator
from typing import Any

import pytest

from kvnode.server.replication.discovery.dns import DiscoverySettings
from tests.support.dns_server import DnsServer

NAME = "_raft._tcp.kvnode.default.svc.cluster.local"


@pytest.fixture
def server() -> Iterator[DnsServer]:
    with DnsServer() as running:
        yield running


@pytest.fixture
def settings(server: DnsServer) -> Callable[..., DiscoverySettings]:
    """Build settings that query the test server, with a generous timeout."""

    def make(name: str = NAME, **changes: Any) -> DiscoverySettings:
        values: dict[str, Any] = {
            "join_srv": name,
            "peer_port": 8300,
            "dns_servers": (server.address,),
            "search": ("default.svc.cluster.local", "svc.cluster.local", "cluster.local"),
            "query_timeout_s": 20.0,
            "query_tries": 1,
            "round_timeout_s": 30.0,
        }
        return DiscoverySettings(**{**values, **changes})

    return make
