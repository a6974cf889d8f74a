"""Tells the holders of a semaphore from its waiters.

Every contender locks the key ``<prefix>/<session ID>``, also while it waits. Only the value of
``<prefix>/.lock`` lists the holders.
"""

import json
from collections import Counter
from collections.abc import Mapping
from typing import Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.encoding.records import KV, decode_key
from kvnode.server.core.store.view import View

_FLAGS: Final = 0xE0F69A2BAA414DE0


class Contender(NamedTuple):
    """A session that holds a slot of a semaphore, or waits for one."""

    is_waiting: bool
    waiters: int
    """The number of sessions that wait for the same semaphore."""


def contenders(view: View, sessions: Mapping[bytes, str]) -> Steps[dict[bytes, Contender]]:
    """Return the contenders among these locked keys, except those of an unreadable semaphore."""
    holders: dict[bytes, frozenset[str] | None] = {}
    found: dict[bytes, tuple[bytes, bool]] = {}
    for key, session in sessions.items():
        prefix = key.removesuffix(session.encode())
        if prefix != key:
            if prefix not in holders:
                holders[prefix] = _holders(view, KV + prefix + b".lock")
            if (listed := holders[prefix]) is not None:
                found[key] = (prefix, session not in listed)
        yield
    waiters = Counter(prefix for prefix, is_waiting in found.values() if is_waiting)
    return {key: Contender(waits, waiters[prefix]) for key, (prefix, waits) in found.items()}


def _holders(view: View, raw: bytes) -> frozenset[str] | None:
    """Return the sessions that a semaphore lists, or None if the key is not a visible semaphore."""
    record = view.get(raw)
    if record is None or (pair := decode_key(raw, record)).flags != _FLAGS:
        return None
    try:
        return frozenset(json.loads(pair.value)["Holders"] or ())
    except ValueError, LookupError, TypeError, RecursionError:
        return None
