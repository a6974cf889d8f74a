"""``getaddrinfo`` resolves services. Runs in a network namespace, so that DNS can use port 53."""

import asyncio
import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from kvnode.server.api.dns import DnsServer, DnsSettings
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import Node, Service
from tests.support.replicas import ObservedReplica

NAME = "web.service.consul"
ADDRESSES = ["10.0.0.1", "10.0.0.2", "fd00::3"]


async def answer() -> None:
    """Print the addresses that the C library resolves."""
    replica = ObservedReplica()
    for index, address in enumerate(ADDRESSES, 10):
        node = f"n{index}"
        command = Register(node, Node("", node, address), Service(node, "web", "web"))
        replica.apply(command)
    server = DnsServer(replica, DnsSettings(), lambda: replica.store)
    await server.start("127.0.0.1", 53)
    rows = await asyncio.to_thread(socket.getaddrinfo, NAME, 80, type=socket.SOCK_STREAM)
    print(*sorted(str(address[0]) for *_, address in rows))
    await server.close()


@pytest.mark.integration
def test_the_c_library_finds_a_service(tmp_path: Path) -> None:
    if os.geteuid() or not shutil.which("unshare") or not shutil.which("ip"):
        pytest.skip("needs root, unshare and ip")
    if subprocess.run(["unshare", "-n", "-m", "true"], check=False).returncode:
        pytest.skip("no network of its own here")
    settings = tmp_path / "resolv.conf"
    settings.write_text("nameserver 127.0.0.1\n")
    begin = 'ip link set lo up && mount --bind "$1" /etc/resolv.conf && shift && exec "$@"'
    words = ["unshare", "-n", "-m", "sh", "-ec", begin, "sh", str(settings)]
    done = subprocess.run(
        [*words, sys.executable, "-m", __name__], stdout=subprocess.PIPE, timeout=60, check=True
    )
    assert done.stdout.decode().split() == ADDRESSES


if __name__ == "__main__":
    asyncio.run(answer())
