"""The deadlines of keys with a TTL, in an archive.

A key records the time that it had left. It also records the Unix time at which that ends, if several clocks
vouch for it. A restore stages both, and the leader counts the archive's age as far as a quorum's clocks
prove it (RC-83).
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


def ttl_fields(ttl: KeyTtl, time: ClusterTime) -> Fields:
    """Return the fields that only kvnode writes for a key with a TTL."""
    left_ns = min(max(0, time.deadline(ttl) - time.now) * 1000, ttl.ttl_ns)
    fields: Fields = {b"TTL": ttl.ttl_ns, b"TTLLeft": left_ns}
    if time.latest:
        fields[b"ExpiresAt"] = time.latest + left_ns // 1000
    return fields


def archived_deadline(key: bytes, fields: Fields) -> ArchivedDeadline | None:
    """Read ``ttl_fields``. Return None for a key whose TTL starts again.

    Raises:
        BadArchive: A field is invalid.
    """
    if b"TTLLeft" not in fields:
        return None
    left_ns = number(fields, b"TTLLeft", 0, INT64_MAX)
    return ArchivedDeadline(key, left_ns, number(fields, b"ExpiresAt", 0, INT64_MAX))


def deadline_rows(
    deadlines: Iterable[ArchivedDeadline], now: float, lone_age_us: int | None
) -> Iterator[Row]:
    """Yield the rows that stage the deadlines.

    Args:
        deadlines: In the order of their keys.
        now: The Unix time of the restore, by which a node of level 8 would continue.
        lone_age_us: On a lone node, which has no clocks to compare, the age of the archive that it knows.
    """
    for key, left_ns, deadline_us in deadlines:
        if deadline_us and lone_age_us is None:
            countdown = Countdown(max(0, deadline_us - left_ns // 1000) | 1, left_ns)
        else:
            countdown = Countdown(stamp_time(now), max(0, left_ns - (lone_age_us or 0) * 1000))
        yield countdown_row(key, countdown)
