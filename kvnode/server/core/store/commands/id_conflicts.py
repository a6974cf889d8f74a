"""Finds the services and checks that a registration would replace or hide, for the ACLs (decision 0018).

An ID is unique on its node. The cluster's address, however, serves the records of ``_cluster`` together with
those that had to stay on a server (``Service.via_cluster``), and there one would hide another with its ID.

A token must be allowed to write every conflicting record. The entry repeats the search, because two
registrations can race (``Permitted.owners``). Any change to these rules therefore needs a feature level.
"""

from collections.abc import Iterator
from typing import NamedTuple

from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.cluster_node import read_front_nodes
from kvnode.server.core.store.commands.permissions import Access, Permission, check_permission
from kvnode.server.core.store.commands.shared_ids import renamed_checks
from kvnode.server.core.store.encoding.catalog import CLUSTER_NODE, Check, Service, fold
from kvnode.server.core.store.engine import RowSource


class IdConflict(NamedTuple):
    """An ID of a registration that a stored record has too."""

    kind: str
    """``service`` or ``check``."""
    record_id: str
    owner: Permission
    """The permission to write the stored record."""
    is_at_cluster_address: bool


def conflicts_of(command: Register, source: RowSource) -> Iterator[IdConflict]:
    """Yield the conflicts of a registration, including those with its own earlier records."""
    catalog = CatalogReader(source)
    nodes = [CLUSTER_NODE, *read_front_nodes(source.get)]
    service, checks = command.service, list(command.checks)
    if service is not None:
        for owner in _service_owners(catalog, nodes, service):
            yield IdConflict(
                "service", service.service_id, owner, _is_at_cluster_address(service.node, service)
            )
        if service.via_cluster:  # the checks that it keeps come to the cluster's address with it
            stored = catalog.checks_of(service.node, service.service_id)
            checks += [each for each in stored if not (command.replace_checks and each.is_local)]
    for check in checks:
        parent = service
        if parent is None or fold(parent.service_id) != fold(check.service_id):
            parent = catalog.service(check.node, check.service_id)
        for owner in _check_owners(source, nodes, check, parent):
            yield IdConflict(
                "check", check.check_id, owner, _is_at_cluster_address(check.node, parent)
            )


def _service_owners(
    catalog: CatalogReader, nodes: list[str], service: Service
) -> Iterator[Permission]:
    replaced = (catalog.service(service.node, service.service_id), catalog.claimed_by(service))
    yield from map(_to_write, filter(None, replaced))
    if _is_at_cluster_address(service.node, service):
        holders = filter(None, [catalog.service(node, service.service_id) for node in nodes])
        owners = [_to_write(each) for each in holders if _is_at_cluster_address(each.node, each)]
        yield from _unless_among(_to_write(service), owners)


def _check_owners(
    source: RowSource, nodes: list[str], check: Check, service: Service | None
) -> Iterator[Permission]:
    catalog = CatalogReader(source)
    if replaced := catalog.check(check.node, check.check_id):
        yield check_permission(catalog, replaced)
    if not _is_at_cluster_address(check.node, service):
        return
    holders = [
        holder
        for node in nodes
        if (holder := catalog.check(node, check.check_id))
        and _is_at_cluster_address(node, catalog.service(node, holder.service_id))
    ]
    # A check that lost its ID to a later registration is renamed, but its client still reaches it
    # by that ID. There can be many, so scan them only if no check holds the ID now. Otherwise the
    # registration of the current holder has already been authorized against them.
    holders = holders or renamed_checks(source, check.check_id)
    own = _to_write(service) if service else check_permission(catalog, check)
    yield from _unless_among(own, [check_permission(catalog, holder) for holder in holders])


def _unless_among(own: Permission, owners: list[Permission]) -> list[Permission]:
    """Exempt an owner that already uses the ID, so that an existing conflict locks out neither side."""
    return [] if own in owners else owners


def _is_at_cluster_address(node: str, service: Service | None) -> bool:
    return node == CLUSTER_NODE or (service is not None and service.via_cluster)


def _to_write(service: Service) -> Permission:
    return Permission("service", Access.WRITE, service.name.encode())
