"""Frees the disk space of an uploaded archive while its content is staged."""

import io
import mmap
from contextlib import suppress
from typing import IO, Final

from kvnode.errors import InvariantBroken

_STEP_BYTES: Final = 1 << 20
"""Space is freed in multiples of this, which is a multiple of every page size."""


class ShrinkingFile(io.BufferedIOBase):
    """A reader of a temporary file that frees the file's blocks during the last pass over it.

    This needs Linux and a file system that can punch holes, such as ext4, XFS, Btrfs or tmpfs. Elsewhere the
    file keeps its size until it is closed.
    """

    def __init__(self, file: IO[bytes]) -> None:
        """Read ``file``, which must be open for writing too. The caller closes it."""
        self._file = file
        self._is_next_pass_last = False
        self._is_last_pass = False
        self._freed = 0

    def free_during_next_pass(self) -> None:
        """Declare that the pass that begins with the next ``seek`` is the last one."""
        self._is_next_pass_last = True

    def read(self, size: int | None = -1, /) -> bytes:
        """Return up to ``size`` bytes; a negative size reads to the end."""
        data = self._file.read(-1 if size is None else size)
        while self._is_last_pass and self._file.tell() - self._freed >= _STEP_BYTES:
            _punch_hole(self._file, self._freed, _STEP_BYTES)
            self._freed += _STEP_BYTES
        return data

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        """Move to another position.

        Raises:
            InvariantBroken: A part of the file is already freed.
        """
        if self._freed:
            raise InvariantBroken("the archive was read again after its last pass")
        self._is_last_pass = self._is_next_pass_last
        return self._file.seek(offset, whence)


def _punch_hole(file: IO[bytes], offset: int, size: int) -> None:
    # Python has no fallocate(FALLOC_FL_PUNCH_HOLE), but MADV_REMOVE calls it.
    if hasattr(mmap, "MADV_REMOVE"):
        with suppress(OSError), mmap.mmap(file.fileno(), size, offset=offset) as mapping:
            mapping.madvise(mmap.MADV_REMOVE)
