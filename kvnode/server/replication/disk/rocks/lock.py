"""Opens RocksDB even on a file system without locks.

RocksDB always takes its own file lock. ``disk.lock`` already protects the data directory, so on
such a file system RocksDB gets a lock file in memory.
"""

import os
import tempfile
from collections.abc import Callable
from pathlib import Path

from rocksdict import Options, Rdict

from kvnode.server.replication.disk.lock import UNSUPPORTED


def open_anywhere(path: Path, options: Callable[[], Options]) -> Rdict:
    """Open a database. Raises the errors of ``Rdict``, or ``OSError`` if symbolic links are unsupported
    too.
    """
    try:
        return _open(path, options())
    except Exception as error:
        text = str(error)
        if "While lock file" not in text or not any(map(text.__contains__, _NO_LOCKS)):
            raise
    lock, memory = path / "LOCK", _memory_file()
    try:
        lock.unlink(missing_ok=True)
        lock.symlink_to(f"/proc/self/fd/{memory}")
        return _open(path, options())
    finally:
        # RocksDB has it open, and the link is invalid in other processes
        lock.unlink(missing_ok=True)
        os.close(memory)


def _memory_file() -> int:
    """Return the descriptor of a new file in memory, which has no name."""
    # Python lacks it if built for an old C library, as by conda-forge.
    if hasattr(os, "memfd_create"):
        return os.memfd_create("rocksdb-lock")
    with tempfile.TemporaryFile(dir="/dev/shm") as file:
        return os.dup(file.fileno())


def _open(path: Path, options: Options) -> Rdict:
    """Open a database with exactly these options.

    They must also be given for the default column family. Otherwise ``rocksdict`` loads the previous
    options for it, with an 8 MiB cache and no bloom filters.
    """
    return Rdict(str(path), options, {"default": options})


_NO_LOCKS = [os.strerror(number) for number in UNSUPPORTED]
