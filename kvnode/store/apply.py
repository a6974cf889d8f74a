"""Applies entries to a batch, one after the other. Every write of every node goes through here."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from struct import error as StructError
from typing import Final

from kvnode.errors import InvariantBroken
from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.changes import Change
from kvnode.store.commands.base import Command
from kvnode.store.commands.table import HANDLERS
from kvnode.store.results import Result

UNSTORABLE: Final = (StructError, TypeError, ValueError)
"""What a command raises whose fields cannot be stored."""


SHORT_AT_ONCE: Final = 4
"""Entries in one step. Each takes some microseconds, or some hundred if its key has to come from the disk."""


def apply_entries(
    batch: Batch,
    entries: Sequence[tuple[int, Command | None]],
    expected: int,
    results: list[Result],
    digests: list[int],
    rows_max: int,
) -> Steps[Result] | None:
    """Apply a few of the entries that have no result yet, up to one that takes several steps.

    Args:
        batch: Takes the changes.
        entries: Log index and command. Handlers and results get the data index instead.
        expected: The index of the first one without a result.
        results: Get one for each.
        digests: Gets the digest after each, at its index modulo the length of this list.
        rows_max: No further one is begun once the batch has written more rows.

    Returns:
        The steps of that one; None: there was none.

    Raises:
        InvariantBroken: See ``Store.apply_batch``.
    """
    kept = len(digests)
    offset = batch.index_offset
    for position in range(len(results), min(len(entries), len(results) + SHORT_AT_ONCE)):
        if len(batch.overlay) > rows_max:
            break
        index, command = entries[position]
        if index != expected or index < 1:
            raise InvariantBroken(f"entry {index} cannot be applied after {expected - 1}")
        expected += 1
        if command is None:
            results.append(Result(True, index + offset))
        else:
            handler = HANDLERS.get(type(command))
            if handler is None:
                raise InvariantBroken(f"entry {index} holds an unknown command: {command!r}")
            try:
                done = handler(batch, index + offset, command)
            except UNSTORABLE as error:
                raise unstorable(index, command, error) from error
            if not isinstance(done, Result):
                return done
            results.append(done)
        # Slots of indexes that are not applied yet: ``Store.digest_at`` does not look there.
        digests[index % kept] = batch.digest
    return None


def tell(listeners: dict[type[Change], Callable[..., None]], changes: list[Change]) -> None:
    """Call whoever listens to each change, see ``Store.listeners``."""
    for change in changes:
        listener = listeners.get(type(change))
        if listener is not None:
            listener(*change)


def unstorable(index: int, command: Command, error: Exception) -> InvariantBroken:
    """Say which entry a node cannot store, and stops at."""
    kind = type(command).__name__
    return InvariantBroken(f"entry {index} holds a {kind} that cannot be stored: {error}")
