"""Finds the errors of ``rocksdict``, and translates them to those of ``kvnode.errors``."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from rocksdict import DbClosedError, WriteBatch

from kvnode.errors import (
    CorruptLog,
    DirectoryInUse,
    DiskFailed,
    DiskFull,
    InvariantBroken,
    MustStop,
)
from kvnode.server.replication.disk.rocks.batches import without_log

FILE_IS_MISSING = "No such file or directory"

Failed = Callable[[Exception, str], MustStop]
"""Like ``translate``, but for one engine."""
OnCorrupt = Callable[[CorruptLog], None]


def ignore_corruption(_error: CorruptLog) -> None:
    """Do nothing. This is the default ``on_corrupt`` callback."""


def translate(error: Exception, what: str) -> MustStop:
    """Translate a RocksDB error. Its kind can only be recognized from its message."""
    text = str(error)
    if isinstance(error, CorruptLog):
        return CorruptLog(f"{what}: {text}")
    if "lock hold by" in text or "While lock file" in text:
        return DirectoryInUse(f"{what}: {text}")
    if "No space left on device" in text or "quota exceeded" in text or "disk is full" in text:
        return DiskFull(f"{what}: {text}")
    if text.startswith(("Corruption", "Invalid argument", "NotFound", "Not implemented")):
        return CorruptLog(f"{what}: {text}")
    if FILE_IS_MISSING in text:  # one of the engine's files has been lost (RC-73)
        return CorruptLog(f"{what}: {text}")
    if isinstance(error, (DbClosedError, RuntimeError, TypeError, KeyError)):
        return InvariantBroken(f"{what}: {text}")
    return DiskFailed(f"{what}: {text}")


@contextmanager
def translating(failed: Failed, participle: str) -> Iterator[None]:
    """Raise the block's error as "the state engine could not be <participle>". Too slow for single keys."""
    try:
        yield
    except MustStop:
        raise
    except Exception as error:
        raise failed(error, f"the state engine could not be {participle}") from error


def check_background(database: Any) -> None:
    """Raise RocksDB's error if a failed flush or compaction has stopped it, which only a write reveals.

    A compaction that runs out of space does not stop it. RocksDB deletes the output, keeps the input, and
    tries again once there is enough space.
    """
    if background_failures(database):
        database.write(WriteBatch(raw_mode=True), without_log())


def background_failures(database: Any) -> int:
    """Return the number of flushes and compactions that have failed since the engine was opened."""
    return int(database.property_int_value("rocksdb.background-errors") or 0)
