"""An idle TLS connection does not retain the memory of its largest message."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the allocator is not glibc's"),
]

# The process's memory is measured, because OpenSSL does not report the capacity of a buffer.
ECHO = """
import asyncio, ctypes, os, pathlib, re, socket, ssl, sys
from kvnode.process.allocator import tuned_allocator
from kvnode.tls.transport import TlsTransport

CONNECTIONS, MESSAGE = 40, os.urandom(1_000_000)
server_context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
server_context.load_cert_chain(sys.argv[1], sys.argv[2])
client_context = ssl.create_default_context(cafile=sys.argv[3])

class Echo(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport, self.received = transport, bytearray()

    def data_received(self, data):
        self.received += data
        if len(self.received) == len(MESSAGE):
            self.transport.write(bytes(self.received))
            self.received.clear()

def private_kib():
    ctypes.CDLL(None).malloc_trim(0)
    return int(re.search(r"RssAnon:\\s+(\\d+)", pathlib.Path("/proc/self/status").read_text())[1])

def measure(address):
    clients = [
        client_context.wrap_socket(socket.create_connection(address), server_hostname=address[0])
        for _ in range(CONNECTIONS)
    ]
    before = private_kib()
    for client in clients:
        client.sendall(MESSAGE)
        assert client.makefile("rb").read(len(MESSAGE)) == MESSAGE
    print((private_kib() - before) // CONNECTIONS)

async def main():
    accept = lambda: TlsTransport(server_context, Echo, shutdown_timeout_s=1.0)
    server = await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0)
    await asyncio.to_thread(measure, server.sockets[0].getsockname())

with tuned_allocator():
    asyncio.run(main())
"""


def test_connection_retains_little_after_a_large_request_and_response(files):
    output = subprocess.check_output([sys.executable, "-c", ECHO, files.cert, files.key, files.ca])
    assert int(output) < 256, "KiB per connection"
