"""A value that is made from files, and made again when they change.

The files are polled, since notifications do not cover every way of changing them: kubelet replaces a symbolic
link, tools rename a new file over the old one, editors write in place, and NFS announces nothing. A poll is
one ``stat`` per file; links are followed, so a replaced link counts as a change.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Generic, TypeVar

import structlog

from kvnode.errors import SettingError

T = TypeVar("T")

_LOG = structlog.get_logger("kvnode.tls")

Signature = tuple[tuple[int, ...], ...]


class Watched(Generic[T]):
    """A value and the files that it is made from.

    Attributes:
        value: Made from the newest files that could be used.
        reloads: How many changes were accepted.
        failures: How many changes were refused.
    """

    def __init__(self, what: str, paths: tuple[str, ...], make: Callable[[], T]) -> None:
        """Make the value for the first time.

        Args:
            what: Its name in the log, such as ``certificate``.
            paths: The files; with none the value never changes.
            make: Makes the value; blocks; raises ``SettingError`` when the files cannot be used.

        Raises:
            SettingError: From ``make``.
        """
        self._what = what
        self._paths = paths
        self._make = make
        self._seen = self._look()
        self.value = make()
        self.reloads = 0
        self.failures = 0

    def refresh(self, *, again: bool = False) -> bool:
        """Poll the files, and make the value again if they changed. Blocks; must not run concurrently.

        Args:
            again: Make it again even if they did not change.

        Returns:
            Whether ``value`` was replaced. Files that cannot be used are logged, once for each change.
        """
        before = self._look()
        if before == self._seen and not again:
            return False
        try:
            value = self._make()
        except SettingError as error:
            # Perhaps the new key is still missing: when it comes, that is another change.
            self._seen = before
            self.failures += 1
            _LOG.error("reload_refused", what=self._what, error=str(error), kept="the one in use")
            return False
        if self._look() != before:
            return False  # they are being changed right now: the next poll finds them complete
        self._seen = before
        self.value = value
        self.reloads += 1
        return True

    def _look(self) -> Signature:
        found: list[tuple[int, ...]] = []
        for path in self._paths:
            try:
                status = os.stat(path)
            except OSError as error:
                found.append((error.errno or 0,))
            else:
                found.append(
                    (
                        status.st_dev,
                        status.st_ino,
                        status.st_size,
                        status.st_mtime_ns,
                        status.st_ctime_ns,
                    )
                )
        return tuple(found)
