"""Clients cannot exhaust the file descriptors that a node needs (RC-8, RC-67)."""

import resource
import socket
import ssl
from pathlib import Path

import pytest

from kvnode.server.agent.startup.file_limit import file_bounds
from kvnode.server.api.http.admission import REJECTED_CONNECTIONS_MAX
from tests.support.certificates import Files
from tests.support.ports import free_ports
from tests.support.processes import LONG_TIMEOUTS, Node, running


@pytest.mark.parametrize("limit", [64, 256, 1024, 4096, 20_000, 1 << 20])
def test_part_of_the_file_limit_is_reserved_for_the_node(limit: int) -> None:
    bounds = file_bounds(limit)
    assert bounds.clients >= 1
    if limit >= 256:
        rejected = min(bounds.clients, REJECTED_CONNECTIONS_MAX)
        handshakes = bounds.handshakes + bounds.http_handshakes
        others = bounds.clients + rejected + bounds.peers + handshakes + bounds.probes
        assert others <= limit - min(limit // 2, 1024)


@pytest.mark.ci_cases(1)
@pytest.mark.integration
@pytest.mark.parametrize("secure", [False, True], ids=["plain", "tls"])
async def test_idle_clients_do_not_stop_a_node_with_few_files(tmp_path: Path, secure: bool) -> None:
    """Regression test: 256 idle connections once left the engine unable to open a file."""
    if resource.getrlimit(resource.RLIMIT_NOFILE)[1] < 2000:
        pytest.skip("the open file limit is too low for this test")
    ports = free_ports(2)
    flags = ["--bootstrap-expect", "1", "--write-buffer-bytes", "65536", "--log-entries-max", "100"]
    node = Node("kvnode-0", tmp_path / "n", *ports, [*flags, *LONG_TIMEOUTS])
    node.wrapper = ["sh", "-c", 'ulimit -Sn 256 && ulimit -Hn 400 && exec "$@"', "sh"]
    tls = None
    if secure:  # The idle clients never start the TLS handshake.
        files = Files(tmp_path / "tls")
        files.issue()
        node.flags += [
            f"--tls-{name}-file={getattr(files, name)}" for name in ("cert", "key", "ca")
        ]
        node.scheme = "https"
        tls = ssl.create_default_context(cafile=files.ca)
    async with running([node], tls) as cluster:
        await cluster.ready()
        assert node.events("file_limit_is_low")
        idle_sockets = [socket.socket() for _ in range(700)]
        for number, idle_socket in enumerate(idle_sockets):
            idle_socket.settimeout(2)
            try:
                idle_socket.connect((node.host, ports[number % 2]))
            except OSError:
                continue
        stored = 0
        for number in range(200):
            # Reuses an existing connection.
            stored += await cluster.put(node, f"k{number}", "x" * 2000)
        assert node.is_running, cluster.tails()
        assert stored == 200, cluster.tails()
        for idle_socket in idle_sockets:
            idle_socket.close()
        assert not node.events("node_must_stop")
