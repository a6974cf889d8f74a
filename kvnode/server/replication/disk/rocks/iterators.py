"""Reads a range of rows with a raw RocksDB iterator."""

from collections.abc import Callable
from typing import Any

from kvnode.server.core.store.engine import Rows
from kvnode.server.replication.disk.rocks.errors import Failed


def read_rows(iterator: Any, start: bytes, stop: bytes, failed: Failed, *, reverse: bool) -> Rows:
    """Yield rows from a positioned iterator up to the end of the range."""
    try:
        key: Callable[[], bytes | None] = iterator.key
        value = iterator.value
        step = iterator.prev if reverse else iterator.next
        while (raw := key()) is not None:
            if (raw < start) if reverse else (raw >= stop):
                return
            yield raw, value()
            step()
        # An unreadable block just ends the iteration, and without this check it would look like the end
        # of the data (RC-71). ``Rdict.items`` omits the check, so it is not used.
        iterator.status()
    except Exception as error:
        raise failed(error, "the state engine could not be scanned") from error


def seek(iterator: Any, start: bytes, stop: bytes, *, reverse: bool) -> None:
    """Position an iterator at the first row of ``[start, stop)``, or at the last one."""
    if reverse:
        iterator.seek_for_prev(stop)
        if iterator.valid() and iterator.key() == stop:
            iterator.prev()
    elif start:
        iterator.seek(start)
    else:
        iterator.seek_to_first()
