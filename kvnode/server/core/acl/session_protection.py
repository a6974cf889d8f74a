"""Authorizes the use of a session by the keys that it holds (``acl_protect_sessions``).

A ``session`` rule names a node, so teams that share nodes cannot keep their sessions apart with such rules.
Acquiring is restricted as well as destroying, because a foreign key would otherwise take a session from its
owner, who could no longer destroy it.
"""

from typing import Final

from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.errors import OperationsDenied, denial_of
from kvnode.server.core.store.commands.base import Command
from kvnode.server.core.store.commands.held_keys import (
    Bounds,
    controlled_sessions,
    held_ranges,
    is_writable,
)
from kvnode.server.core.store.commands.permissions import Access, Permission
from kvnode.server.core.store.commands.txn import Txn
from kvnode.server.core.store.engine import RowSource

_DENIED: Final = "Permission denied: the session holds a key that this token may not write"
"""It does not name the key, which the token may be unable to read."""
_FEW_BOUNDS: Final = 128


def authorize_sessions(authorizer: Authorizer, command: Command, source: RowSource) -> Bounds:
    """Require write on the keys that a command's sessions hold now, and return ``Permitted.write_bounds``.

    A large policy would inflate every entry, so it is reduced to the ranges that have held keys. If a session
    gains a key elsewhere before the entry is applied, the command is authorized again.

    Raises:
        OperationsDenied: Some operations of a transaction use a protected session.
        PermissionDenied: Another command uses a protected session.
    """
    if authorizer.audits_defaults:
        _audit(authorizer, command, source)
    bounds = authorizer.write_bounds()
    if not bounds:
        return ()
    sessions = controlled_sessions(command, source.get)
    occupied: set[int] = set()
    missing: dict[str, Permission] = {}
    for session_id in set(sessions.values()):
        for number, key in held_ranges(source.scan, session_id, bounds):
            if not is_writable(number):
                missing[session_id] = Permission("key", Access.WRITE, key)
                break
            occupied.add(number)
    if missing:
        denied = {at: missing[each] for at, each in sessions.items() if each in missing}
        if isinstance(command, Txn):
            raise OperationsDenied(denied, _DENIED)
        raise denial_of(denied[0], _DENIED)
    return bounds if len(bounds) <= _FEW_BOUNDS else _narrowed(bounds, occupied)


def _audit(authorizer: Authorizer, command: Command, source: RowSource) -> None:
    """Audit the held keys that only the default policy lets the token write."""
    bounds = authorizer.under_deny().write_bounds()
    for session_id in set(controlled_sessions(command, source.get).values()) if bounds else ():
        for _, key in held_ranges(source.scan, session_id, bounds):
            authorizer.allows("key", Access.WRITE, key)


def _narrowed(bounds: Bounds, numbers: set[int]) -> Bounds:
    """Return bounds under which only the given writable ranges remain writable."""
    kept = [bounds[0] if 0 in numbers else b""]
    for number in sorted(numbers - {0}):
        kept += bounds[number - 1 : number + 1]
    return tuple(kept)
