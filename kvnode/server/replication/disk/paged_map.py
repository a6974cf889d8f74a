"""A temporary ordered map that can outgrow memory.

Rows are grouped into pages by key range. The first key of each page and the most recently used pages stay
in memory, and the other pages go to a file. The file has no name, so it needs no lock or sync, and its
space is free as soon as the process exits. Unlike a second RocksDB, it needs no compaction either.
"""

import errno
import marshal
import tempfile
import weakref
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from typing import IO, Final
from zlib import crc32

PAGE_BYTES: Final = 32 * 1024
"""A larger page is split, unless it has only one row."""
CACHE_BYTES: Final = 1536 * 1024
"""The total size of the pages that stay in memory."""
_ROW_OVERHEAD: Final = 64
_SLOT_UNIT: Final = 4096
"""A page's place in the file is a multiple of this size, so that other pages can reuse it."""


def _size(key: bytes, value: bytes) -> int:
    return len(key) + len(value) + _ROW_OVERHEAD


class _Page:
    """The location and the size of one page."""

    __slots__ = ("capacity", "checksum", "is_dirty", "offset", "size")

    def __init__(self, size: int) -> None:
        self.size = size
        self.offset = self.capacity = self.checksum = 0
        self.is_dirty = True


class PagedMap:
    """An ordered map of bytes. One thread may use it at a time.

    Every method raises ``OSError`` if the file cannot be used. The map is unusable afterwards.
    """

    def __init__(self, directory: str | None = None) -> None:
        """Create an empty map. If it needs a file, that goes into ``directory``, or the system's default."""
        self._directory = directory
        self._file: IO[bytes] | None = None
        self._file_bytes = 0
        self._free_offsets: defaultdict[int, list[int]] = defaultdict(list)
        """The unused places in the file, by capacity."""
        self._first_keys = [b""]
        self._pages = [_Page(0)]
        self._cached: dict[_Page, dict[bytes, bytes]] = {self._pages[0]: {}}
        """The rows of the pages in memory, least recently used first."""
        self._cached_bytes = 0

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        return self._rows(self._pages[self._position(key)]).get(key)

    def put(self, key: bytes, value: bytes | None) -> None:
        """Insert or replace a row, or remove it if ``value`` is None."""
        position = self._position(key)
        page = self._pages[position]
        rows = self._rows(page)
        old = rows.pop(key, None)
        growth = 0 if old is None else -_size(key, old)
        if value is not None:
            rows[key] = value
            growth += _size(key, value)
        page.size += growth
        page.is_dirty = True
        self._cached_bytes += growth
        self._split(position)
        self._evict()

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows in ``[start, stop)`` in byte order. Rows that are added meanwhile may be missed."""
        while start < stop:
            position = self._position(start)
            end = min([stop, *self._first_keys[position + 1 : position + 2]])
            rows = self._rows(self._pages[position])
            for key in sorted([key for key in rows if start <= key < end]):
                if (value := self.get(key)) is not None:
                    yield key, value
            start = end

    def close(self) -> None:
        """Free the file. Garbage collection does that too. Idempotent."""
        if self._file is not None:
            self._file.close()

    def _position(self, key: bytes) -> int:
        return bisect_right(self._first_keys, key) - 1

    def _rows(self, page: _Page) -> dict[bytes, bytes]:
        """Return the rows of a page, and mark it as the most recently used."""
        rows = self._cached.pop(page, None)
        if rows is not None:
            self._cached[page] = rows
            return rows
        rows = self._cached[page] = self._read(page)
        self._cached_bytes += page.size
        self._evict()
        return rows

    def _split(self, position: int) -> None:
        """Halve a cached page until all of its parts are small enough."""
        page = self._pages[position]
        rows = self._cached[page]
        while page.size > PAGE_BYTES and len(rows) > 1:
            keys = sorted(rows)[len(rows) // 2 :]
            moved = {key: rows.pop(key) for key in keys}
            upper = _Page(sum(map(_size, moved, moved.values(), strict=True)))
            page.size -= upper.size
            self._cached[upper] = moved
            self._first_keys.insert(position + 1, keys[0])
            self._pages.insert(position + 1, upper)
            self._split(position + 1)

    def _evict(self) -> None:
        while self._cached_bytes > CACHE_BYTES and len(self._cached) > 1:
            page = next(iter(self._cached))
            rows = self._cached.pop(page)
            self._cached_bytes -= page.size
            if page.is_dirty:
                self._write(page, marshal.dumps(rows))

    def _read(self, page: _Page) -> dict[bytes, bytes]:
        assert self._file is not None, "the page was evicted"
        self._file.seek(page.offset)
        data = self._file.read(page.capacity)
        if crc32(data) != page.checksum:
            raise OSError(errno.EIO, "a page of a temporary file does not match its checksum")
        rows: dict[bytes, bytes] = marshal.loads(data)
        return rows

    def _write(self, page: _Page, data: bytes) -> None:
        if self._file is None:
            # Without a buffer, closing the file cannot fail on a full volume.
            self._file = tempfile.TemporaryFile(buffering=0, dir=self._directory)  # noqa: SIM115
            weakref.finalize(self, self._file.close)
        data += bytes(-len(data) % _SLOT_UNIT)
        if len(data) != page.capacity:
            if page.capacity:
                self._free_offsets[page.capacity].append(page.offset)
            page.capacity = len(data)
            if free := self._free_offsets[page.capacity]:
                page.offset = free.pop()
            else:
                page.offset = self._file_bytes
                self._file_bytes += page.capacity
        page.checksum, page.is_dirty = crc32(data), False
        self._file.seek(page.offset)
        while data:  # a short write is followed by the one that reports the error
            data = data[self._file.write(data) :]
