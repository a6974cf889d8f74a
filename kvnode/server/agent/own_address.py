"""Chooses the address to advertise for a node that listens on all addresses."""

import socket
from contextlib import suppress
from functools import cache
from typing import Final

from kvnode.common.net.addresses import listen_hosts, parse_address
from kvnode.server.config import Config, SettingError, interfaces
from kvnode.server.config.protections import is_loopback

_LOOPBACK: Final = "127.0.0.1"


def own_address(config: Config) -> str:
    """Return the address of the default route, or else of the route to a peer, or else the only one.

    Without a default route, the first call blocks while it resolves the names in ``retry_join``.

    Raises:
        SettingError: No address is evidently the one that other hosts reach.
        OSError: The node has peers on other hosts, but this one has no address yet.
    """
    default = interfaces.outgoing_address(socket.AF_INET, socket.AF_INET6)
    hosts = _peer_hosts(config)
    if not is_loopback(default) or (hosts and all(map(is_loopback, hosts))):
        return default
    has_ipv6 = listen_hosts(config.bind) != ["0.0.0.0"]
    has_remote_peer = False
    for host in hosts:
        for peer in _remote_addresses(host):
            has_remote_peer = True
            if (has_ipv6 or ":" not in peer) and (source := interfaces.source_address(peer)):
                return source
    candidates = [ip for ip in interfaces.interface_addresses().values() if not is_loopback(ip)]
    if len(candidates) == 1:
        return candidates[0]
    problem = (
        "--advertise: required, because this host has neither a default route nor a route to a peer. Set it "
        "to the address at which the other nodes reach this one"
    )
    if candidates:
        raise SettingError(f"{problem}, such as {' or '.join(candidates)}")
    expects_peers = hosts or config.join_srv or config.bootstrap_expect > 1 or config.read_replica
    if has_remote_peer or (has_ipv6 and expects_peers):  # the candidates omit IPv6
        raise OSError(problem)  # unlike a setting, this may be resolved by the next start
    return _LOOPBACK


def _peer_hosts(config: Config) -> list[str]:
    hosts = []
    for value in config.retry_join:
        with suppress(ValueError):  # discovery reports an invalid address
            hosts.append(parse_address(value, config.peer_port).host)
    return hosts


@cache
def _remote_addresses(host: str) -> list[str]:
    """Resolve a peer's name, IPv4 first. Debian resolves a host's own name to loopback; that is omitted."""
    try:
        records = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return []
    addresses = [str(record[4][0]) for record in records]
    return sorted(
        (each for each in addresses if not is_loopback(each)), key=lambda each: ":" in each
    )
