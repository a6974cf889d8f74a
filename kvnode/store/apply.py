"""The loop that applies entries to a batch. Every write on every node passes through it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from struct import error as StructError
from typing import Final

from kvnode.errors import InvariantBroken
from kvnode.scheduling.steps import Job, Steps
from kvnode.store.batch import Batch
from kvnode.store.changes import Change
from kvnode.store.commands.base import Command, execute
from kvnode.store.commands.table import HANDLERS
from kvnode.store.results import Result

UNSTORABLE: Final = (StructError, TypeError, ValueError)
"""The exceptions that a handler raises if a field of its command cannot be encoded."""


ENTRIES_PER_STEP: Final = 4
"""Entries applied per step. Each takes a few microseconds, or a few hundred if it reads from disk."""


def apply_entries(
    batch: Batch,
    entries: Sequence[tuple[int, Command | None]],
    stamps: dict[int, bytes],
    expected: int,
    results: list[Result],
    digests: list[int],
    rows_max: int,
) -> Steps[Result] | None:
    """Apply the next few entries, stopping at the first one that needs several steps.

    Args:
        batch: Receives the writes.
        entries: Pairs of log index and command. Handlers and results use the data index instead.
        stamps: The encoded stamp of each entry that has one, by log index.
        expected: The log index that the first entry without a result must have.
        results: One result is appended for each applied entry.
        digests: A ring buffer, by log index, that receives the digest after each entry.
        rows_max: See ``Batch.is_full``.

    Returns:
        The steps of the multi-step entry, which the caller must run before ``Batch.end_entry``, or None.

    Raises:
        InvariantBroken: See ``Store.apply_batch``.
    """
    ring_size = len(digests)
    offset = batch.index_offset
    for position in range(len(results), min(len(entries), len(results) + ENTRIES_PER_STEP)):
        if batch.is_full(rows_max):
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
            if batch.quotas is not None:
                handler = execute
            batch.begin_entry(stamps.get(index, b""))
            try:
                outcome = handler(batch, index + offset, command)
                if not isinstance(outcome, Result):
                    outcome = _first_step(outcome)
            except UNSTORABLE as error:
                raise unstorable(index, command, error) from error
            if not isinstance(outcome, Result):
                return outcome
            batch.end_entry(index + offset)
            results.append(outcome)
        # The batch is not committed yet, but ``Store.digest_at`` ignores slots above the applied index.
        digests[index % ring_size] = batch.digest
    return None


def _first_step(steps: Steps[Result]) -> Result | Steps[Result]:
    """Run the first step of a handler. Return its result if that was all, or else the remaining steps."""
    try:
        job = next(steps)
    except StopIteration as end:
        result: Result = end.value
        return result
    return _after(job, steps)


def _after(job: Job | None, steps: Steps[Result]) -> Steps[Result]:
    with closing(steps):
        yield job
        return (yield from steps)


def notify_listeners(
    listeners: dict[type[Change], Callable[..., None]], changes: list[Change]
) -> None:
    """Call the listener of each change (see ``Store.listeners``)."""
    for change in changes:
        listener = listeners.get(type(change))
        if listener is not None:
            listener(*change)


def unstorable(index: int, command: Command, error: Exception) -> InvariantBroken:
    """Return the fatal error for an entry that cannot be encoded."""
    kind = type(command).__name__
    return InvariantBroken(f"entry {index} holds a {kind} that cannot be stored: {error}")
