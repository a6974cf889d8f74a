"""Merges the catalog, the ACLs and the prepared queries of a complete restore with the current state.

The catalog and the prepared queries are replaced, with one exception: a cluster member keeps its node, its
services and its checks. In Consul, an agent registers them again after a restore; for a kvnode agent, the
catalog is the only copy. ``AclMode`` selects what happens to the ACLs.

These rules decide what a log entry does, so they must not change without a new feature level. The node that
proposes a restore decides which rows are staged (``kvnode.server.api.backup``).
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Final

from kvnode.server.core.store.commands.acl import ACL_INDEX
from kvnode.server.core.store.encoding.catalog import (
    CHECK_INDEX,
    CRITICAL,
    EXTINCTION_INDEX,
    MEMBER_CHECK,
    NODE_INDEX,
    SERVICE_INDEX,
    Check,
    Node,
    Service,
    check_key,
    checks_of,
    decode_check,
    decode_node,
    decode_service,
    fold,
)
from kvnode.server.core.store.encoding.records import (
    ACL,
    BY_NAME,
    BY_SERVICE,
    CHECKS,
    INDEXES,
    NODES,
    SERVICES,
    Session,
    encode_tombstone,
    find,
    key_range,
)
from kvnode.server.core.store.engine import EngineSnapshot, Rows, scan_in_chunks

RESET_INDEXES: Final = (NODE_INDEX, SERVICE_INDEX, CHECK_INDEX, EXTINCTION_INDEX, ACL_INDEX)
"""The indexes of reads that a complete restore sets to its own index, besides one per service name."""
_QUERY_ROWS: Final = (ACL + b"query\0", ACL + b"query-name\0")
"""Prepared queries share the table of the ACLs."""


class AclMode(IntEnum):
    """What a complete restore does with the ACLs. The numbers are stored in the log."""

    KEEP = 0
    """Keep the cluster's ACLs, and ignore staged ones."""
    ADD = 1
    """Keep the cluster's ACLs, and add the staged rows that it does not have."""
    REPLACE = 2
    """Use only the staged ACLs."""


def is_member(get: Callable[[bytes], bytes | None], node: str) -> bool:
    """Return whether the leader registered this node of the catalog as a cluster member."""
    check = find(get, check_key(node, MEMBER_CHECK), decode_check)
    return check is not None and check.is_local


class CatalogMerge:
    """Writes the catalog and the ACL table of the restored state.

    Call ``keep``, then ``add`` for each staged row (nodes before services before checks), then ``finish``.
    """

    def __init__(
        self, source: EngineSnapshot, acls: AclMode, put: Callable[[bytes, bytes], None]
    ) -> None:
        """Merge with ``source``, the state before the restore. ``put`` writes one row of the new state."""
        self._source = source
        self._acls = acls
        self._put = put
        self._members: set[bytes] = set()
        self._member_ids: set[str] = set()
        self._staged_nodes: dict[bytes, bool] = {}
        """Whether each staged node was restored, by folded name."""
        self._restored_services: set[bytes] = set()
        self._service_names: set[bytes] = set()
        self._is_critical: dict[bytes, bool] = {}
        """Whether each check of the new state is critical, by folded node and ID."""

    def keep(self) -> None:
        """Copy the rows that survive the restore."""
        if self._acls != AclMode.REPLACE:
            for raw, record in self._rows(ACL, b""):
                if not raw.startswith(_QUERY_ROWS):
                    self._put(raw, record)
        for raw, record in self._rows(NODES, b""):
            node = decode_node(raw, record)
            if is_member(self._source.get, node.name):
                self._put(raw, record)
                self._keep_member(node)

    def _keep_member(self, node: Node) -> None:
        self._members.add(fold(node.name))
        if node.node_id:
            self._member_ids.add(node.node_id)
        prefix = fold(node.name) + b"\0"
        for raw, record in self._rows(SERVICES, prefix):
            self._put_service(raw, record, decode_service(raw, record))
        for raw, record in self._rows(CHECKS, prefix):
            self._put_check(raw, record, decode_check(raw, record))

    def add(self, raw: bytes, record: bytes) -> None:
        """Write a staged row, unless it conflicts with a kept row or its node or service is missing.

        Raises:
            CorruptLog: The row cannot be decoded.
        """
        table = raw[:1]
        if table == ACL:
            if raw.startswith(_QUERY_ROWS) or self._accepts_acl(raw):
                self._put(raw, record)
        elif table == NODES:
            node = decode_node(raw, record)
            is_free = raw[1:] not in self._members and node.node_id not in self._member_ids
            self._staged_nodes[raw[1:]] = is_free
            if is_free:
                self._put(raw, record)
        elif table == SERVICES:
            service = decode_service(raw, record)
            if self._can_restore_on(raw, service.node):
                self._restored_services.add(raw[1:])
                self._put_service(raw, record, service)
        else:
            check = decode_check(raw, record)
            service_id = check.service_id
            has_service = not service_id or fold(check.node, service_id) in self._restored_services
            if has_service and self._can_restore_on(raw, check.node):
                self._put_check(raw, record, check)

    def _accepts_acl(self, raw: bytes) -> bool:
        if self._acls == AclMode.ADD:
            return self._source.get(raw) is None
        return self._acls == AclMode.REPLACE

    def _can_restore_on(self, raw: bytes, node: str) -> bool:
        """Return whether the row's node was restored, or is a member that has no row with this ID."""
        is_restored = self._staged_nodes.get(fold(node))
        if is_restored is not None:
            return is_restored
        return fold(node) in self._members and self._source.get(raw) is None

    def ends(self, session: Session) -> bool:
        """Return whether a staged session is bound to a critical check, or to one that a member removed."""
        is_on_member = fold(session.node) in self._members
        return any(
            self._is_critical.get(fold(session.node, name), is_on_member)
            for name in checks_of(session)
        )

    def finish(self, index: int) -> None:
        """Set the index of every catalog, ACL and query read to ``index``, so that all watchers wake."""
        services = [b"service." + name for name in self._service_names]
        for name in sorted([*map(fold, RESET_INDEXES), *services]):
            self._put(INDEXES + name, encode_tombstone(INDEXES + name, index))

    def _put_service(self, raw: bytes, record: bytes, service: Service) -> None:
        self._service_names.add(fold(service.name))
        self._put(raw, record)
        self._put(BY_NAME + fold(service.name) + b"\0" + raw[1:], b"")

    def _put_check(self, raw: bytes, record: bytes, check: Check) -> None:
        self._is_critical[raw[1:]] = check.status == CRITICAL
        self._put(raw, record)
        self._put(BY_SERVICE + fold(check.node, check.service_id, check.check_id), b"")

    def _rows(self, table: bytes, prefix: bytes) -> Rows:
        return scan_in_chunks(self._source.scan, *key_range(table, prefix))
