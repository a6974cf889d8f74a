"""Resolves Consul's address templates, such as ``{{ GetInterfaceIP "eth0" }}``.

Consul's manifests use them where the address is known only at startup. The go-sockaddr templates that
are common in manifests are supported, for IPv4 only, and give the same result as in Consul.
"""

from __future__ import annotations

import fcntl
import ipaddress
import re
import socket
import struct
from contextlib import suppress
from typing import Final

from kvnode.errors import SettingError

_TEMPLATE: Final = re.compile(
    r'\{\{-?\s*(?:(GetPrivateIP|GetPublicIP)|GetInterfaceIP\s+["`]([^"`]+)["`])\s*-?\}\}'
)
_SIOCGIFADDR: Final = 0x8915
_NAME_BYTES_MAX: Final = 15
_ROUTED: Final[dict[int, str]] = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}
"""Addresses that are reserved for documentation, but take the default route like any other."""


def resolve_address_template(template: str, where: str) -> str:
    """Return the address that a template resolves to.

    Raises:
        SettingError: The template is unsupported or matches no address. The message begins with
            ``where``.
    """
    match = _TEMPLATE.fullmatch(template)
    if match is None:
        raise SettingError(
            f"{where}: {template!r}: the supported templates are GetPrivateIP, GetPublicIP and "
            'GetInterfaceIP "name"'
        )
    which, name = match.groups()
    found = interface_addresses()
    if name:
        addresses = [ip for interface, ip in found.items() if interface == name]
        if not addresses:
            known = ", ".join(f"{interface} ({ip})" for interface, ip in found.items())
            raise SettingError(
                f"{where}: no interface {name} with an IPv4 address; available: {known}"
            )
        return addresses[0]
    wants_public = which == "GetPublicIP"
    for ip in (outgoing_address(socket.AF_INET), *found.values()):
        address = ipaddress.ip_address(ip)
        if not address.is_loopback and address.is_global == wants_public:
            return ip
    raise SettingError(f"{where}: {template!r}: this machine has no such IPv4 address")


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
    for family in families:
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((_ROUTED[family], 9))
            return str(probe.getsockname()[0])
    return "127.0.0.1"
