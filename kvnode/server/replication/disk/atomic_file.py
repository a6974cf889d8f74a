"""Atomic replacement of small files (RC-9).

The new content is written to a temporary file, synced and renamed, and then the directory is synced. A
reader, or a process that starts after a crash, sees either the old or the new content.
"""

from contextlib import closing

from kvnode.errors import CorruptLog, DiskFull
from kvnode.server.replication.disk.files import FileSystem

TEMPORARY = ".tmp"
"""Suffix of unfinished files. A leftover file with this suffix is safe to remove."""


def write_atomically(fs: FileSystem, directory: str, name: str, data: bytes) -> None:
    """Durably replace ``directory/name`` with ``data``.

    Raises:
        DiskFull: The old content is intact, and the temporary file was removed.
        DiskFailed: It is unknown until a restart whether the file has the old or the new content
            (RC-8).
    """
    final = f"{directory}/{name}"
    temporary = final + TEMPORARY
    fs.unlink(temporary)
    file = fs.create(temporary)
    try:
        with closing(file):
            file.pwrite(data, 0)
            file.sync()
    except DiskFull:
        fs.unlink(temporary)
        raise
    fs.rename(temporary, final)
    fs.sync_dir(directory)


def read_bounded(fs: FileSystem, path: str, bytes_max: int) -> bytes:
    """Return a file's content.

    Raises:
        CorruptLog: The file is longer than ``bytes_max``.
    """
    with closing(fs.open(path)) as file:
        data = file.pread(bytes_max + 1, 0)
    if len(data) > bytes_max:
        raise CorruptLog(f"{path}: longer than the limit of {bytes_max} bytes")
    return data
