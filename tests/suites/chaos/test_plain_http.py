"""A timeout of the tests' HTTP client does not break its next connection."""

import asyncio
import socket
import ssl

from tests.support.chaos.rotation import Material, trusting
from tests.support.http.plain_http import open_streams
from tests.support.waiting import HANG_S, until


async def test_cancellation_at_the_end_of_a_handshake_frees_the_descriptor(tmp_path):
    class Cancelling(ssl.SSLObject):
        def do_handshake(self):
            super().do_handshake()
            task.cancel()

    client = trusting("first")
    client.sslobject_class = Cancelling
    files = Material(tmp_path).tls
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(files.cert, files.key)
    server.num_tickets = 0
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as sock:
        listener.settimeout(HANG_S)
        sock.setblocking(False)
        descriptor = sock.fileno()
        task = asyncio.create_task(open_streams(lambda: sock, *listener.getsockname(), client))
        accepted, _ = await asyncio.to_thread(listener.accept)
        with await asyncio.to_thread(server.wrap_socket, accepted, server_side=True):
            await until(lambda: task.cancelled() and sock.fileno() == -1)
            assert not asyncio.get_running_loop().remove_reader(descriptor)
