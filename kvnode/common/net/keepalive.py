"""TCP keepalive options for peer and client connections."""

import socket
from contextlib import suppress
from typing import Final

SILENCE_MAX_MS: Final = 8000
"""How long sent data may remain unacknowledged by the remote host. The remote process may take longer
than this to respond.
"""
CLIENT_PROBE_S: Final = 30
"""The interval of keepalive probes on a client's idle connection, as in Consul."""
_BUFFERED_BYTES: Final = 16 << 10
"""A receiver's kernel accepts a body of this size even while its process does not read."""


def enable_keepalive(sock: socket.socket) -> None:
    """Make a connection fail soon after the remote host disappears (Linux), and disable Nagle's
    algorithm.
    """
    options = [(socket.IPPROTO_TCP, "TCP_NODELAY", 1), (socket.SOL_SOCKET, "SO_KEEPALIVE", 1)]
    options += [
        (socket.IPPROTO_TCP, "TCP_KEEPIDLE", 5),
        (socket.IPPROTO_TCP, "TCP_KEEPINTVL", 1),
        (socket.IPPROTO_TCP, "TCP_KEEPCNT", 3),
        (socket.IPPROTO_TCP, "TCP_USER_TIMEOUT", SILENCE_MAX_MS),
    ]
    _set_options(sock, options)


def probe_idle_clients(listening: socket.socket) -> None:
    """Keep a NAT or firewall from forgetting the idle connections that a socket accepts.

    They inherit these options. ``TCP_USER_TIMEOUT`` is not set, because it would also abort a slow reader.
    """
    options = [
        (socket.SOL_SOCKET, "SO_KEEPALIVE", 1),
        (socket.IPPROTO_TCP, "TCP_KEEPIDLE", CLIENT_PROBE_S),
        (socket.IPPROTO_TCP, "TCP_KEEPINTVL", CLIENT_PROBE_S),
    ]
    _set_options(listening, options)


def _set_options(sock: socket.socket, options: list[tuple[int, str, int]]) -> None:
    """Set the options that this platform has."""
    for level, name, value in options:
        option = getattr(socket, name, None)
        if option is not None:
            try:
                sock.setsockopt(level, option, value)
            except OSError:
                return  # the socket is already closing, and its owner will be notified


def expect_body(sock: socket.socket, size: int) -> None:
    """Lift ``SILENCE_MAX_MS`` for a large request, or restore it for a small one.

    Linux also applies the limit to a live receiver that has paused reading, which would abort an upload.
    """
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        with suppress(OSError):  # the socket is already closing
            limit_ms = SILENCE_MAX_MS if size <= _BUFFERED_BYTES else 0
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, limit_ms)
