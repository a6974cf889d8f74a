"""Finds the index since which a session has held a key without interruption.

A record does not store when its lock was acquired. Its modify index is the latest possible moment, and the
history leads further back if the holder has rewritten the value since.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.encoding.records import KV, decode_key, holder_of, modify_index_of
from kvnode.server.core.store.view import View

REVISIONS_MAX: Final = 5000
"""The number of revisions that one call reads, for all keys together."""
_SEMAPHORE_FLAGS: Final = 0xE0F69A2BAA414DE0
"""A contender of a semaphore holds a key with these flags, also while it waits."""


def lock_starts(view: View, keys: Iterable[bytes]) -> Steps[dict[bytes, int]]:
    """Return, for each of these held keys, the index of its acquisition or a later one.

    The keys of semaphores are omitted, because their age includes the wait for a slot.
    """
    starts: dict[bytes, int] = {}
    pending: deque[tuple[bytes, bytes]] = deque()
    for key in keys:
        record = view.get(KV + key)
        if record and decode_key(KV + key, record, with_value=False).flags != _SEMAPHORE_FLAGS:
            starts[key] = modify_index_of(record)
            pending.append((key, holder_of(record)))
        yield
    past = view.past()
    # The keys take turns, so that a busy one cannot use up the limit.
    for _ in range(REVISIONS_MAX):
        if not pending:
            break
        key, holder = pending.popleft()
        change = past.change(key, starts[key])
        if change is not None and change.record and holder_of(change.record) == holder:
            starts[key] = modify_index_of(change.record)
            pending.append((key, holder))
        yield
    return starts
