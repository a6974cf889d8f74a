"""Ports for processes that tests start."""

import atexit
import socket
from collections.abc import Iterator
from functools import cache
from itertools import cycle, islice
from typing import Final

_PORTS: Final = range(12_000, 32_000)
"""Below Linux's ephemeral range, so that no other socket takes a node's port while the node is down."""
_BLOCK: Final = 500


@cache
def _own_ports() -> Iterator[int]:
    """Reserve a block of ports against other test processes, by holding its first port until exit."""
    lock = socket.socket(type=socket.SOCK_DGRAM)
    atexit.register(lock.close)
    for first in _PORTS[::_BLOCK]:
        try:
            lock.bind(("127.0.0.1", first))
        except OSError:
            continue
        return cycle(range(first + 1, first + _BLOCK))
    raise AssertionError("other test processes have reserved all ports")


def free_ports(count: int) -> list[int]:
    """Return consecutive ports that are free on 127.0.0.1 for TCP and UDP. Ports are reused as late as
    possible.
    """
    row: list[int] = []
    for port in islice(_own_ports(), 2 * _BLOCK):
        if row and port != row[-1] + 1:
            row = []
        row = [*row, port] if _is_free(port) else []
        if len(row) == count:
            return row
    raise AssertionError(f"no {count} free ports in a row on loopback")


def _is_free(port: int) -> bool:
    with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        try:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
