"""Tells requests to the cluster from requests to this node, by their ``Host`` header (decision 0018)."""

import ipaddress
import re
import socket
from collections.abc import Iterable, Sequence
from typing import Final

from kvnode.common.net.addresses import Address, is_ip, parse_address

ANY_HOST: Final = "*"
_ANY_PORT: Final = 0
_DEFAULT_PORTS: Final = (80, 443)
"""The ports that a ``Host`` header omits."""
_CACHED_MAX: Final = 256
_is_plain: Final = re.compile(r"[A-Za-z0-9_.:\[\]-]{1,260}").fullmatch


class ClusterHosts:
    """The hosts under which clients reach the cluster as a whole.

    Attributes:
        names: The listed host names with their ports, which the owner resolves for ``set_resolved``.
    """

    def __init__(self, hosts: Sequence[str], own_names: Iterable[str]) -> None:
        """``hosts`` is the setting ``cluster_hosts``, and ``own_names`` are the names of this node."""
        self._takes_any = ANY_HOST in hosts
        self._listed = [_parse(host) for host in hosts if host and host != ANY_HOST]
        self.names = [address for address in self._listed if not is_ip(address.host)]
        self._own_labels = {_first_label(name.lower()) for name in own_names if not is_ip(name)}
        self._resolved: dict[Address, list[Address]] = {}
        self._cache: dict[str, bool] = {}

    def __bool__(self) -> bool:
        return self._takes_any or bool(self._listed)

    def set_resolved(self, name: Address, addresses: Iterable[Address]) -> None:
        """Record the current IP addresses of one of ``names``."""
        self._resolved[name] = [_parse(str(address)) for address in addresses]
        self._cache.clear()

    def includes(self, header: str) -> bool:
        """Whether a request with this ``Host`` header is addressed to the cluster."""
        if header not in self._cache:
            if len(self._cache) >= _CACHED_MAX:
                self._cache.clear()
            try:
                self._cache[header] = self._includes(_parse(header))
            except ValueError:
                return False
        return self._cache[header]

    def entry_for(self, header: str, own_ports: Sequence[int], client: str) -> str:
        """Return the entry that would make a ``Host`` header an address of the cluster.

        The result is empty if the header is this node's own address, or is not safe to show to an operator.
        """
        if not _is_plain(header):
            return ""
        try:
            target = _parse(header)
        except ValueError:
            return ""
        if not self._is_own(target.host):
            return f"[{target.host}]" if ":" in target.host else target.host
        has_sidecar = _is_loopback(target.host) and not _is_loopback(client)
        if target.port in own_ports and not has_sidecar:
            return ""
        return str(Address(target.host, target.port or _DEFAULT_PORTS[0]))

    def _includes(self, target: Address) -> bool:
        if any(each.host == target.host and _has_port(each, target) for each in self._listed):
            return True
        # A resolver's search domains complete a name, so its leading labels reach the same address.
        implied = [each for each in self.names if each.host.startswith(target.host + ".")]
        implied += [
            each for found in self._resolved.values() for each in found if each.host == target.host
        ]
        implied = [each for each in implied if _has_port(each, target)]
        if any(each.port != _ANY_PORT for each in implied):  # a proxy on this machine
            return True
        return (self._takes_any or bool(implied)) and not self._is_own(target.host)

    def _is_own(self, host: str) -> bool:
        if is_ip(host):
            return _is_local_address(host)
        label = _first_label(host)
        # Kubernetes also names a pod by its address, as in 10-0-0-7.default.pod.
        for address in (label.replace("-", "."), label.replace("-", ":")):
            if is_ip(address):
                return _is_local_address(address)
        return any(f"{label}-".startswith(f"{own}-") for own in ("localhost", *self._own_labels))


def listed_hosts(hosts: Sequence[str]) -> list[str]:
    """Return the distinct hosts that ``cluster_hosts`` names, without their ports."""
    return list(dict.fromkeys(_parse(host).host for host in hosts if host and host != ANY_HOST))


def routable_hosts(hosts: Sequence[str]) -> list[str]:
    """Return the hosts in ``cluster_hosts`` that mean the same on every machine, without their ports.

    A name without a domain may be known only to a proxy, or within one Kubernetes namespace.
    """
    names = [_parse(host).host for host in hosts if host and host != ANY_HOST]
    return [name for name in names if _is_routable(name)]


def _is_routable(host: str) -> bool:
    if is_ip(host):
        return not ipaddress.ip_address(host).is_loopback
    return "." in host and "localhost" not in host.split(".")


def _parse(text: str) -> Address:
    host, port = parse_address(text, _ANY_PORT)
    return Address(
        str(ipaddress.ip_address(host)) if is_ip(host) else host.lower().rstrip("."), port
    )


def _is_loopback(host: str) -> bool:
    return ipaddress.ip_address(host).is_loopback if is_ip(host) else host == "localhost"


def _first_label(host: str) -> str:
    return host.partition(".")[0]


def _has_port(listed: Address, target: Address) -> bool:
    if target.port == _ANY_PORT and listed.port in _DEFAULT_PORTS:
        return True
    return listed.port in (_ANY_PORT, target.port)


def _is_local_address(ip: str) -> bool:
    """Whether an address belongs to this machine, which is the case if a socket can be bound to it."""
    try:
        with socket.socket(
            socket.AF_INET6 if ":" in ip else socket.AF_INET, socket.SOCK_DGRAM
        ) as probe:
            probe.bind((ip, 0))
    except OSError:
        return False
    return True
