"""Deletes keys whose TTL has passed.

The handler never reads a clock (RC-28). A TTL is stored with its key, and the leader runs the timer.
"""

from __future__ import annotations

from typing import Annotated, Final, NamedTuple

from kvnode.scheduling.steps import Steps
from kvnode.store.batch import Batch
from kvnode.store.commands.base import INTERNAL, applies
from kvnode.store.commands.kv import drop_key
from kvnode.store.encoding.records import KV, Cause, ttl_of
from kvnode.store.encoding.validation import at_most
from kvnode.store.results import Result

EXPIRE_KEYS_MAX: Final = 1024
"""Maximum number of keys in one ``KvExpire``. The leader proposes far fewer."""


class KvExpire(NamedTuple):
    """Delete keys whose TTL has elapsed on the leader's clock. Result: the number deleted.

    A key whose TTL has restarted since the proposal is not deleted.
    """

    keys: Annotated[tuple[tuple[bytes, int], ...], at_most(EXPIRE_KEYS_MAX)]
    """Each key with the index at which its TTL started."""


@applies(KvExpire, 32, INTERNAL)
def expire_keys(batch: Batch, index: int, command: KvExpire) -> Steps[Result]:
    """Delete each listed key if its TTL still has the given start index."""
    deleted = 0
    for key, since in command.keys:
        old = batch.get(KV + key)
        ttl = None if old is None else ttl_of(old)
        if old is not None and ttl is not None and ttl[0] == since:
            drop_key(batch, index, key, old, Cause.EXPIRE)
            deleted += 1
        yield
    return Result(deleted, index)
