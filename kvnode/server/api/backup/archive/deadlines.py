"""The deadlines of keys with a TTL, in an archive.

A key records the time that was left when it was saved. It records its deadline too, if several clocks vouch
for it. The age of an archive therefore counts only where no single clock decides it (RC-83).
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from kvnode.server.api.backup.archive.state import Fields, number
from kvnode.server.core.store.commands.restore import countdown_row
from kvnode.server.core.store.encoding.ttls import Countdown, KeyTtl, stamp_time
from kvnode.server.core.store.encoding.validation import INT64_MAX
from kvnode.server.core.store.engine import Row
from kvnode.server.replication.replica.known_time import KnownTime


class ArchivedDeadline(NamedTuple):
    """When a key expires."""

    key: bytes
    left_ns: int
    deadline_us: int
    """The Unix time, or 0 if it was not confirmed."""


def ttl_fields(ttl: KeyTtl, known: KnownTime) -> Fields:
    """Return the fields that only kvnode writes for a key with a TTL."""
    fields: Fields = {b"TTL": ttl.ttl_ns}
    if (countdown := ttl.countdown) is not None:
        fields[b"TTLLeft"] = known.left_ns(countdown)
        if countdown.is_confirmed and known.can_read(countdown.at_us):
            fields[b"ExpiresAt"] = countdown.at_us + countdown.left_ns // 1000
    return fields


def archived_deadline(key: bytes, fields: Fields) -> ArchivedDeadline | None:
    """Read ``ttl_fields``. Return None for a key without a countdown.

    Raises:
        BadArchive: A field is invalid.
    """
    if b"TTLLeft" not in fields:
        return None
    left_ns = number(fields, b"TTLLeft", 0, INT64_MAX)
    return ArchivedDeadline(key, left_ns, number(fields, b"ExpiresAt", 0, INT64_MAX))


def deadline_rows(
    deadlines: Iterable[ArchivedDeadline], now_us: int, age_s: float
) -> Iterator[Row]:
    """Yield the rows that stage the deadlines.

    Args:
        deadlines: In the order of their keys.
        now_us: The ``stamp_time`` of the restore.
        age_s: The age of the archive, at least.
    """
    for key, left_ns, deadline_us in deadlines:
        countdown = Countdown(now_us, max(0, left_ns - int(age_s * 1e9)))
        if deadline_us and countdown.is_confirmed:
            at_us = stamp_time(deadline_us / 1e6 - left_ns / 1e9, is_confirmed=True)
            countdown = Countdown(at_us, left_ns)
        yield countdown_row(key, countdown)
