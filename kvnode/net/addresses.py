"""Parses and writes ``host:port``. Pure: nothing is looked up."""

from __future__ import annotations

import ipaddress
import re
from typing import NamedTuple

PORT_MAX = 65535
SERF_PORT = 8301
"""Consul's gossip port, which its manifests give for joining."""
_URL = re.compile(r"[a-zA-Z][a-zA-Z0-9+.-]*://")
_NO_HOST = re.compile(r"[\s\[\]/\\\"'`<>{}|,;@?#$&*()=]")
"""Characters that are in no name and no IP. Names may hold more than DNS allows, such as underscores."""


class Address(NamedTuple):
    """A host, a name or an IP without brackets, and a port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_address(text: str, default_port: int | None = None) -> Address:
    """Parse ``host``, ``host:port``, ``[v6]``, ``[v6]:port`` or a bare IPv6 address.

    Args:
        text: What was written; spaces around it are ignored.
        default_port: Port where none is given; None means that one must be given.

    Raises:
        ValueError: No host, no port, or a port outside ``[0, 65535]``. The message shows the text.
    """
    stripped = text.strip()
    if _URL.match(stripped):
        raise ValueError(f"not an address, host:port is expected and no URL: {text!r}")
    if stripped.startswith("["):
        host, bracket, rest = stripped[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")):
            raise ValueError(f"not an address: {text!r}")
        port_text = rest[1:] if rest else None
    elif stripped.count(":") > 1:
        host, port_text = stripped, None  # an IPv6 address without brackets has no port
    else:
        host, colon, after = stripped.partition(":")
        port_text = after if colon else None
    if not host:
        raise ValueError(f"not an address, the host is missing: {text!r}")
    if not _is_host(host):
        raise ValueError(f"not an address, {host!r} is neither a host name nor an IP: {text!r}")
    return Address(host, _port(port_text, default_port, text))


def listen_hosts(text: str) -> list[str]:
    """Return the hosts to listen on; as in Consul, a text may hold several.

    ``::`` includes IPv4, which Python's event loops would leave out.
    ``*`` and an empty text mean every address.
    """
    hosts = [host.strip("[]") for host in re.split(r"[,\s]+", text) if host]
    if not hosts or "*" in hosts:
        return [""]
    return [*hosts, "0.0.0.0"] if "::" in hosts and "0.0.0.0" not in hosts else hosts


def beside_serf(address: Address, peer_port: int, serf_port: int = 0) -> Address | None:
    """Return the peer address of the node that Consul would join at ``address``.

    Args: address: An address as an operator wrote it. peer_port: This node's peer port; 0: unknown.
        serf_port: This node's setting of Consul's gossip port. Where it is set, the two ports of every node
        are taken to be as far apart as here; 0 or less: only ``SERF_PORT`` is a gossip port.

    Returns:
        The address, or None where the port of ``address`` is not a gossip port.
    """
    serf_port = max(0, serf_port)
    port = peer_port if address.port == (serf_port or SERF_PORT) else 0
    if serf_port and peer_port and not port:
        port = address.port + peer_port - serf_port
    if port in (0, address.port) or not 0 < peer_port <= PORT_MAX or not 0 < port <= PORT_MAX:
        return None
    return Address(address.host, port)


def is_ip(host: str) -> bool:
    """Whether this is an IP address, IPv6 without brackets; a zone (``%eth0``) may follow."""
    try:
        ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return True


def _is_host(host: str) -> bool:
    if ":" in host or re.fullmatch(r"\d+(\.\d+){3}", host):
        return is_ip(host)
    return host.isprintable() and not _NO_HOST.search(host)


def _port(port_text: str | None, default_port: int | None, text: str) -> int:
    if port_text is None:
        if default_port is None:
            raise ValueError(f"not an address, the port is missing: {text!r}")
        return default_port
    if not (port_text.isascii() and port_text.isdigit()) or int(port_text) > PORT_MAX:
        raise ValueError(f"not an address, the port is wrong: {text!r}")
    return int(port_text)
