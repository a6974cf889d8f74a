"""Declaration and validation of the commands that log entries carry.

One node proposes a command and all nodes apply it, possibly with other versions and years later. A
command therefore never depends on local state such as clocks, settings or random numbers (RC-28). The
order of its fields is their order on disk and on the wire.

To add a command, define a named tuple and its handler. Decorate the handler with ``@applies`` and a
number that has never been used, and assign the command a feature level with ``@since`` (see
``kvnode.feature_levels``). Validation and serialization are derived from the field types
(``encoding.validation``). Append new fields at the end, with a default. A node stops applying entries
when it encounters an unknown number (RC-29).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from kvnode.errors import BadRequest
from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.encoding.validation import checker
from kvnode.store.results import Result

Command = tuple[Any, ...]
"""A named tuple of one of the classes in ``KINDS``."""

Handler = Callable[[Batch, int, Any], Result | Steps[Result]]
"""Applies a command. The arguments are the batch, the entry's data index and the command."""

H = TypeVar("H", bound=Handler)

KINDS: Final[dict[int, type[Command]]] = {}
"""Command classes by their number on disk."""

NUMBERS: Final[dict[type[Command], int]] = {}
"""The inverse of ``KINDS``."""

HANDLERS: Final[dict[type[Command], Handler]] = {}
IDEMPOTENT_KINDS: Final[set[type[Command]]] = set()
"""The commands that clients may send with an idempotency key (see ``idempotency``)."""

_ADDS_DATA: Final[dict[type[Command], bool | Callable[[Any], bool]]] = {}


def applies(
    kind: type[Command],
    number: int,
    *,
    adds_data: bool | Callable[[Any], bool] = False,
    idempotent: bool = False,
) -> Callable[[H], H]:
    """Register a command class, with the decorated function as its handler.

    Args:
        kind: The command's class.
        number: Identifies the command on disk and on the wire. It must never change.
        adds_data: Whether the command can use more disk space, or a predicate that decides this for
            each command. Such commands are rejected while free space is low (RC-70). Commands that
            delete, reap, or release sessions and locks must stay allowed, because they free space.
        idempotent: Whether clients may send the command with an idempotency key.
    """

    def declare(handler: H) -> H:
        assert number not in KINDS, f"{KINDS[number]} has the number {number}"
        KINDS[number], NUMBERS[kind], HANDLERS[kind] = kind, number, handler
        _ADDS_DATA[kind] = adds_data
        if idempotent:
            IDEMPOTENT_KINDS.add(kind)
        return handler

    return declare


def adds_data(command: Command) -> bool:
    """Whether a command can use more disk space (see ``applies``)."""
    adds = _ADDS_DATA[type(command)]
    return adds if isinstance(adds, bool) else adds(command)


def check_command(command: object) -> None:
    """Validate a command before it is proposed.

    An entry that cannot be applied would stop every node permanently. The size limits of keys and
    values are settings and are checked elsewhere.

    Raises:
        BadRequest: A field has the wrong type or is out of range.
    """
    kind: Any = type(command)
    if kind not in NUMBERS or not checker(kind)(command):
        raise BadRequest(f"invalid command: {command!r:.200}")
