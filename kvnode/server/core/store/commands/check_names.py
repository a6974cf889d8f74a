"""The names by which a command declares the health checks that it may change (``touches_checks``).

They are derived from the command alone, because earlier entries may change the store before it is applied.
Most omit the node, because a registration can move an instance or replace one on another node. A name that
matches too many checks costs only a log entry.
"""

from typing import Final

from kvnode.server.core.store.commands.catalog import Deregister, Register
from kvnode.server.core.store.commands.shared_ids import renamed_id
from kvnode.server.core.store.encoding.catalog import Check, fold

ANY_CHECK: Final = b""
"""The name that matches every check."""


def names_of(check: Check) -> set[bytes]:
    """Return the names that match a check: its ID with and without its node, and its service's ID."""
    return {
        ANY_CHECK,
        fold(check.node, check.check_id),
        fold(check.check_id),
        fold(check.service_id),
    }


def touched_by_register(command: Register) -> list[bytes]:
    """Return the IDs of a registration's checks and services."""
    if command.record is not None and command.record.node_id:
        return [ANY_CHECK]  # it may rename another node, which removes that node
    ids = [check.check_id for check in command.checks]
    ids += [check.service_id for check in command.checks if check.service_id]
    if command.service is not None:
        service = command.service
        ids.append(service.service_id)
        if command.sender:
            ids.append(renamed_id(service.service_id, service.source or service.address))
    return [fold(each) for each in ids]


def touched_by_deregister(command: Deregister) -> list[bytes]:
    """Return the ID of the removed service or check, or ``ANY_CHECK`` for a node."""
    removed = command.service_id or command.check_id
    if command.sender:
        return [fold(removed), fold(renamed_id(removed, command.sender))]
    return [fold(removed) if removed else ANY_CHECK]
