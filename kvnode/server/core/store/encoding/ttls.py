"""The rows of ``TTLS``: the keys that expire, and from feature level 8 on, when they do."""

from struct import Struct
from typing import Final, NamedTuple

from kvnode.errors import CorruptLog
from kvnode.server.core.store.encoding.records import KEY_TTL

_WITH_COUNTDOWN: Final = Struct(KEY_TTL.format + "QQ")


def stamp_time(time: float, *, is_confirmed: bool) -> int:
    """Return the time of a stamp in microseconds. Its lowest bit tells whether it is confirmed.

    A time is confirmed if another member's clock shows that it is not too early (RC-83).
    """
    return max(0, int(time * 1e6)) & ~1 | is_confirmed


def is_confirmed_stamp(stamp_us: int) -> bool:
    """Whether a ``stamp_time`` is confirmed."""
    return bool(stamp_us & 1)


class Countdown(NamedTuple):
    """A key's deadline: at the ``stamp_time`` in ``at_us``, at most ``left_ns`` remained.

    The two stay apart, because ``left_ns`` holds even if the clock was wrong.
    """

    at_us: int
    left_ns: int

    @property
    def is_confirmed(self) -> bool:
        """Whether other clocks may be compared with ``at_us``."""
        return is_confirmed_stamp(self.at_us)


class KeyTtl(NamedTuple):
    """A row of ``TTLS``."""

    since: int
    """The index at which the TTL started."""
    ttl_ns: int
    countdown: Countdown | None = None
    """None until the leader sets one with ``KvCountdowns``, unless the write has brought its own."""

    def encode(self) -> bytes:
        """Return the record, the inverse of ``decode_ttl``."""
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
    if len(record) != _WITH_COUNTDOWN.size:
        raise CorruptLog(f"the TTL of key {raw[1:]!r} has an unknown format")
    since, ttl_ns, at_us, left_ns = _WITH_COUNTDOWN.unpack(record)
    return KeyTtl(since, ttl_ns, Countdown(at_us, left_ns))
