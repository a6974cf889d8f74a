"""Commands that register and deregister nodes, services and checks. ``catalog_apply`` executes them."""

from typing import Annotated, Final, NamedTuple

from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.encoding.catalog import AnyRecord, Check, Node, Service
from kvnode.server.core.store.encoding.validation import Name, NonEmptyName, at_most

REGISTRATION_CHECKS_MAX: Final = 1024
"""Maximum number of checks in one registration."""
SHARED_SERVICE_ID: Final = 2
"""The result of a command whose ``sender`` shares a service ID with an instance at another address."""
SHARED_CHECK_ID: Final = 3
"""Added to the position of a check whose ID another client has registered, the result of a registration."""


@since(sender=Feature.SHARED_IDS)
class Register(NamedTuple):
    """Register a node, a service and checks atomically.

    Result: True, or ``Refused`` with an error message. Unchanged records keep their indexes and wake no
    watchers. The indexes in the given records are ignored.
    """

    node: NonEmptyName
    """Name of the node that the service and checks belong to."""
    record: Node | None = None
    """The node's record. If None, the node must exist and is left unchanged."""
    service: Service | None = None
    checks: Annotated[tuple[Check, ...], at_most(REGISTRATION_CHECKS_MAX)] = ()
    skip_node_update: bool = False
    """Ignore ``record`` if the node exists."""
    keep_status: bool = False
    """Preserve the status and output of existing checks, as agent registrations do."""
    replace_checks: bool = False
    """Remove the service's local checks that are not in ``checks``."""
    forced: bool = False
    """Allow the node name to pass to another node ID. The leader sets this for cluster members."""
    sender: Name = ""
    """The IP address of a client of the cluster's address, to which ``shared_ids`` applies. A successful
    result may then also be ``SHARED_SERVICE_ID``, or name a check (``SHARED_CHECK_ID``).
    """


@since(sender=Feature.SHARED_IDS)
class Deregister(NamedTuple):
    """Remove a check, a service with its checks, or a node with its services and checks.

    Result: True, even if nothing matched, but False if the node has handed the service to the cluster.
    Sessions that are bound to a removed check or node are invalidated.
    """

    node: NonEmptyName
    service_id: Name = ""
    check_id: Name = ""
    """Ignored unless ``service_id`` is empty."""
    if_critical: Name = ""
    """Deregister only if this check is critical. The leader sets it when a check has been critical too
    long.
    """
    keeps_unbound: bool = False
    """When removing a node, preserve its sessions that have no checks. The leader sets this when a
    member has left the cluster, because such sessions do not depend on the member.
    """
    sender: Name = ""
    """The client's IP address. A service that has displaced it stays; the result is ``SHARED_SERVICE_ID``."""


class UpdateCheck(NamedTuple):
    """Set the status and output of a local check. Result: True, or False if there is no such check."""

    node: NonEmptyName
    check_id: NonEmptyName
    type: str
    """The type that the check must have, such as ``ttl`` or ``http``."""
    status: str
    output: str


def as_register(wanted: AnyRecord) -> Register:
    """Return the ``Register`` command that is equivalent to setting a record."""
    match wanted.one:
        case Node() as node:
            return Register(node.name, node)
        case Service() as service:
            return Register(service.node, service=service)
        case Check() as check:
            return Register(check.node, checks=(check,))


def as_deregister(wanted: AnyRecord) -> Deregister:
    """Return the ``Deregister`` command that is equivalent to deleting a record."""
    match wanted.one:
        case Node() as node:
            return Deregister(node.name)
        case Service() as service:
            return Deregister(service.node, service_id=service.service_id)
        case Check() as check:
            return Deregister(check.node, check_id=check.check_id)
