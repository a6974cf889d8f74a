"""The loop that applies entries to a batch. Every write on every node passes through it."""

from collections.abc import Callable, Sequence
from struct import error as StructError
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.errors import InvariantBroken
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.changes import Change
from kvnode.server.core.store.commands.base import Command, execute
from kvnode.server.core.store.commands.table import HANDLERS
from kvnode.server.core.store.engine import Scratch
from kvnode.server.core.store.results import Result

_UNSTORABLE: Final = (StructError, TypeError, ValueError)
"""The exceptions that a handler raises if a field of its command cannot be encoded."""

ENTRIES_PER_STEP: Final = 4
"""Entries applied per step. Each takes a few microseconds, or a few hundred if it reads from disk."""

NOTIFICATIONS_PER_STEP: Final = 8


def apply_entries(
    batch: Batch,
    entries: Sequence[tuple[int, Command | None]],
    stamps: dict[int, bytes],
    first: int,
    digests: list[int],
    rows_max: int,
    bytes_max: int,
    spill_bytes: int,
    create_scratch: Callable[[], Scratch],
) -> Steps[list[Result]]:
    """Apply entries until the batch is full, and return their results.

    Args:
        batch: Receives the writes.
        entries: Pairs of log index and command. Handlers and results use the data index instead.
        stamps: The encoded stamp of each entry that has one, by log index.
        first: The log index that the first entry must have.
        digests: A ring buffer, by log index, that receives the digest after each entry.
        rows_max: See ``Batch.is_full``.
        bytes_max: See ``Batch.is_full``.
        spill_bytes: An entry's writes are moved to a temporary file whenever they exceed this size.
        create_scratch: Creates that file.

    Raises:
        InvariantBroken: See ``Store.apply_batch``.
    """
    results: list[Result] = []
    for index, command in entries:
        if batch.is_full(rows_max, bytes_max):
            break
        if results and not len(results) % ENTRIES_PER_STEP:
            yield
        if index != first + len(results) or index < 1:
            after = first + len(results) - 1
            raise InvariantBroken(f"entry {index} cannot be applied after {after}")
        data_index = index + batch.index_offset
        if command is None:
            results.append(Result(True, data_index))
        else:
            handler = HANDLERS.get(type(command))
            if handler is None:
                raise InvariantBroken(f"entry {index} holds an unknown command: {command!r}")
            if batch.quotas is not None:
                handler = execute
            batch.begin_entry(stamps.get(index, b""))
            try:
                outcome = handler(batch, data_index, command)
                if not isinstance(outcome, Result):
                    outcome = yield from _spilling(batch, outcome, spill_bytes, create_scratch)
            except _UNSTORABLE as error:
                raise _unstorable(index, command, error) from error
            batch.end_entry(data_index)
            results.append(outcome)
        # The batch is not committed yet, but ``Store.digest_at`` ignores slots above the applied index.
        digests[index % len(digests)] = batch.digest
    return results


def _spilling(
    batch: Batch, steps: Steps[Result], bytes_max: int, create_scratch: Callable[[], Scratch]
) -> Steps[Result]:
    """Run the steps of a handler, and spill its writes whenever they exceed ``bytes_max``."""
    try:
        while True:
            try:
                job = next(steps)
            except StopIteration as end:
                result: Result = end.value
                return result
            yield job
            target = batch
            while target.open_fork is not None:
                target = target.open_fork
            if not target.is_pinned and target.memory_bytes() > bytes_max:
                yield from target.spilling(create_scratch)
    finally:
        steps.close()


def notify_listeners(
    listeners: dict[type[Change], Callable[..., None]], changes: list[Change]
) -> Steps[None]:
    """Call the listener of each change (see ``Store.listeners``), a few per step."""
    for count, change in enumerate(changes, 1):
        listener = listeners.get(type(change))
        if listener is not None:
            listener(*change)
        if not count % NOTIFICATIONS_PER_STEP or count == len(changes):
            yield


def _unstorable(index: int, command: Command, error: Exception) -> InvariantBroken:
    kind = type(command).__name__
    return InvariantBroken(f"entry {index} holds a {kind} that cannot be stored: {error}")
