"""Finds the IP addresses of this machine."""

import fcntl
import socket
import struct
import sys
from contextlib import suppress
from typing import Final

_SIOCGIFADDR: Final = 0x8915 if sys.platform == "linux" else 0xC0206921
"""The number differs on macOS and FreeBSD, but the address has the same offset in ``struct ifreq``."""
_NAME_BYTES_MAX: Final = 15
_ROUTED: Final[dict[int, str]] = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}
"""Addresses that are reserved for documentation, but take the default route like any other."""


def interface_addresses() -> dict[str, str]:
    """Return the first IPv4 address of each interface that has one."""
    found = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        for _, name in socket.if_nameindex():
            request = struct.pack("256s", name.encode()[:_NAME_BYTES_MAX])
            with suppress(OSError):  # the interface has no IPv4 address
                reply = fcntl.ioctl(sock, _SIOCGIFADDR, request)
                found[name] = socket.inet_ntoa(reply[20:24])
    return found


def outgoing_address(*families: int) -> str:
    """Return the source address of this machine's outgoing packets, without sending any.

    The first of ``families`` that has a route is used. Without a route, the result is 127.0.0.1.
    """
    sources = (source_address(_ROUTED[family]) for family in families)
    return next(filter(None, sources), "127.0.0.1")


def source_address(destination: str) -> str:
    """Return the source address of the route to an IP address, or an empty string if there is no route."""
    family = socket.AF_INET6 if ":" in destination else socket.AF_INET
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((destination, 9))  # this sends nothing
        return str(probe.getsockname()[0])
    return ""
