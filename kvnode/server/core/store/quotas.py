"""Quota records, and the accounting of the keys under their prefixes.

A record holds the limits and the exact usage, which every entry updates together with the keys.
``commands.base.execute`` enforces the limits.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from kvnode.server.core.store.encoding.records import QUOTAS, NumbersRecord, key_range, stored_bytes
from kvnode.server.core.store.engine import Row, RowSource

QUOTAS_MAX: Final = 1024
"""Changing this would make replicas diverge."""
_VERSION: Final = 1
_RECORD: Final = NumbersRecord("qqQQ", _VERSION, "the quota")
"""The limits, with -1 for none, and the usage."""

Usage = dict[bytes, tuple[int, int]]
"""The change in keys and bytes, by the prefix of a quota."""


class Quota(NamedTuple):
    """The limits of a prefix, where None means no limit, and its usage in keys and ``stored_bytes``."""

    prefix: bytes
    keys_max: int | None
    bytes_max: int | None
    keys: int = 0
    size: int = 0

    def plus(self, keys: int, size: int) -> Quota:
        """Return the quota with this change in usage."""
        return self._replace(keys=self.keys + keys, size=self.size + size)

    def row(self) -> Row:
        """Return the raw key and the record."""
        raw = QUOTAS + self.prefix
        limits = [-1 if limit is None else limit for limit in (self.keys_max, self.bytes_max)]
        return raw, _RECORD.encode(raw, *limits, self.keys, self.size)


def decode_quota(raw: bytes, record: bytes) -> Quota:
    """Decode the result of ``Quota.row``."""
    *limits, keys, size = _RECORD.decode(raw, record)
    keys_max, bytes_max = [None if limit < 0 else limit for limit in limits]
    return Quota(raw[1:], keys_max, bytes_max, keys, size)


def read_quotas(source: RowSource) -> list[Quota]:
    """Return all quotas."""
    return [decode_quota(*row) for row in source.scan(*key_range(QUOTAS, b""))]


class QuotaPrefixes:
    """An immutable set of prefixes that have a quota."""

    def __init__(self, prefixes: Iterable[bytes]) -> None:
        self.all = frozenset(prefixes)
        self._lengths = sorted({len(prefix) for prefix in self.all})

    def count(self, usage: Usage, key: bytes, record: bytes | None, sign: int) -> None:
        """Add (1) or subtract (-1) a key's record, if there is one, for each quota that covers the key."""
        for length in self._lengths:
            if record is None or length > len(key):
                return
            if (prefix := key[:length]) in self.all:
                keys, size = usage.get(prefix, (0, 0))
                usage[prefix] = keys + sign, size + sign * stored_bytes(key, record)


def read_prefixes(source: RowSource) -> QuotaPrefixes | None:
    """Return the prefixes that have a quota, or None if there is none."""
    prefixes = [raw[1:] for raw, _ in source.scan(*key_range(QUOTAS, b""))]
    return QuotaPrefixes(prefixes) if prefixes else None
