"""What the kernel is to do for a connection, both between nodes and from clients."""

from __future__ import annotations

import socket
from typing import Final

SILENCE_MAX_MS: Final = 8000
"""For how long the other host may leave what was sent unacknowledged. The process there may take longer to
answer."""


def notice_lost_host(sock: socket.socket) -> None:
    """Let the connection break soon after the other host is gone (Linux); send small messages at once."""
    options = [(socket.IPPROTO_TCP, "TCP_NODELAY", 1), (socket.SOL_SOCKET, "SO_KEEPALIVE", 1)]
    options += [
        (socket.IPPROTO_TCP, "TCP_KEEPIDLE", 5),
        (socket.IPPROTO_TCP, "TCP_KEEPINTVL", 1),
        (socket.IPPROTO_TCP, "TCP_KEEPCNT", 3),
        (socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", SILENCE_MAX_MS),
    ]
    for level, name, value in options:
        option = getattr(socket, name, None)
        if option is not None:
            try:
                sock.setsockopt(level, option, value)
            except OSError:
                return  # it is closing already, and its owner will hear of that
