"""The permissions that each store command requires. Every client write is authorized against this table."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache, partial
from itertools import compress
from typing import Any, Final, NamedTuple

from kvnode.acl.authorizer import Authorizer
from kvnode.acl.errors import OperationsDenied
from kvnode.acl.rules import Access
from kvnode.errors import PermissionDenied
from kvnode.store.catalog_reads import CatalogReader
from kvnode.store.commands.acl import AclWrite
from kvnode.store.commands.base import Command
from kvnode.store.commands.catalog import Deregister, Register, UpdateCheck
from kvnode.store.commands.catalog_apply import missing_service_message
from kvnode.store.commands.catalog_txn import as_deregister, as_register, find_record
from kvnode.store.commands.cluster import AutopilotSet, EventFire
from kvnode.store.commands.kv import KvDelete, KvDeleteTree, KvSet
from kvnode.store.commands.kv_extra import KvAdd, KvCopy
from kvnode.store.commands.purge import PurgeHistory
from kvnode.store.commands.sessions import KvLock, KvPut, KvUnlock, SessionCreate, SessionDestroy
from kvnode.store.commands.txn import WRITING_VERBS, Txn, TxnOp, Verb
from kvnode.store.encoding.catalog import (
    Check,
    Node,
    Record,
    Service,
    fold,
    is_unchanged,
    service_key,
)
from kvnode.store.readable import ReadableStore
from kvnode.store.results import RefusalReason, Refused, TxnOutcome


class Permission(NamedTuple):
    """A required permission: an access level on a resource and, if the resource has names, on one name."""

    resource: str
    access: Access
    name: bytes = b""
    below: bool = False
    """Require the access for every key that starts with ``name``."""
    alternative: tuple[str, bytes] | None = None
    """The type and name of another resource. A rule that grants the same access to it is enough too."""

    def as_granted(self, authorizer: Authorizer) -> Permission:
        """Return the alternative if a rule grants it, and otherwise this permission."""
        other = self.alternative
        if other is not None and authorizer.has_rule_for(other[0], self.access, other[1]):
            return Permission(other[0], self.access, other[1])
        return self

    def is_met(self, authorizer: Authorizer) -> bool:
        """Whether the rules grant this permission. ``list`` is required only under the key-list policy."""
        if self.access is Access.LIST and not authorizer.requires_list:
            return True
        if self.alternative is not None and self.as_granted(authorizer).alternative is None:
            return True
        if self.below:
            return authorizer.allows_below(self.name, self.access)
        return authorizer.allows(self.resource, self.access, self.name)

    def require(self, authorizer: Authorizer) -> None:
        """Require this permission.

        Raises:
            PermissionDenied: The rules do not grant it.
        """
        if not self.is_met(authorizer):
            raise PermissionDenied(lacks=str(self))

    def __str__(self) -> str:
        """Format the permission for the log, such as ``key:write on app/x``."""
        name = self.name.decode("utf-8", "replace")
        where = f" on {name}{'…' if self.below else ''}" if self.name or self.below else ""
        return f"{self.resource}:{self.access.name.lower()}{where}"


PermissionsOf = Callable[[Any, ReadableStore], Iterator[Permission]]
_Owners = Callable[[], list[Node]]
"""Returns the nodes with the IDs that a command uses. It scans all nodes, so it is called lazily."""


def _key(command: Any, _: ReadableStore) -> Iterator[Permission]:
    yield Permission("key", Access.WRITE, command.key)


def _tree(command: KvDeleteTree, _: ReadableStore) -> Iterator[Permission]:
    yield Permission("key", Access.WRITE, command.prefix, below=True)


def _purge(command: PurgeHistory, _: ReadableStore) -> Iterator[Permission]:
    """Require ``operator:write`` too, because a purge destroys evidence and scans the whole history."""
    yield Permission("key", Access.WRITE, command.key, below=command.tree)
    yield Permission("operator", Access.WRITE)


def _copy(command: KvCopy, _: ReadableStore) -> Iterator[Permission]:
    """Require read on the source, or write for a move, and write on the target."""
    if command.tree:  # the copy reveals the names of the keys
        yield Permission("key", Access.LIST, command.source)
    source = Access.WRITE if command.move else Access.READ
    yield Permission("key", source, command.source, below=command.tree)
    yield Permission("key", Access.WRITE, command.target, below=command.tree)


def _session(command: SessionDestroy, store: ReadableStore) -> Iterator[Permission]:
    session = store.session(command.session_id)
    if session is not None:
        yield Permission("session", Access.WRITE, session.node.encode())


def _register(
    command: Register, store: ReadableStore, owners: _Owners | None = None
) -> Iterator[Permission]:
    """Require write access to the registered records and to those that they replace."""
    catalog = CatalogReader(store.engine)
    yield from _set_node(command, catalog, owners)
    service = command.service
    if service is not None:
        yield Permission("service", Access.WRITE, service.name.encode())
        former = catalog.service(command.node, service.service_id)
        if former is not None:  # the service may be renamed
            yield Permission("service", Access.WRITE, former.name.encode())
    for check in command.checks:
        is_covered = service is not None and check.service_id == service.service_id
        yield from _set_check(check, catalog, is_covered=is_covered)


def _set_check(check: Check, catalog: CatalogReader, *, is_covered: bool) -> Iterator[Permission]:
    """Require write on the check's service or node. ``is_covered``: its service is already authorized."""
    replaced = catalog.check(check.node, check.check_id)
    if replaced is not None:  # it may belong to another service
        yield check_permission(catalog, replaced)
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
    return Permission("node", Access.WRITE, name.encode())


def check_permission(catalog: CatalogReader, check: Check) -> Permission:
    """Return the permission that is required to write a check: that of its service or its node."""
    service = catalog.service(check.node, check.service_id) if check.service_id else None
    if service is not None:
        return Permission("service", Access.WRITE, service.name.encode())
    return _of_node(check.node)


def _deregister(command: Deregister, store: ReadableStore) -> Iterator[Permission]:
    """Require write on the service or on its node, which allows removing the whole node anyway."""
    catalog = CatalogReader(store.engine)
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


def _update_check(command: UpdateCheck, store: ReadableStore) -> Iterator[Permission]:
    catalog = CatalogReader(store.engine)
    check = catalog.check(command.node, command.check_id)
    yield _of_node(command.node) if check is None else check_permission(catalog, check)


PERMISSIONS: Final[dict[type[Command], PermissionsOf]] = {
    **dict.fromkeys((KvSet, KvPut, KvAdd, KvLock, KvUnlock, KvDelete), _key),
    KvDeleteTree: _tree,
    KvCopy: _copy,
    PurgeHistory: _purge,
    SessionCreate: lambda command, _: iter(
        [Permission("session", Access.WRITE, command.node.encode())]
    ),
    SessionDestroy: _session,
    Register: _register,
    Deregister: _deregister,
    UpdateCheck: _update_check,
    EventFire: lambda command, _: iter([Permission("event", Access.WRITE, command.name.encode())]),
    AutopilotSet: lambda *_: iter([Permission("operator", Access.WRITE)]),
    AclWrite: lambda *_: iter([Permission("acl", Access.WRITE)]),
}
"""The permissions by command class. Clients may not send other commands. For ``Txn`` see
``authorize_operations``.
"""


def depends_on_records(command: Command, store: ReadableStore) -> bool:
    """Whether the required permissions depend on stored records, which may be stale on this node."""
    if isinstance(command, Txn):
        return any(op.record is not None and op.verb in WRITING_VERBS for op in command.ops)
    if isinstance(command, SessionDestroy):
        return store.session(command.session_id) is None  # a session's node never changes
    return isinstance(command, (Register, Deregister, UpdateCheck))


def result_if_absent(
    authorizer: Authorizer, command: Command, store: ReadableStore
) -> bool | Refused | None:
    """Return the result of a command for a service or check that does not exist.

    Proposing such a command needs ``node:write``, because the ID could be registered before it is applied. A
    token that manages services gets the result without a log entry instead, so that an application learns
    that its registration is gone. Returns None in every other case.
    """
    if not authorizer.allows_any("service", Access.WRITE):
        return None
    catalog = CatalogReader(store.engine)
    if isinstance(command, Deregister) and command.service_id:
        return True if catalog.service(command.node, command.service_id) is None else None
    if isinstance(command, (Deregister, UpdateCheck)):
        is_absent = command.check_id and catalog.check(command.node, command.check_id) is None
        return isinstance(command, Deregister) if is_absent else None
    if isinstance(command, Register) and command.record is None and command.service is None:
        for check in command.checks:
            if check.service_id and catalog.service(command.node, check.service_id) is None:
                return Refused(RefusalReason.REGISTRY, key=missing_service_message(check).encode())
    return None


def authorize_operations(
    authorizer: Authorizer, command: Txn, store: ReadableStore
) -> list[Permission]:
    """Authorize a transaction, and return the permissions that it uses.

    ``get-tree`` needs no read permission, because it skips hidden keys (``with_hidden_ranges``).

    Raises:
        OperationsDenied: Some operations are not allowed.
    """
    set_before: set[bytes] = set()
    nodes = [op.record.node for op in command.ops if op.record is not None]
    ids = [node.node_id for node in nodes if node is not None and node.node_id]
    owners = cache(partial(CatalogReader(store.engine).nodes_with, ids)) if ids else list
    used: list[Permission] = []
    missing: dict[int, Permission] = {}
    for position, op in enumerate(command.ops):
        if op.verb == Verb.UNKNOWN:
            continue
        for permission in _of_operation(op, store, set_before, owners):
            if not permission.is_met(authorizer):
                missing[position] = permission
                break
            used.append(permission)
    if missing:
        raise OperationsDenied(missing)
    return used


def with_hidden_ranges(authorizer: Authorizer, command: Txn) -> Txn:
    """Return a transaction whose ``get-tree`` operations skip the keys that may not be read."""
    outermost: list[bytes] = []
    for prefix in sorted({op.key for op in command.ops if op.verb == Verb.GET_TREE}):
        if not (outermost and prefix.startswith(outermost[-1])):
            outermost.append(prefix)
    hidden = [
        (start, end or b"")
        for prefix in outermost
        for start, end in authorizer.hidden_below(prefix)
    ]
    return command._replace(hidden=tuple(hidden)) if hidden else command


def visible(authorizer: Authorizer, outcome: TxnOutcome) -> TxnOutcome:
    """Remove the results of a transaction that may not be read.

    A stored result may be older than the rules, and a cluster below ``HIDDEN_LEVEL`` returns whole trees.
    """
    is_visible = authorizer.are_readable([pair.key for pair in outcome.pairs])
    records = [
        found._replace(position=is_visible.count(1, 0, found.position))
        for found in outcome.records
        if read_permission(found.record.one).is_met(authorizer)
    ]
    return outcome._replace(
        pairs=tuple(compress(outcome.pairs, is_visible)), records=tuple(records)
    )


def _of_operation(
    op: TxnOp, store: ReadableStore, set_before: set[bytes], owners: _Owners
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
            found = find_record(CatalogReader(store.engine), op.record)
        yield read_permission(found or op.record.one)
    elif op.verb not in (Verb.SET, Verb.CAS):
        yield from _deregister(as_deregister(op.record), store)
    else:
        check, service = op.record.check, op.record.service
        if check is not None:
            is_covered = service_key(check.node, check.service_id) in set_before
            yield from _set_check(check, CatalogReader(store.engine), is_covered=is_covered)
            return
        yield from _register(as_register(op.record), store, owners)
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
    return Permission("key", access, op.key, below=op.verb == Verb.DELETE_TREE)
