"""Execution of ``acl.Permitted``, which wraps every write of a client while ACLs are enabled."""

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.acl import RULES_CHANGED, Permitted
from kvnode.server.core.store.commands.base import (
    DECLARATIONS,
    INTERNAL,
    applies,
    execute,
    unwrap,
)
from kvnode.server.core.store.commands.catalog_rows import read_acl_index
from kvnode.server.core.store.commands.held_keys import (
    controlled_sessions,
    held_ranges,
    is_writable,
)
from kvnode.server.core.store.commands.id_conflicts import conflicts_of
from kvnode.server.core.store.encoding.history import (
    NAME_SEPARATOR,
)
from kvnode.server.core.store.results import Refused, Result


@applies(Permitted, 41, INTERNAL)
def run_permitted(batch: Batch, index: int, command: Permitted) -> Result | Steps[Result]:
    """Execute the wrapped command unless its authorization is outdated."""
    changed = read_acl_index(batch.get)
    if changed > command.as_of:
        return Result(Refused(RULES_CHANGED, changed), index)
    if command.write_bounds and _uses_protected_session(batch, command):
        return Result(Refused(RULES_CHANGED, index), index)
    if command.owners and _conflicts_with_other_owner(batch, command):
        return Result(Refused(RULES_CHANGED, index), index)
    if batch.stamp:
        batch.stamp += command.author
        if command.author_name:
            batch.stamp += NAME_SEPARATOR + command.author_name
    return execute(batch, index, command.command)


def _uses_protected_session(batch: Batch, command: Permitted) -> bool:
    sessions = controlled_sessions(unwrap(command), batch.get)
    return any(
        not is_writable(number)
        for session_id in sorted(set(sessions.values()))
        for number, _ in held_ranges(batch.scan_in_order, session_id, command.write_bounds)
    )


def _conflicts_with_other_owner(batch: Batch, command: Permitted) -> bool:
    inner = unwrap(command)
    registrations = DECLARATIONS[type(inner)].registrations
    for registration in registrations(inner) if registrations else []:
        for conflict in conflicts_of(registration, batch):
            if (conflict.owner.resource, conflict.owner.name) not in command.owners:
                return True
    return False
