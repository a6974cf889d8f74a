"""Finds the services and checks that a registration would replace or hide, for the ACLs (decision 0018).

An ID is unique on its node. The cluster's address, however, serves the records of ``_cluster`` together with
those that had to stay on a server (``Service.via_cluster``), and there one would hide another with its ID.

A token must be allowed to write every conflicting record. The entry repeats the search, because two
registrations can race (``Permitted.owners``). Any change to these rules therefore needs a feature level.
"""

from typing import NamedTuple

from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.cluster_node import read_front_nodes
from kvnode.server.core.store.commands.permissions import (
    Permission,
    check_permission,
    service_permission,
)
from kvnode.server.core.store.commands.shared_ids import renamed_checks
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, Check, Service, fold
from kvnode.server.core.store.encoding.records import named
from kvnode.server.core.store.engine import RowSource


class IdConflict(NamedTuple):
    """An ID of a registration that a stored record has too."""

    kind: str
    """``service`` or ``check``."""
    record_id: str
    owner: Permission
    """The permission to write the stored record."""
    is_at_cluster_address: bool


def conflicts_of(command: Register, source: RowSource) -> list[IdConflict]:
    """Return the conflicts of a registration, including those with its own earlier records."""
    catalog = CatalogReader(source)
    conflicts: list[IdConflict] = []
    service, checks = command.service, list(command.checks)
    if service is not None:
        is_shared = _is_at_cluster_address(service.node, service)
        conflicts += [
            named(IdConflict, ("service", service.service_id, owner, is_shared))
            for owner in _service_owners(source, service)
        ]
        if service.via_cluster:  # the checks that it keeps come to the cluster's address with it
            stored = catalog.checks_of(service.node, service.service_id)
            checks += [each for each in stored if not (command.replace_checks and each.is_local)]
    for check in checks:
        parent = service
        if parent is None or fold(parent.service_id) != fold(check.service_id):
            parent = catalog.service(check.node, check.service_id)
        is_shared = _is_at_cluster_address(check.node, parent)
        conflicts += [
            named(IdConflict, ("check", check.check_id, owner, is_shared))
            for owner in _check_owners(source, check, parent)
        ]
    return conflicts


def _nodes_at_cluster_address(source: RowSource) -> list[str]:
    return [CLUSTER_NODE, *read_front_nodes(source.get)]


def _service_owners(source: RowSource, service: Service) -> list[Permission]:
    catalog = CatalogReader(source)
    replaced = [catalog.service(service.node, service.service_id), catalog.claimed_by(service)]
    owners = [service_permission(each) for each in replaced if each is not None]
    if not _is_at_cluster_address(service.node, service):
        return owners
    others = [
        service_permission(holder)
        for node in _nodes_at_cluster_address(source)
        if (holder := catalog.service(node, service.service_id))
        and _is_at_cluster_address(holder.node, holder)
    ]
    return owners + _unless_among(service_permission(service), others)


def _check_owners(source: RowSource, check: Check, service: Service | None) -> list[Permission]:
    catalog = CatalogReader(source)
    replaced = catalog.check(check.node, check.check_id)
    owners = [] if replaced is None else [check_permission(catalog, replaced)]
    if not _is_at_cluster_address(check.node, service):
        return owners
    holders = [
        holder
        for node in _nodes_at_cluster_address(source)
        if (holder := catalog.check(node, check.check_id))
        and _is_at_cluster_address(node, catalog.service(node, holder.service_id))
    ]
    # A check that lost its ID to a later registration is renamed, but its client still reaches it
    # by that ID. There can be many, so scan them only if no check holds the ID now. Otherwise the
    # registration of the current holder has already been authorized against them.
    holders = holders or renamed_checks(source, check.check_id)
    own = service_permission(service) if service else check_permission(catalog, check)
    return owners + _unless_among(own, [check_permission(catalog, each) for each in holders])


def _unless_among(own: Permission, owners: list[Permission]) -> list[Permission]:
    """Exempt an owner that already uses the ID, so that an existing conflict locks out neither side."""
    return [] if own in owners else owners


def _is_at_cluster_address(node: str, service: Service | None) -> bool:
    return node == CLUSTER_NODE or (service is not None and service.via_cluster)
