"""Decides whether a request to the agent API means this node's services or the cluster's (decision 0018).

In Consul, a registration belongs to the agent that receives it. Behind a load balancer that agent is
arbitrary, so a request whose ``Host`` header is in ``cluster_hosts`` registers on the catalog node
``_cluster`` instead. When a server first serves that address, it also *hands over* the services that
clients have registered on it to ``_cluster`` (``agent.tasks.cluster_address``). One ID can thus exist both on
the receiving server and on ``_cluster``.

Invariant: in one request, an ID names at most one record. If two have the ID, the one that was registered
through the request's ``Host`` takes precedence. ``_CASES`` lists the resulting order for each ``Addressee``:

1. ``HOST``: ``cluster_hosts`` is empty. An ID names only the node's own record, as in Consul.
2. ``NODE``: the client chose this server, so the server's own record comes first. Next is a record that this
   server handed over, because its client never learned of the move. The cluster's other records are not in
   scope, because a client such as Nomad deregisters the unknown services on its agent.
3. ``CLUSTER``: first comes a record that arrived through the cluster's address but had to stay on this
   server (``reason_to_stay``), because its client can reach it nowhere else. Next is the cluster's record.
   The server's other records come last: they may still await the handover, but must not hide the cluster's.

A check follows its service, so a local instance that hides the cluster's instance also hides its checks. A
check of ``_cluster`` without a service is in scope only in case 3, and its membership checks never are.
``catalog.targets`` decides what happens to a request whose ID names nothing in its scope.

Example: an application registers ``web`` through the load balancer, and another one registers ``web`` at the
address of server n1. A heartbeat through the load balancer updates the cluster's instance, even if n1
receives it (case 3). A heartbeat to n1's address updates n1's instance (case 2). The list of services at n2's
address contains neither.
"""

import socket
from collections.abc import Iterable
from enum import Enum, auto
from typing import Final, NamedTuple

from kvnode.common.net.cluster_hosts import ClusterHosts
from kvnode.server.config import Config
from kvnode.server.config.listeners import http_listeners
from kvnode.server.core.catalog import advice
from kvnode.server.core.catalog.check_kinds import probed_hosts
from kvnode.server.core.catalog.findings import Finding, Findings
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import (
    CLUSTER_NODE,
    Check,
    Service,
    fold,
    is_membership_check,
)

_LOCAL_HOSTS: Final = frozenset({"", "localhost", "127.0.0.1", "::1", "0.0.0.0", "::"})
_KEPT_MAX: Final = 10_000


class Addressee(Enum):
    """The agent that a request is addressed to."""

    HOST = auto()
    """A node that does not serve the cluster's address."""
    NODE = auto()
    """A node that also serves the cluster's address. Its own address reaches the services it handed over."""
    CLUSTER = auto()


class _Origin(Enum):
    """How a record came to its catalog node."""

    ANY = auto()
    CLUSTER_ADDRESS = auto()
    """It arrived through the cluster's address, but had a reason to stay on the receiving node."""
    HANDED_OVER = auto()
    """The receiving node handed it to the cluster."""


_RECEIVER: Final = ""
_CASES: Final = {
    Addressee.HOST: ((_RECEIVER, _Origin.ANY),),
    Addressee.NODE: (
        (_RECEIVER, _Origin.ANY),
        (CLUSTER_NODE, _Origin.HANDED_OVER),  # its client never learned of the move
    ),
    Addressee.CLUSTER: (
        (_RECEIVER, _Origin.CLUSTER_ADDRESS),  # its client can reach it nowhere else
        (CLUSTER_NODE, _Origin.ANY),
        (_RECEIVER, _Origin.ANY),  # from a configuration file, or not handed over yet
    ),
}
"""The node and origin of the records that an ID can name, by addressee. The first match wins."""


class Scope(NamedTuple):
    """The services and checks that one request to the agent API can name."""

    node: str
    addressee: Addressee = Addressee.HOST

    @property
    def is_cluster(self) -> bool:
        """Whether the request is addressed to the cluster."""
        return self.addressee is Addressee.CLUSTER

    @property
    def nodes(self) -> tuple[str, ...]:
        """The catalog nodes that can hold records in this scope."""
        return (self.node,) if self.addressee is Addressee.HOST else (self.node, CLUSTER_NODE)

    def service(self, catalog: CatalogReader, service_id: str) -> Service | None:
        """Return the instance that an ID names, or None."""
        for node, origin in _CASES[self.addressee]:
            service = catalog.service(node or self.node, service_id)
            if service is not None and self._has_origin(service, origin):
                return service
        return None

    def check(self, catalog: CatalogReader, check_id: str) -> Check | None:
        """Return the check that an ID names, or None. A check has the origin of its service."""
        for node, origin in _CASES[self.addressee]:
            check = catalog.check(node or self.node, check_id)
            if check is not None and self._includes(catalog, check, origin):
                return check
        return None

    def _has_origin(self, service: Service, origin: _Origin) -> bool:
        match origin:
            case _Origin.ANY:
                return True
            case _Origin.CLUSTER_ADDRESS:
                return service.via_cluster
            case _Origin.HANDED_OVER:
                return fold(service.former_node) == fold(self.node)

    def _includes(self, catalog: CatalogReader, check: Check, origin: _Origin) -> bool:
        if check.node == CLUSTER_NODE:
            if not check.service_id:
                return self.is_cluster and not is_membership_check(check.check_id)
            # An instance that hides the cluster's also hides its checks.
            own = catalog.service(self.node, check.service_id)
            if own is not None and (own.via_cluster or not self.is_cluster):
                return False
        if origin is _Origin.ANY:
            return True
        service = catalog.service(check.node, check.service_id)
        return service is not None and self._has_origin(service, origin)

    def has(self, catalog: CatalogReader, record: Service | Check) -> bool:
        """Whether a record of one of ``nodes`` is the one that its ID names."""
        if self.addressee is Addressee.HOST:
            return True
        if isinstance(record, Service):
            return self.service(catalog, record.service_id) == record
        return self.check(catalog, record.check_id) == record


class Ownership:
    """Finds the scope of this node's requests.

    Attributes:
        hosts: The addresses of the cluster.
        findings: The mistakes of clients that this node has noticed.
        kept: The folded IDs of the services and sessions that clients have placed on this node since the
            cluster could own them, which the handover skips. None once the handover has finished.
    """

    def __init__(self, config: Config) -> None:
        self._node = config.node_name
        own_names = (config.node_name, config.advertise.partition(":")[0], socket.gethostname())
        self.hosts = ClusterHosts(config.cluster_hosts, filter(None, own_names))
        self.kept: set[bytes] | None = set()
        self.findings = Findings()
        self._http_ports = [listener.port for listener in http_listeners(config)]

    def scope(self, host: str) -> Scope:
        """Return the scope of a request with this ``Host`` header."""
        if not self.hosts:
            return Scope(self._node)
        return Scope(self._node, Addressee.CLUSTER if self.hosts.includes(host) else Addressee.NODE)

    def finding_for_miss(self, host: str, client: str) -> Finding | None:
        """Explain why a request to this node missed another server's ID, unless it chose this node."""
        entry = self.hosts.entry_for(host, self._http_ports, client)
        return advice.unlisted_host(host, entry) if entry else None

    def keep(self, record_id: str) -> None:
        """Exempt a service or session from the handover, because its client chose this node."""
        if self.kept is not None and len(self.kept) < _KEPT_MAX:
            self.kept.add(fold(record_id))


def reason_to_stay(service: Service | None, checks: Iterable[Check]) -> str:
    """Return why a registration depends on the node that receives it, or an empty string."""
    for check in checks:
        if check.type == "script" or any(
            host in _LOCAL_HOSTS for host in probed_hosts(check.definition)
        ):
            return advice.PROBES_LOCALHOST
    if service is not None and not service.address:
        return advice.NO_ADDRESS
    return ""


def lacks_address(service: Service, checks: Iterable[Check]) -> bool:
    """Whether clients would connect to a server instead of a service from the cluster's address.

    A service that probes ``localhost`` does run on the server's host.
    """
    return bool(service.port) and reason_to_stay(service, checks) == advice.NO_ADDRESS


def placed_on(node: str, command: Register) -> Register:
    """Return an agent's registration for another node."""
    return command._replace(
        node=node,
        service=command.service and command.service._replace(node=node),
        checks=tuple([check._replace(node=node) for check in command.checks]),
    )
