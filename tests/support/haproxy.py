"""A round-robin HAProxy in front of a cluster's nodes."""

import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.processes import Node
from tests.support.waiting import block_until

CONFIGURATION = """\
defaults
    mode http
    timeout connect 5s
    timeout client 10m
    timeout server 10m
    retries 3
    option redispatch 1
listen kvnode
    bind 127.0.0.1:{port}
    balance roundrobin
    option httpchk GET /health/ready
    timeout check 10s
    default-server check inter 200ms rise 1 fall 1
"""


@contextmanager
def haproxy(directory: Path, port: int, nodes: list[Node]) -> Iterator[str]:
    """Run HAProxy, which sends each request to the next ready node, and yield its URL."""
    servers = [f"    server {node.name} {node.host}:{node.http_port}\n" for node in nodes]
    with running_haproxy(directory, port, CONFIGURATION.format(port=port) + "".join(servers)):
        yield f"http://127.0.0.1:{port}"


@contextmanager
def running_haproxy(directory: Path, port: int, configuration: str) -> Iterator[None]:
    """Run HAProxy with a configuration that listens on this port of 127.0.0.1."""
    program = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip("needs HAProxy (package haproxy)")
    file = directory / "haproxy.cfg"
    file.write_text(configuration)
    with (
        (directory / "haproxy.log").open("wb") as log,
        subprocess.Popen([program, "-db", "-f", file], stdout=log, stderr=log) as process,
    ):
        try:
            block_until(lambda: _listens(port), (directory / "haproxy.log").read_text)
            yield
        finally:
            process.kill()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
