"""Records the passing of time, and deletes the keys whose TTL has passed.

The handlers never read a clock (RC-28). A TTL is stored with its key, and the leader runs the timer.
"""

from typing import Annotated, Final, NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.cluster_time import ClusterTime, read_time, time_rows
from kvnode.server.core.store.commands.base import INTERNAL, applies
from kvnode.server.core.store.commands.kv_delete import drop_key
from kvnode.server.core.store.encoding.records import KV, TTLS, Cause, find, ttl_of
from kvnode.server.core.store.encoding.ttls import Countdown, decode_ttl
from kvnode.server.core.store.encoding.validation import Int63, at_most
from kvnode.server.core.store.results import Result

EXPIRE_KEYS_MAX: Final = 1024
"""Maximum number of keys in one of these commands. The leader proposes far fewer."""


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
    for key, start in command.keys:
        old = batch.get(KV + key)
        ttl = None if old is None else ttl_of(old)
        if old is not None and ttl is not None and ttl[0] == start:
            drop_key(batch, index, key, old, Cause.EXPIRE)
            deleted += 1
        yield
    return Result(deleted, index)


@since(Feature.CLUSTER_TIME)
class MarkTime(NamedTuple):
    """Record a later time. Result: True."""

    time: ClusterTime
    after: Int63
    """The stored marks up to this index stay, and ``time`` has only the later ones."""


@applies(MarkTime, 80, INTERNAL)
def mark_time(batch: Batch, index: int, command: MarkTime) -> Result:
    """Store the count, and add the marks."""
    batch.overlay.update(time_rows(batch.get, command.time, command.after))
    return Result(True, index)


@since(Feature.CLUSTER_TIME)
class KvDeadlines(NamedTuple):
    """Store the deadlines that the marks give some keys, before those marks are thinned. Result: True."""

    keys: Annotated[tuple[bytes, ...], at_most(EXPIRE_KEYS_MAX)]


@applies(KvDeadlines, 81, INTERNAL)
def store_deadlines(batch: Batch, index: int, command: KvDeadlines) -> Steps[Result]:
    """Store the deadline of each key whose TTL precedes a settled mark."""
    time = read_time(batch.get)
    for key in command.keys:
        ttl = find(batch.get, TTLS + key, decode_ttl)
        if ttl is not None and ttl.since <= time.settled:
            batch.overlay[TTLS + key] = ttl._replace(deadline=time.deadline(ttl)).encode()
        yield
    return Result(True, index)


@since(Feature.KEY_DEADLINES)
class KvCountdowns(NamedTuple):
    """Store what remains of the leader's timers. Only release 0.10.0 proposes it. Result: True."""

    at_us: Int63
    keys: Annotated[tuple[tuple[bytes, int, Int63], ...], at_most(EXPIRE_KEYS_MAX)]
    """Each key with the index at which its TTL started, and the nanoseconds that remained at ``at_us``."""


@applies(KvCountdowns, 37, INTERNAL)
def set_countdowns(batch: Batch, index: int, command: KvCountdowns) -> Result:
    """Replace the countdown of each listed key if its TTL still has the given start index."""
    for key, start, left_ns in command.keys:
        ttl = find(batch.get, TTLS + key, decode_ttl)
        if ttl is not None and ttl.since == start:
            countdown = Countdown(command.at_us, left_ns)
            batch.overlay[TTLS + key] = ttl._replace(countdown=countdown).encode()
    return Result(True, index)
