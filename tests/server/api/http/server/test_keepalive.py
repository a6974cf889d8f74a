"""The connections of clients have TCP keepalive, but no limit that would abort a slow reader."""

import asyncio
import socket

from kvnode.server.api.http.server.server import listen


async def test_accepted_connection_is_probed_every_30_seconds() -> None:
    accepted = asyncio.get_running_loop().create_future()

    class Protocol(asyncio.Protocol):
        def connection_made(self, transport) -> None:
            accepted.set_result(transport)

    listener = await listen("127.0.0.1", 0, Protocol, None)
    with socket.create_connection(("127.0.0.1", listener.port)):
        transport = await accepted
        sock = transport.get_extra_info("socket")
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        options = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_USER_TIMEOUT)
        assert [sock.getsockopt(socket.IPPROTO_TCP, each) for each in options] == [30, 30, 0]
        transport.close()
    listener.close()
    await listener.wait_closed()
