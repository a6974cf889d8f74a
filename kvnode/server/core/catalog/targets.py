"""Finds the record that a request to the agent API is about, also outside its scope (decision 0018)."""

from itertools import islice
from typing import Final, NamedTuple

from kvnode.server.core.catalog.ownership import Addressee, Scope
from kvnode.server.core.catalog.removals import RecentRemovals
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.shared_ids import earlier_instance, renamed_id
from kvnode.server.core.store.encoding.catalog import (
    CLUSTER_NODE,
    MEMBER_SERVICE,
    Check,
    Service,
    check_key,
    fold,
    is_membership_check,
    service_key,
)

_SERVERS_MAX: Final = 32
"""The number of servers that are searched for a missing ID."""


class Target(NamedTuple):
    """The ID of a service or check in a request."""

    kind: type[Service] | type[Check]
    record_id: str
    scope: Scope
    sender: str
    """The client's IP address."""

    def in_scope(self, catalog: CatalogReader) -> Service | Check | None:
        """Return the record that the ID names in the request's scope, or None."""
        if self.kind is Service:
            service = self.scope.service(catalog, self.record_id)
            return self._senders_service(catalog, service) if self.scope.is_cluster else service
        check = self.scope.check(catalog, self.record_id)
        return self._senders_check(catalog, check) if self.scope.is_cluster else check

    def in_cluster(self, catalog: CatalogReader) -> Service | Check | None:
        """Return the cluster's record with the ID, or None."""
        if self.kind is Service:
            return self._senders_service(catalog, catalog.service(CLUSTER_NODE, self.record_id))
        if is_membership_check(self.record_id):
            return None
        return self._senders_check(catalog, catalog.check(CLUSTER_NODE, self.record_id))

    def _senders_service(self, catalog: CatalogReader, service: Service | None) -> Service | None:
        """Prefer the sender's own instance, if it was renamed because one elsewhere took its ID."""
        if service is not None and service.source == self.sender:
            return service
        return earlier_instance(catalog, self.record_id, self.sender) or service

    def _senders_check(self, catalog: CatalogReader, check: Check | None) -> Check | None:
        """Prefer the sender's own check, if it was renamed because an instance elsewhere took its ID."""
        if check is not None and (not check.shared_id or self._is_from_owner(catalog, check)):
            return check
        renamed = catalog.check(CLUSTER_NODE, renamed_id(self.record_id, self.sender))
        if renamed is not None and renamed.shared_id and self._is_from_owner(catalog, renamed):
            return renamed
        return check

    def _is_from_owner(self, catalog: CatalogReader, check: Check) -> bool:
        """Whether the request comes from the address of a check's instance."""
        service = service_of(catalog, check)
        return service is not None and self.sender in (service.source, service.address)

    def is_ambiguous(self, catalog: CatalogReader, check: Check) -> bool:
        """Whether the request may mean another instance's check that had the same ID."""
        if not check.shared_id or fold(check.shared_id) != fold(check.check_id):
            return False
        neighbor = catalog.check(check.node, renamed_id(check.check_id, self.sender))
        return neighbor is not None or not self._is_from_owner(catalog, check)

    def on_other_server(self, catalog: CatalogReader) -> Service | Check | None:
        """Return another server's record with the ID, or None."""
        find = catalog.service if self.kind is Service else catalog.check
        for server in islice(catalog.each_service_named(None, MEMBER_SERVICE), _SERVERS_MAX):
            if server is not None and fold(server.node) != fold(self.scope.node):
                record = find(server.node, self.record_id)
                if record is not None:
                    return record
        return None

    def fallback(self, catalog: CatalogReader, removals: RecentRemovals) -> Service | Check | None:
        """Return the cluster's record that an ID names because the addressed node lacks it, or None.

        The catalog must be current. The client means a record of its own instead if this node has just
        removed one, or if it may have failed over from another server that has one.
        """
        record = self.in_cluster(catalog) if self.scope.addressee is Addressee.NODE else None
        if record is None:
            return None
        node = self.scope.node
        key = service_key if self.kind is Service else check_key
        if removals.includes(key(node, self.record_id)):
            return None
        if removals.includes(service_key(node, record.service_id)):
            return None
        if catalog.service(node, record.service_id) is not None:
            return None  # the node's own instance hides the checks of the cluster's
        rival = self.on_other_server(catalog)
        if rival is None:
            return record
        service = service_of(catalog, rival)
        return record if service is not None and service.via_cluster else None


def service_of(catalog: CatalogReader, record: Service | Check) -> Service | None:
    """Return the instance that a record belongs to, or None for a check without a service."""
    if isinstance(record, Service):
        return record
    return catalog.service(record.node, record.service_id)
