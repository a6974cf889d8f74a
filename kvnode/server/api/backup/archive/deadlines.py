"""The deadlines of keys with a TTL, in an archive.

A key records the time that it had left. It also records the Unix time at which that ends, if several clocks
vouch for it. A restore stages both, and the leader counts the archive's age as far as a quorum's clocks
prove it (RC-83). A lone node dates its own archives by its count of time.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from kvnode.server.api.backup.archive.state import Fields, number
from kvnode.server.core.store.cluster_time import ClusterTime
from kvnode.server.core.store.commands.restore import countdown_row
from kvnode.server.core.store.encoding.ttls import Countdown, KeyTtl, stamp_time
from kvnode.server.core.store.encoding.validation import INT64_MAX
from kvnode.server.core.store.engine import Row


class ArchivedDeadline(NamedTuple):
    """When a key expires."""

    key: bytes
    left_ns: int
    deadline_us: int
    """The Unix time, or 0 if it was not confirmed."""
    deadline_count: int
    """The deadline on the count of time of the saved cluster, or 0."""


def ttl_fields(ttl: KeyTtl, time: ClusterTime) -> Fields:
    """Return the fields that only kvnode writes for a key with a TTL. ``time.epoch`` must be up to date."""
    left_ns = min(max(0, time.deadline(ttl) - time.now) * 1000, ttl.ttl_ns)
    fields: Fields = {b"TTL": ttl.ttl_ns, b"TTLLeft": left_ns}
    if time.now or time.epoch:
        fields[b"ExpiresAt" if time.epoch else b"TTLCount"] = (
            time.epoch + time.now + left_ns // 1000
        )
    return fields


def archived_deadline(key: bytes, fields: Fields) -> ArchivedDeadline | None:
    """Read ``ttl_fields``. Return None for a key whose TTL starts again.

    Raises:
        BadArchive: A field is invalid.
    """
    if b"TTLLeft" not in fields:
        return None
    names = b"TTLLeft", b"ExpiresAt", b"TTLCount"
    return ArchivedDeadline(key, *[number(fields, name, 0, INT64_MAX) for name in names])


def deadline_rows(
    deadlines: Iterable[ArchivedDeadline],
    now: float,
    own: tuple[int, int] | None,
    *,
    is_alone: bool,
) -> Iterator[Row]:
    """Yield the rows that stage the deadlines.

    Args:
        deadlines: In the order of their keys.
        now: The Unix time of the restore, by which a node of level 8 would continue.
        own: For a lone node's own archive, its count, and the age of an archive of level 8.
        is_alone: Whether there are no clocks to compare.
    """
    for key, left_ns, deadline_us, count in deadlines:
        countdown = Countdown(stamp_time(now), left_ns)
        if deadline_us and not is_alone:
            countdown = Countdown(max(0, deadline_us - left_ns // 1000) | 1, left_ns)
        elif own is not None:
            rest_ns = (count - own[0]) * 1000 if count else left_ns - own[1] * 1000
            countdown = countdown._replace(left_ns=min(max(0, rest_ns), left_ns))
        yield countdown_row(key, countdown)
