"""Authorizes transactions and the IDs of registrations, filters results, and handles missing targets."""

from itertools import compress
from typing import Final

from kvnode.common.gocompat.go_text import quote
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.errors import OperationsDenied, denial_of
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.catalog import Deregister, Register, UpdateCheck, as_register
from kvnode.server.core.store.commands.catalog_apply import missing_service_message
from kvnode.server.core.store.commands.id_conflicts import IdConflict, conflicts_of
from kvnode.server.core.store.commands.permissions import Permission as Permission
from kvnode.server.core.store.commands.permissions import of_operations, read_permission
from kvnode.server.core.store.commands.txn import ADDING_VERBS, Txn, Verb
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import RefusalReason, Refused, TxnOutcome

_DENIED: Final = "Permission denied"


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


def authorize_ids(
    authorizer: Authorizer, command: Register, store: ReadableStore
) -> list[Permission]:
    """Require write on the records that have a registration's IDs, and return those permissions.

    Authorize the registration itself first, because the error reveals that the ID exists.
    """
    used: list[Permission] = []
    for conflict in conflicts_of(command, store.engine):
        if not authorizer.grants(conflict.owner):
            raise denial_of(conflict.owner, _message_for(conflict))
        used.append(conflict.owner)
    return used


def _message_for(conflict: IdConflict) -> str:
    """Explain a denial without naming the owner. A conflict within one node has Consul's message."""
    if not conflict.is_at_cluster_address:
        return _DENIED
    return (
        f"{_DENIED}: the {conflict.kind} ID {quote(conflict.record_id)} is in use by a registration "
        "that this token may not write; choose another ID"
    )


def writable_owners(granted: list[Permission]) -> tuple[tuple[str, bytes], ...]:
    """Return ``Permitted.owners`` for the permissions that a command was granted."""
    owners = {
        (each.resource, each.name)
        for each in granted
        if each.resource != "key" and each.access is Access.WRITE and each.alternative is None
    }
    return tuple(sorted(owners))


def authorize_operations(
    authorizer: Authorizer, command: Txn, store: ReadableStore
) -> list[Permission]:
    """Authorize a transaction, and return the permissions that it uses.

    ``get-tree`` needs no read permission, because it skips hidden keys (``with_hidden_ranges``).

    Raises:
        OperationsDenied: Some operations are not allowed.
    """
    used: list[Permission] = []
    missing: dict[int, Permission] = {}
    for position, permissions in enumerate(of_operations(command, store.engine)):
        for permission in permissions:
            if not authorizer.grants(permission):
                missing[position] = permission
                break
            used.append(permission)
    message = _DENIED if missing else ""  # all denied operations share one
    for position, op in enumerate(command.ops):
        if op.record is not None and op.verb in ADDING_VERBS and position not in missing:
            for conflict in conflicts_of(as_register(op.record), store.engine):
                if not authorizer.grants(conflict.owner):
                    missing[position] = conflict.owner
                    message = message or _message_for(conflict)
                used.append(conflict.owner)
    if missing:
        raise OperationsDenied(dict(sorted(missing.items())), message)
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


def merged_ranges(ranges: list[tuple[bytes, bytes]]) -> tuple[tuple[bytes, bytes], ...]:
    """Return ranges for ``Txn.hidden``: sorted and disjoint. An empty end means that a range has no end."""
    merged: list[tuple[bytes, bytes]] = []
    for start, end in sorted(ranges):
        if not merged or b"" != merged[-1][1] < start:
            merged.append((start, end))
        elif merged[-1][1] and (not end or end > merged[-1][1]):
            merged[-1] = (merged[-1][0], end)
    return tuple(merged)


def visible(authorizer: Authorizer, outcome: TxnOutcome) -> TxnOutcome:
    """Remove the results of a transaction that may not be read.

    A stored result may be older than the rules.
    """
    is_visible = authorizer.are_readable([pair.key for pair in outcome.pairs])
    records = [
        found._replace(position=is_visible.count(1, 0, found.position))
        for found in outcome.records
        if authorizer.grants(read_permission(found.record.one))
    ]
    return outcome._replace(
        pairs=tuple(compress(outcome.pairs, is_visible)), records=tuple(records)
    )
