"""Keeps a caller on another host from making a node probe its loopback or link-local addresses.

A probe's output shows the page that it got, and services on those addresses often trust every request. A
registration is rejected if its target is evidently such an address. Otherwise its checks are marked, so that
each connection is tested after names and redirects have been resolved (``agent.checks.dialer``).
"""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_network
from typing import Final

from kvnode.common.net.api_error import ApiError
from kvnode.common.net.own_host import is_host_local, is_localhost, is_own_source, parse_ip
from kvnode.server.core.catalog.check_kinds import PROBED_TYPES, probed_hosts
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import Check

REASON: Final = (
    "a check from another host may not probe this node's loopback or link-local addresses"
)
_REMEDY: Final = (
    "use the service's own address, register the check on the node's host, or add the caller to "
    "local_checks_from"
)
_PROXY_HEADERS: Final = ("Forwarded", "X-Forwarded-For", "X-Forwarded-Proto", "X-Real-IP")


class RemoteChecks:
    """Applies the rule to the registrations that one node receives."""

    def __init__(self, trusted_networks: Sequence[str]) -> None:
        """``trusted_networks`` is the setting ``local_checks_from``."""
        self._trusted = [ip_network(cidr) for cidr in trusted_networks]

    def restricted(
        self,
        command: Register,
        address: str,
        headers: Mapping[str, str],
        probers: Iterable[str] = (),
    ) -> Register:
        """Return a caller's registration, with its probes marked if it is on another host.

        ``probers`` are the hosts of the other nodes that may run them.

        Raises:
            ApiError: The caller is on another host, and a target is a loopback or link-local address.
        """
        probes = [check for check in command.checks if check.type in PROBED_TYPES]
        if not probes or self._is_local(address, headers, probers):
            return command
        for check in probes:
            if any(map(is_host_local, probed_hosts(check.definition))):
                raise ApiError(400, f"Invalid check: {REASON}; {_REMEDY}")
        return command._replace(checks=tuple(map(_marked, command.checks)))

    def _is_local(self, address: str, headers: Mapping[str, str], probers: Iterable[str]) -> bool:
        try:
            if any(parse_ip(address) in network for network in self._trusted):
                return True
        except ValueError:
            return False
        if any(name in headers for name in _PROXY_HEADERS):  # a proxy on this host serves others
            return False
        return is_own_source(address) and all(
            is_localhost(host) or is_own_source(host) for host in probers
        )


def _marked(check: Check) -> Check:
    if check.type not in PROBED_TYPES:
        return check
    return check._replace(definition=check.definition._replace(is_remote=True))
