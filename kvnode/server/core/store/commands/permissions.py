"""Permissions, and the functions for ``Declaration.permissions`` that several commands share."""

from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from functools import cache, partial
from typing import Any, NamedTuple

from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.catalog import (
    Deregister,
    Register,
    UpdateCheck,
    as_deregister,
    as_register,
)
from kvnode.server.core.store.commands.txn import WRITING_VERBS, Txn, TxnOp, Verb
from kvnode.server.core.store.encoding.catalog import (
    Check,
    Node,
    Record,
    Service,
    fold,
    is_unchanged,
    service_key,
)
from kvnode.server.core.store.encoding.records import named
from kvnode.server.core.store.engine import RowSource


class Access(IntEnum):
    """An access level. Each level includes the lower ones."""

    DENY = 0
    READ = 1
    LIST = 2
    """Allows listing the keys under a prefix. It is required only if ``enable_key_list_policy`` is set."""
    WRITE = 3


class Permission(NamedTuple):
    """A required permission: an access level on a resource and, if the resource has names, on one name."""

    resource: str
    access: Access
    name: bytes = b""
    below: bool = False
    """Require the access for every name that starts with ``name``."""
    alternative: tuple[str, bytes] | None = None
    """The type and name of another resource. A rule that grants the same access to it is enough too."""
    any_name: bool = False
    """The access to any one name is enough. ``resource`` may then list several, separated by ``|``."""

    @property
    def kind(self) -> str:
        """The permission without the resource's name, such as ``key:write``."""
        return f"{self.resource}:{self.access.name.lower()}"

    def __str__(self) -> str:
        """Format the permission for the log, such as ``key:write on app/x``."""
        name = self.name.decode("utf-8", "replace")
        where = f" on {name}{'…' if self.below else ''}" if self.name or self.below else ""
        return self.kind + where


_Owners = Callable[[], list[Node]]
"""Returns the nodes with the IDs that a command uses. It scans all nodes, so it is called lazily."""


def write(resource: str, name: bytes = b"", below: bool = False) -> list[Permission]:
    """Require write on a resource."""
    return [_required(resource, Access.WRITE, name, below)]


def _required(resource: str, access: Access, name: bytes, below: bool = False) -> Permission:
    """Build a permission several times as fast as its class does."""
    return named(Permission, (resource, access, name, below, None, False))


def service_permission(service: Service) -> Permission:
    """Return the permission that is required to write a service."""
    return _required("service", Access.WRITE, service.name.encode())


def write_key(command: Any, _source: RowSource) -> list[Permission]:
    """Require write on the command's ``key``."""
    return write("key", command.key)


def to_register(
    command: Register, source: RowSource, owners: _Owners | None = None
) -> Iterator[Permission]:
    """Require write access to the registered records. ``id_conflicts`` covers those that they replace."""
    catalog = CatalogReader(source)
    yield from _set_node(command, catalog, owners)
    service = command.service
    if service is not None:
        yield service_permission(service)
    for check in command.checks:
        is_covered = service is not None and check.service_id == service.service_id
        yield from _set_check(check, catalog, is_covered=is_covered)


def _set_check(check: Check, catalog: CatalogReader, *, is_covered: bool) -> Iterator[Permission]:
    """Require write on the check's service or node. ``is_covered``: its service is already authorized."""
    if not is_covered or not check.service_id:
        yield check_permission(catalog, check)
    node, service_id = check.definition.alias_node, check.definition.alias_service
    if check.is_local and node:  # an alias reveals the health of its target
        yield Permission("node", Access.READ, node.encode())
        if service_id:
            target = catalog.service(node, service_id)
            yield Permission(
                "service", Access.READ, (target.name if target else service_id).encode()
            )


def _set_node(
    command: Register, catalog: CatalogReader, owners: _Owners | None
) -> Iterator[Permission]:
    """Require write on the node, unless it exists and remains unchanged."""
    record, known = command.record, catalog.node(command.node)
    if record is None:
        return
    if known is not None:
        if command.skip_node_update or is_unchanged(record, known):
            return
        yield _of_node(known.name)  # the stored name may differ in case
    yield _of_node(command.node)
    if record.node_id and (known is None or known.node_id != record.node_id):
        for other in owners() if owners else catalog.nodes_with([record.node_id]):
            if other.node_id == record.node_id:  # a rename removes the old node's records
                yield _of_node(other.name)


def _of_node(name: str) -> Permission:
    return _required("node", Access.WRITE, name.encode())


def check_permission(catalog: CatalogReader, check: Check) -> Permission:
    """Return the permission that is required to write a check: that of its service or its node."""
    service = catalog.service(check.node, check.service_id) if check.service_id else None
    if service is not None:
        return service_permission(service)
    return _of_node(check.node)


def to_deregister(command: Deregister, source: RowSource) -> Iterator[Permission]:
    """Require write on the service or on its node, which allows removing the whole node anyway."""
    catalog = CatalogReader(source)
    node = catalog.node(command.node)
    of_node = _of_node(command.node if node is None else node.name)
    service_id = command.service_id
    if not service_id and command.check_id:
        check = catalog.check(command.node, command.check_id)
        service_id = "" if check is None else check.service_id
    service = catalog.service(command.node, service_id) if service_id else None
    if service is None:
        yield of_node
    else:
        name = service.name.encode()
        yield Permission("service", Access.WRITE, name, alternative=("node", of_node.name))


def to_update_check(command: UpdateCheck, source: RowSource) -> Iterator[Permission]:
    """Require write on the check, or on the node if there is no such check."""
    catalog = CatalogReader(source)
    check = catalog.check(command.node, command.check_id)
    yield _of_node(command.node) if check is None else check_permission(catalog, check)


def of_operations(command: Txn, source: RowSource) -> Iterator[Iterable[Permission]]:
    """Yield the permissions of each operation of a transaction. They must be consumed in order."""
    set_before: set[bytes] = set()
    nodes = [op.record.node for op in command.ops if op.record is not None]
    ids = [node.node_id for node in nodes if node is not None and node.node_id]
    owners = cache(partial(CatalogReader(source).nodes_with, ids)) if ids else list
    for op in command.ops:
        yield () if op.verb == Verb.UNKNOWN else _of_operation(op, source, set_before, owners)


def _of_operation(
    op: TxnOp, source: RowSource, set_before: set[bytes], owners: _Owners
) -> Iterator[Permission]:
    """Yield an operation's permissions. ``set_before`` collects the services that earlier ones write."""
    if op.record is None:
        yield _of_key(op)
    elif op.verb == Verb.GET:
        # A missing record is authorized by the requested names, and again if it appears meanwhile.
        node = op.record.node
        found: Record | None
        if node is not None and node.node_id:
            found = next((one for one in owners() if fold(one.node_id) == fold(node.node_id)), None)
        else:
            found = CatalogReader(source).record(op.record)
        yield read_permission(found or op.record.one)
    elif op.verb not in (Verb.SET, Verb.CAS):
        yield from to_deregister(as_deregister(op.record), source)
    else:
        check, service = op.record.check, op.record.service
        if check is not None:
            is_covered = service_key(check.node, check.service_id) in set_before
            yield from _set_check(check, CatalogReader(source), is_covered=is_covered)
            return
        yield from to_register(as_register(op.record), source, owners)
        if service is not None:
            set_before.add(service_key(service.node, service.service_id))


def read_permission(record: Record) -> Permission:
    """Return the permission that is required to read a node, service or check."""
    match record:
        case Node():
            return Permission("node", Access.READ, record.name.encode())
        case Service():
            return Permission("service", Access.READ, record.name.encode())
        case Check(service_name=""):
            return Permission("node", Access.READ, record.node.encode())
        case Check():
            return Permission("service", Access.READ, record.service_name.encode())


def _of_key(op: TxnOp) -> Permission:
    if op.verb == Verb.GET_TREE:
        return Permission("key", Access.LIST, op.key)
    # As in Consul, ``check-not-exists`` requires write access.
    writes = op.verb in WRITING_VERBS or op.verb == Verb.CHECK_NOT_EXISTS
    access = Access.WRITE if writes else Access.READ
    return _required("key", access, op.key, below=op.verb == Verb.DELETE_TREE)
