"""Declaration and validation of the commands that log entries carry.

One node proposes a command and all nodes apply it, possibly with other versions and years later. A
command therefore never depends on local state such as clocks, settings or random numbers (RC-28). The
order of its fields is their order on disk and on the wire.

Validation and serialization are derived from the field types (``encoding.validation``), the feature level
from ``@since``, and everything else from the ``Declaration``. ``CONTRIBUTING.md`` has the recipe.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol, Self, cast

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import BadRequest
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.catalog import Register, UpdateCheck
from kvnode.server.core.store.commands.permissions import Permission
from kvnode.server.core.store.encoding.catalog import Check
from kvnode.server.core.store.encoding.validation import checker
from kvnode.server.core.store.engine import RowSource
from kvnode.server.core.store.results import RefusalReason, Refused, Result


class Command(Protocol):
    """A named tuple with a ``Declaration``. Narrow it to its class to read a field."""

    def __iter__(self) -> Iterator[object]: ...
    def _replace(self, *args: Any, **fields: Any) -> Self: ...


class AuditRecord(NamedTuple):
    """An object that a command changes."""

    action: str
    kind: str
    name: str
    document: bytes = b""
    """The content of an ACL row, from which the audit log takes the object's name."""


Handler = Callable[[Batch, int, Any], Result | Steps[Result]]
"""Applies a command. The arguments are the batch, the entry's data index and the command."""
Extent = tuple[Command, tuple[bytes, bytes], int]
"""A command, the range of raw keys that determines its cost, and the cost of each row in deleted keys."""
SessionUse = tuple[int, str, bytes | None]
"""The position of an operation, its session, and the key that it locks or None if it destroys the session."""

INTERNAL: Final = None
"""The ``permissions`` of a command that only nodes propose. No token may send it."""
ANY_SESSION: Final = b""
"""The result of ``ends_sessions`` that matches every session."""
DECLARATIONS: Final[dict[type[Command], Declaration[Any]]] = {}
HANDLERS: Final[dict[type[Command], Handler]] = {}
WRAPPERS: Final[dict[type[Command], int]] = {}
"""The commands that carry another one in a field named ``command``, with the position of that field."""


@dataclass(frozen=True)
class Declaration[C: Command]:
    """The properties of a command class. Decorating the handler with it registers the command."""

    kind: type[C]
    number: int
    """Identifies the command on disk and on the wire. An unknown number stops a node (RC-29)."""
    permissions: Callable[[C, RowSource], Iterable[Permission]] | None
    """Returns the permissions that a client needs, given the unfiltered rows."""
    needs_fresh_rows: Callable[[C, RowSource], bool] | bool = False
    """Whether the permissions depend on stored records, so that a node must catch up first."""
    audit: Callable[[C, RowSource], Iterable[AuditRecord]] | None = None
    """Returns the objects that an administrative command changes, for the audit log."""
    adds_data: Callable[[C], bool] | bool = False
    """Whether it is rejected while disk space is low (RC-70). Commands that free space must stay allowed."""
    sets_keys: bool = False
    """Whether it can add keys or make values longer, so that quotas apply."""
    idempotent: bool = False
    """Whether clients may send it with an idempotency key."""
    locks: Callable[[C], dict[int, bytes]] | None = None
    """Returns the keys that it locks, by operation. The leader checks lock-delays and sets ``as_of``."""
    uses_sessions: Callable[[C], list[SessionUse]] | None = None
    """Returns the sessions that it destroys by their ID or locks keys with (``held_keys``)."""
    registrations: Callable[[C], list[Register]] | None = None
    """Returns its catalog writes, which the leader checks against the limits (``catalog.growth``).
    A client also needs write access to the records that have their IDs (``id_conflicts``).
    """
    checks: Callable[[C], Iterable[Check | UpdateCheck]] | None = None
    """Returns the health checks that it updates. The leader does not expire them while it is in flight."""
    touches_checks: Callable[[C], Iterable[bytes]] | None = None
    """Returns ``check_names`` that match every check that it may change, remove or put under other ACLs.
    Heartbeats of other checks need no log entry while it is in flight.
    """
    ends_sessions: Callable[[C, RowSource], Iterable[bytes]] | None = None
    """Returns the ``sessions.dependencies_of`` that it may break. Other sessions are renewed meanwhile."""
    extents: Callable[[C], list[Extent]] | None = None
    """Returns the parts whose work grows with the data. A large one is precomputed (``precompute``)."""
    result_bytes: Callable[[C], int] | None = None
    """Returns the maximum size of a result that can be large."""

    def __call__[H: Handler](self, handler: H) -> H:
        """Register the command with its handler."""
        assert all(other.number != self.number for other in DECLARATIONS.values()), "number in use"
        DECLARATIONS[self.kind], HANDLERS[self.kind] = self, handler
        if "command" in (fields := vars(self.kind)["_fields"]):
            WRAPPERS[self.kind] = fields.index("command")
        return handler


applies = Declaration


def execute(batch: Batch, index: int, command: Command) -> Result | Steps[Result]:
    """Run the handler of a command, subject to the quotas."""
    if batch.quotas is not None and DECLARATIONS[type(command)].sets_keys:
        return _within_quotas(batch, index, command)
    return HANDLERS[type(command)](batch, index, command)


def _within_quotas(batch: Batch, index: int, command: Command) -> Steps[Result]:
    """Run a command on a fork, and discard that if it increases a usage that ends above its limit."""
    fork = batch.fork()
    fork.precomputed = batch.precomputed
    outcome = HANDLERS[type(command)](fork, index, command)
    result = outcome if isinstance(outcome, Result) else (yield from outcome)
    for prefix, (keys, size) in sorted(fork.usage.items()):
        quota = batch.quota(prefix)
        for reason, used, added, limit in (
            (RefusalReason.KEYS_QUOTA, quota.keys, keys, quota.keys_max),
            (RefusalReason.BYTES_QUOTA, quota.size, size, quota.bytes_max),
        ):
            if added > 0 and limit is not None and used + added > limit:
                return Result(Refused(int(reason), limit, prefix), index)
    batch.merge(fork)
    return result


def unwrap(command: Command, until: type[Command] | None = None) -> Command:
    """Return the innermost command, or the wrapper of class ``until`` if there is one."""
    while (at := WRAPPERS.get(type(command))) is not None and type(command) is not until:
        command = cast("tuple[Command, ...]", command)[at]
    return command


def rewrap(command: Command, inner: Command) -> Command:
    """Return ``inner`` in the wrappers of ``command``."""
    if type(command) not in WRAPPERS:
        return inner
    return command._replace(command=rewrap(command.command, inner))  # type: ignore[attr-defined]


def adds_data(command: Command) -> bool:
    """Whether a command can use more disk space."""
    adds = DECLARATIONS[type(inner := unwrap(command))].adds_data
    return adds if isinstance(adds, bool) else adds(inner)


def extents_of(command: Command) -> list[Extent]:
    """Return the candidates for precomputation: the command itself, or a transaction's tree deletes."""
    extents = DECLARATIONS[type(inner := unwrap(command))].extents
    return extents(inner) if extents else []


def check_command(command: object) -> None:
    """Validate a command before it is proposed.

    An entry that cannot be applied would stop every node permanently. The size limits of keys and
    values are settings and are checked elsewhere.

    Raises:
        BadRequest: A field has the wrong type or is out of range.
    """
    kind: Any = type(command)
    if kind not in DECLARATIONS or not checker(kind)(command):
        raise BadRequest(f"invalid command: {command!r:.200}")
