"""A UDP socket that responds from the address to which the query was sent (RFC 2181 §4.1).

On a wildcard address, the kernel would choose the source address by its routes, and the client would
discard the response. asyncio's datagram transports do not expose the destination of a datagram, so this
module uses ``recvmsg`` and ``sendmsg``.
"""

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvnode.common.scheduling.budget import TimeBudget

Send = Callable[[bytes], None]
_Control = tuple[int, int, bytes]
"""A control message: its level, type and data."""

_DATAGRAM_BYTES_MAX: Final = 65_535
_CONTROL_BYTES: Final = socket.CMSG_SPACE(20)
_ANY_INTERFACE: Final = bytes(4)


class UdpListener:
    """Passes each datagram to a handler, together with a function that sends the response."""

    def __init__(
        self, sock: socket.socket, handle: Callable[[bytes, Send], None], budget: TimeBudget
    ) -> None:
        """Start reading from a bound, non-blocking socket, which the listener then owns."""
        self._socket = sock
        self._handle = handle
        self._budget = budget
        self._loop = asyncio.get_running_loop()
        if sock.getsockname()[0] == "0.0.0.0":
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
        elif sock.getsockname()[0] == "::":
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        self._loop.add_reader(sock.fileno(), self._read)

    def close(self) -> None:
        """Close the socket. Later responses are dropped."""
        self._loop.remove_reader(self._socket.fileno())
        self._socket.close()

    def _read(self) -> None:
        """Handle at least one datagram, and more until the time budget is used up."""
        self._budget.left_s()  # starts the budget
        while True:
            try:
                message, control, _, client = self._socket.recvmsg(
                    _DATAGRAM_BYTES_MAX, _CONTROL_BYTES
                )
            except OSError:  # no datagram is waiting
                return
            self._handle(message, partial(self._send, client, control))
            if self._budget.left_s() <= 0:
                return

    def _send(self, client: Any, received: list[_Control], response: bytes) -> None:
        # A response is dropped instead of queued if the send buffer is full, and the client retries.
        try:  # noqa: SIM105  # ``suppress`` costs a microsecond
            self._socket.sendmsg([response], [_source(*item) for item in received], 0, client)
        except OSError:
            pass


def _source(level: int, kind: int, data: bytes) -> _Control:
    """Convert the destination of a query into the source of its response.

    The routes choose the interface, except for a link-local address, which is only valid on its own.
    """
    if level == socket.IPPROTO_IP:  # in_pktinfo: interface, source for sending, destination
        return level, kind, _ANY_INTERFACE + data[8:12] * 2
    is_link_local = data[0] == 0xFE and data[1] & 0xC0 == 0x80  # in6_pktinfo: address, interface
    return level, kind, data if is_link_local else data[:16] + _ANY_INTERFACE
