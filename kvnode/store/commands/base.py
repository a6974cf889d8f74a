"""What can be asked of the store through the log, and how it is declared.

A command is proposed by one node and applied by all, maybe by other versions and years later, so it
holds effects and never conditions that only one node can judge (clocks, limits, random numbers:
RC-28). The order of its fields is the order on disk and on the wire.

To add one, write a named tuple and, below it, the function that applies it, with ``@applies`` and a number
that no command ever had; and take a feature level for it (``@since``, see ``kvnode.feature_levels``). How
it is checked, written and read follows from the types of its fields (``fields``). New fields go to the
end with a default. A node that meets a number that it does not know stops applying (RC-29).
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
"""Applies a command: given the batch's view and the entry's index."""

H = TypeVar("H", bound=Handler)

KINDS: Final[dict[int, type[Command]]] = {}
"""Number on disk -> command."""

NUMBERS: Final[dict[type[Command], int]] = {}
"""Command -> number on disk."""

HANDLERS: Final[dict[type[Command], Handler]] = {}
IDEMPOTENT_KINDS: Final[set[type[Command]]] = set()
"""What clients may ask to be done once, see ``idempotency``."""

_ADDS_DATA: Final[dict[type[Command], bool | Callable[[Any], bool]]] = {}


def applies(
    kind: type[Command],
    number: int,
    *,
    adds_data: bool | Callable[[Any], bool] = False,
    idempotent: bool = False,
) -> Callable[[H], H]:
    """Declare a command, and that the function below applies it.

    Args:
        kind: The command's class.
        number: On disk and on the wire, for ever.
        adds_data: Whether it may need more room, and is refused while there is hardly any (RC-70); or
            what tells it of one. What ends sessions and locks, deletes or reaps always goes through: it is
            the way out.
        idempotent: Whether clients may send it with an idempotency key.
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
    """Whether a command may need more room, see ``applies``."""
    adds = _ADDS_DATA[type(command)]
    return adds if isinstance(adds, bool) else adds(command)


def check_command(command: object) -> None:
    """Refuse a command that no node could apply, before it is proposed.

    An entry that cannot be applied stops every node for good, so whoever appends looks first. Limits
    on the length of keys and values are settings and are judged by whoever has them.

    Raises:
        BadRequest: A field is of the wrong type or out of its range.
    """
    kind: Any = type(command)
    if kind not in NUMBERS or not checker(kind)(command):
        raise BadRequest(f"no node could apply {command!r:.200}")
