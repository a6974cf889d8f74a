"""The rows of ``TTLS``: the keys that expire, and when they do."""

from struct import Struct
from typing import Final, NamedTuple

from kvnode.errors import CorruptLog
from kvnode.server.core.store.encoding.records import KEY_TTL

_WITH_COUNTDOWN: Final = Struct(KEY_TTL.format + "QQ")
_WITH_DEADLINE: Final = Struct(KEY_TTL.format + "Q")


def stamp_time(time: float) -> int:
    """Return a Unix time in microseconds, as a stamp that is not confirmed."""
    return max(0, int(time * 1e6)) & ~1


def is_confirmed_stamp(stamp_us: int) -> bool:
    """Whether a second clock showed that a stamp is not too early. Level 8 and restores set that bit."""
    return bool(stamp_us & 1)


class Countdown(NamedTuple):
    """At the stamp ``at_us``, at most ``left_ns`` of a TTL remained. That holds if the stamp is wrong."""

    at_us: int
    left_ns: int


class KeyTtl(NamedTuple):
    """A row of ``TTLS``. ``ClusterTime.deadline`` interprets it."""

    since: int
    """The index at which the TTL started."""
    ttl_ns: int
    countdown: Countdown | None = None
    """Set by a restore, and at feature level 8."""
    deadline: int = 0
    """The cluster's count at which the key expires, once ``KvDeadlines`` has stored it."""

    def encode(self) -> bytes:
        """Return the record, the inverse of ``decode_ttl``."""
        if self.deadline:
            return _WITH_DEADLINE.pack(self.since, self.ttl_ns, self.deadline)
        if self.countdown is None:
            return KEY_TTL.pack(self.since, self.ttl_ns)
        return _WITH_COUNTDOWN.pack(self.since, self.ttl_ns, *self.countdown)


def decode_ttl(raw: bytes, record: bytes) -> KeyTtl:
    """Decode a row of ``TTLS``.

    Raises:
        CorruptLog: The row has the wrong length.
    """
    if len(record) == KEY_TTL.size:
        return KeyTtl(*KEY_TTL.unpack(record))
    if len(record) == _WITH_DEADLINE.size:
        since, ttl_ns, deadline = _WITH_DEADLINE.unpack(record)
        return KeyTtl(since, ttl_ns, None, deadline)
    if len(record) != _WITH_COUNTDOWN.size:
        raise CorruptLog(f"the TTL of key {raw[1:]!r} has an unknown format")
    since, ttl_ns, at_us, left_ns = _WITH_COUNTDOWN.unpack(record)
    return KeyTtl(since, ttl_ns, Countdown(at_us, left_ns))
