"""An idle TLS connection does not retain the memory of its largest message."""

import pytest

from tests.support.memory import measure_in_process, needs_glibc

pytestmark = [pytest.mark.slow, needs_glibc]

# The process's memory is measured, because OpenSSL does not report the capacity of a buffer.
ECHO = """
import asyncio, os, socket, ssl, sys
from kvnode.common.process.allocator import tuned_allocator
from kvnode.common.tls.transport import TlsTransport
from tests.support.memory import private_kib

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

CATCH_UP = """
import asyncio, sys
from kvnode.common.process.allocator import tuned_allocator
from kvnode.common.tls.contexts import TlsFiles, build
from kvnode.server.replication.transport.peer_tls import PeerTls
from tests.support.memory import private_kib
from tests.support.waiting import HANG_S
from tests.support.transports import PATIENT
from tests.support.transports import Net

async def main():
    net, contexts = Net(), build(TlsFiles(cert=sys.argv[1], key=sys.argv[2], ca=sys.argv[3]))
    a, b = await net.pair(tls=PeerTls(lambda: contexts), settings=PATIENT)
    b.recorder.respond = lambda method, payload: len(payload)
    before = private_kib()
    assert await net.request(a, "b", "m", bytes(6 << 20), HANG_S) == (6 << 20, None)
    print(private_kib() - before)

with tuned_allocator():
    asyncio.run(main())
"""


@pytest.mark.gate
def test_peers_retain_little_after_a_large_frame(files):
    assert measure_in_process(CATCH_UP, files.cert, files.key, files.ca) < 3000, "KiB"


def test_connection_retains_little_after_a_large_request_and_response(files):
    assert measure_in_process(ECHO, files.cert, files.key, files.ca) < 256, "KiB per connection"
