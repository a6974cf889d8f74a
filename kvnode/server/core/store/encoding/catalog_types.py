"""The classes of the catalog's records. Import them from ``catalog``, which encodes them.

They have their own module because it must not be compiled: validation and decoding read their type hints.
"""

from typing import Final, NamedTuple

from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.encoding.validation import Int63, Name, NonEmptyName, Signed

CRITICAL: Final = "critical"

Pairs = tuple[tuple[str, str], ...]


class Node(NamedTuple):
    """One node of the catalog."""

    node_id: str
    """A UUID, or empty."""
    name: NonEmptyName
    address: str
    tagged_addresses: Pairs = ()
    meta: Pairs = ()
    create_index: Signed = 0
    modify_index: Signed = 0


@since(
    former_node=Feature.CLUSTER_NODE,
    via_cluster=Feature.CLUSTER_NODE,
    source=Feature.SHARED_IDS,
    displaced=Feature.SHARED_IDS,
)
class Service(NamedTuple):
    """One instance of a service."""

    node: NonEmptyName
    service_id: NonEmptyName
    """Unique on its node."""
    name: NonEmptyName
    tags: tuple[str, ...] = ()
    address: str = ""
    """If empty, the node's address applies."""
    tagged_addresses: tuple[tuple[str, str, Signed], ...] = ()
    """Name, address, port."""
    meta: Pairs = ()
    port: Signed = 0
    weights: tuple[Signed, Signed] = (1, 1)
    """The weights while passing and while warning."""
    enable_tag_override: bool = False
    create_index: Signed = 0
    modify_index: Signed = 0
    former_node: Name = ""
    """On the cluster's node: the member that handed the instance over, and may take it back."""
    via_cluster: bool = False
    """On a member: the instance and the cluster's instance with the same ID and name replace each other."""
    source: Name = ""
    """On the cluster's node: the IP address from which the instance was registered, if that is its own."""
    displaced: tuple[str, ...] = ()
    """The ``source`` of each earlier instance with this ID. Requests from there leave this one alone."""


@since(
    disable_redirects=Feature.CHECK_OPTIONS,
    tls_server_name=Feature.CHECK_OPTIONS,
    tcp_use_tls=Feature.CHECK_OPTIONS,
    success_before_passing=Feature.CHECK_OPTIONS,
    failures_before_warning=Feature.CHECK_OPTIONS,
    failures_before_critical=Feature.CHECK_OPTIONS,
    udp=Feature.MORE_CHECK_TYPES,
    grpc=Feature.MORE_CHECK_TYPES,
    grpc_use_tls=Feature.MORE_CHECK_TYPES,
    h2ping=Feature.MORE_CHECK_TYPES,
    h2ping_use_tls=Feature.MORE_CHECK_TYPES,
    alias_node=Feature.MORE_CHECK_TYPES,
    alias_service=Feature.MORE_CHECK_TYPES,
    is_remote=Feature.REMOTE_CHECKS,
)
class CheckDefinition(NamedTuple):
    """The target and schedule of a health check. All defaults mean that the status is updated
    externally.
    """

    http: str = ""
    """A URL."""
    method: str = ""
    header: tuple[tuple[str, tuple[str, ...]], ...] = ()
    body: str = ""
    tls_skip_verify: bool = False
    tcp: str = ""
    """``host:port``."""
    interval_ns: Int63 = 0
    timeout_ns: Int63 = 0
    deregister_ns: Int63 = 0
    """Deregister the service after the check has been critical for this long. 0 disables this."""
    ttl_ns: Int63 = 0
    disable_redirects: bool = False
    """Treat a redirect as the final response."""
    tls_server_name: str = ""
    """The name expected in the server's certificate. Defaults to the target host."""
    tcp_use_tls: bool = False
    success_before_passing: Int63 = 0
    """Consecutive successes required before the check passes again. 0 acts as 1."""
    failures_before_warning: Int63 = 0
    """Consecutive failures before the status becomes ``warning``. 0 skips that status."""
    failures_before_critical: Int63 = 0
    udp: str = ""
    """``host:port``."""
    grpc: str = ""
    """``host:port`` or ``host:port/service``."""
    grpc_use_tls: bool = False
    h2ping: str = ""
    """``host:port``."""
    h2ping_use_tls: bool = False
    alias_node: Name = ""
    """The node whose health an alias check follows. Empty means the check's own node."""
    alias_service: Name = ""
    """The ID of the service that an alias check follows. Empty means only the node."""
    is_remote: bool = False
    """True if another host registered the check. It then may not probe loopback or link-local addresses."""


NO_DEFINITION: Final = CheckDefinition()


@since(
    shared_id=Feature.SHARED_IDS,
    source=Feature.SHARED_IDS,
    own_reason=Feature.ID_MAINTENANCE,
    id_reason=Feature.ID_MAINTENANCE,
)
class Check(NamedTuple):
    """One health check, of a node or of a service."""

    node: NonEmptyName
    check_id: NonEmptyName
    """Unique on its node."""
    name: str
    status: str = CRITICAL
    """``passing``, ``warning``, ``critical``, or any string that was registered through the catalog API."""
    notes: str = ""
    output: str = ""
    service_id: Name = ""
    """Empty for a node check."""
    service_name: str = ""
    service_tags: tuple[str, ...] = ()
    type: str = ""
    """A type in ``kvnode.server.core.catalog.check_kinds``, ``ttl``, ``script``, ``maintenance`` or empty."""
    definition: CheckDefinition = NO_DEFINITION
    is_local: bool = False
    """True if the check was registered through the agent API or by the leader. The cluster runs such a
    check and does not expose its definition. Other checks are updated by the client that registered
    them.
    """
    create_index: Signed = 0
    modify_index: Signed = 0
    shared_id: Name = ""
    """The ID under which the check was registered, if another instance has registered that ID too."""
    source: Name = ""
    """For a check of the cluster without a service: the IP address from which it was registered."""
    own_reason: str = ""
    """For maintenance of the cluster's instance: the reason, if it was enabled for this instance alone."""
    id_reason: str = ""
    """For maintenance of the cluster's instance: the reason, if it was enabled for the service ID."""


Record = Node | Service | Check


@since(Feature.CATALOG_TRANSACTIONS)
class AnyRecord(NamedTuple):
    """A union of node, service and check. Exactly one field is set."""

    node: Node | None = None
    service: Service | None = None
    check: Check | None = None

    @classmethod
    def of(cls, record: Record) -> AnyRecord:
        """Wrap a node, service or check."""
        match record:
            case Node():
                return cls(node=record)
            case Service():
                return cls(service=record)
            case Check():
                return cls(check=record)

    @property
    def one(self) -> Record:
        """The field that is set."""
        found = self.node or self.service or self.check
        assert found is not None, "one field must be set"
        return found
