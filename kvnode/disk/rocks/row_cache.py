"""Keys as they were last read or written, in memory.

In a state of a million keys most reads miss RocksDB's block cache. For one row a block then comes from the
file system's cache, is checked and unpacked. So a get cost a node twice the processor time that it costs with
a thousand keys, and a put reads the old record as well. The same memory holds more of what is asked for as
single rows than as blocks, and a compaction does not empty it.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import islice
from typing import Final

from kvnode.disk.rocks.priority import give_way
from kvnode.store.encoding.records import KV
from kvnode.store.engine import Write

ROW_OVERHEAD: Final = 110
"""Bytes that a row takes besides its key and value: measured, with a million rows."""
VALUE_BYTES_MAX: Final = 4096
"""Of a longer one the copy costs more than finding it."""
FOLLOWED_MAX: Final = 8192
"""Rows of one batch: following them takes 1 µs each, all in the turn in which the engine takes them."""
PARTS: Final = 1024
"""A dictionary that grows or goes is one long step: of a million rows 0.1 s, of a thousandth 0.1 ms."""
_MASK: Final = PARTS - 1
_TABLE: Final = KV[0]
"""Other rows are seldom read one by one."""


class RecentRows:
    """A bounded part of an engine's keys. Never anything that the engine does not hold.

    It fills only once the engine is read: a state that is being loaded takes no room beside the present one.
    """

    __slots__ = ("_former", "_is_read", "_parts", "_room", "_share")

    def __init__(self, bytes_max: int) -> None:
        """Keep about so many bytes; 0: nothing."""
        self._share = bytes_max // PARTS
        self._is_read = False
        self._former: list[dict[bytes, bytes]] = []
        self._begin()

    def _begin(self) -> None:
        self._parts: list[dict[bytes, bytes]] = [{} for _ in range(PARTS)]
        self._room = [self._share] * PARTS

    @property
    def size(self) -> int:
        """About how many bytes it takes."""
        return self._share * PARTS - sum(self._room)

    def get(self, key: bytes) -> bytes | None:
        """Return a key's value; None: the engine has to be asked."""
        return self._parts[hash(key) & _MASK].get(key)

    def add(self, key: bytes, value: bytes | None) -> None:
        """Take what the engine has answered."""
        self._is_read = True
        if value is not None and self._share and key[0] == _TABLE:
            self._put(key, value)

    def update(self, batch: Collection[Write]) -> None:
        """Follow a batch that the engine has taken; after a very large one begin anew."""
        if not self._is_read or not self._share:
            return
        if len(batch) > FOLLOWED_MAX:
            self.forget()
        else:
            for key, value in batch:
                if key[0] == _TABLE:
                    self._put(key, value)

    def _put(self, key: bytes, value: bytes | None) -> None:
        at = hash(key) & _MASK
        part = self._parts[at]
        room = self._room[at]
        old = part.get(key)
        if old is not None:
            room += len(key) + len(old) + ROW_OVERHEAD
        if value is not None and len(value) <= VALUE_BYTES_MAX:
            part[key] = value
            room -= len(key) + len(value) + ROW_OVERHEAD
            if room < 0:
                room += _drop_oldest(part)
        elif old is not None:
            del part[key]
        self._room[at] = room
        if self._former:
            self._former.pop()

    def forget(self) -> None:
        """Begin anew: much has changed. What was kept is freed a little with each row that comes."""
        self._former += self._parts
        self._begin()

    def close(self) -> None:
        """Free everything, in any thread; nothing is kept any more."""
        self._share = 0
        for part in (*self._former, *self._parts):
            part.clear()
            give_way()  # a million keys take 0.1 s


def _drop_oldest(part: dict[bytes, bytes]) -> int:
    """Make room: an eighth at a time, since a dictionary passes over what has left its front."""
    freed = 0
    for key in list(islice(part, len(part) // 8 + 1)):
        freed += len(key) + len(part.pop(key)) + ROW_OVERHEAD
    return freed
