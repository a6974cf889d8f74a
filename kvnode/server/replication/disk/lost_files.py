"""Writes a deleted file back from a descriptor that this process still has open (RC-82)."""

from contextlib import ExitStack
from typing import Final

from kvnode.errors import DiskFull
from kvnode.server.replication.disk.files import File, FileSystem

_STEP_BYTES: Final = 1 << 20


def is_lost(fs: FileSystem, file: File, path: str) -> bool:
    """Return whether a start would miss the writes to ``file``, which belongs at ``path``.

    The path alone does not show that. A file that was moved away is restored, and is outdated if it is
    then moved back over its copy.
    """
    return not fs.exists(path) or file.is_unlinked()


def copy_back(
    fs: FileSystem, source: File, path: str, temporary: str, reserve_bytes: int = 0
) -> File:
    """Create ``path`` atomically with the content of ``source``, and return the new file, open.

    Nothing may write to ``source`` meanwhile. The caller syncs the directory, and a writer must first switch
    to the new file, because a start would take an outdated copy for the whole file.

    Raises:
        DiskFailed: Nothing was changed. ``DiskFull`` if the copy would leave less free space than its own
            size or than ``reserve_bytes``.
    """
    size = source.size()
    if fs.free_bytes(path.rpartition("/")[0]) < size + max(size, reserve_bytes):
        raise DiskFull(f"there is no space to restore {path}")
    fs.unlink(temporary)
    copy = fs.create(temporary)
    with ExitStack() as on_error:
        on_error.callback(fs.unlink, temporary)
        on_error.callback(copy.close)
        for offset in range(0, size, _STEP_BYTES):
            copy.pwrite(source.pread(_STEP_BYTES, offset), offset)
        copy.sync()
        fs.rename(temporary, path)
        on_error.pop_all()
    return copy
