"""Applies entries to a store in different ways, and reads the outcome."""

import random
from itertools import islice
from typing import Any

import pytest

from kvnode.server.core.store.changes import (
    CheckChange,
    IndexChange,
    KeyChange,
    SessionChange,
    TtlChange,
)
from kvnode.server.core.store.commands.base import Command, extents_of
from kvnode.server.core.store.commands.history import HistoryChange, Position
from kvnode.server.core.store.engine import Engine
from kvnode.server.core.store.precompute import (
    PrecomputedEntry,
)
from kvnode.server.core.store.results import Result
from kvnode.server.core.store.store import Store
from tests.support.store.memory import MemoryEngine
from tests.support.store.random_entries import stamps

START = Position(0, None)


def all_changes(store: Store, since: Position = START, prefix: bytes = b"") -> list[HistoryChange]:
    found: list[HistoryChange] = []
    while True:
        part = store.changes(since, prefix, rows_max=3)
        found += part.found
        since = part.position
        if part.complete:
            return found


Entries = list[tuple[int, Command | None]]


def listening(engine: Engine) -> tuple[Store, list[object]]:
    store = Store(engine)
    received: list[object] = []
    for kind in (KeyChange, SessionChange, IndexChange, TtlChange, CheckChange):
        store.listeners[kind] = lambda *what: received.append(what)
    return store, received


def rows(store: Store) -> list[tuple[bytes, bytes]]:
    return list(store.engine.scan(b"", None))


def apply_without_pauses(
    log: Entries, sizes: random.Random
) -> tuple[Store, list[object], list[Result]]:
    store, received = listening(MemoryEngine())
    results: list[Result] = []
    while len(results) < len(log):
        results += store.apply_batch(log[len(results) :][: sizes.choice((1, 2, 30))])
    return store, received, results


def precomputable(command: Command | None) -> Command | None:
    """Return the part of a command that can be precomputed, or None."""
    return None if command is None else next((part for part, _, _ in extents_of(command)), None)


def record_validity(monkeypatch: pytest.MonkeyPatch, kind: type[PrecomputedEntry]) -> list[bool]:
    found: list[bool] = []
    real = kind._fits
    monkeypatch.setattr(kind, "_fits", lambda *what: bool(found.append(real(*what)) or found[-1]))
    return found


def apply_precomputed(
    store: Store, log: Entries, rng: random.Random, stamped: dict[int, bytes] | None = None
) -> list[Result]:
    """Apply a log, precomputing each large command partly during the preceding entries."""
    results: list[Result] = []
    large = [index for index, command in log if precomputable(command) is not None]
    while len(results) < len(log):
        start = len(results)
        at = next((index for index in large if index > start), 0)
        if at and store.precomputed is None and at - start < rng.randrange(1, 20):
            command = precomputable(log[at - 1][1])
            assert command is not None
            store.precompute(command, at)
        stop = start + rng.choice((1, 2, 30))
        if store.precomputed is not None:
            for job in islice(store.precomputed.steps, rng.randrange(30)):
                if job is not None:
                    job()
            stop = min(stop, max(start + 1, store.precomputed.at - 1))
        results += store.apply_batch(log[start:stop], stamped)
    return results


def apply(store: Store, *commands: Any) -> None:
    """Apply commands with their index as the time."""
    log = list(enumerate(commands, store.applied_index + 1))
    store.apply_batch(log, stamps(log))
