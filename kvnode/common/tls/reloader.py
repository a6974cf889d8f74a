"""A value that is loaded from files and reloaded when they change.

The files are polled, because change notifications miss some updates: the kubelet swaps a symbolic link,
tools rename a new file over the old one, editors write in place, and NFS sends no notifications. A poll
costs one ``stat`` per file. It follows links, so a swapped link counts as a change.
"""

import os
from collections.abc import Callable
from operator import attrgetter

import structlog

from kvnode.errors import SettingError

_LOG = structlog.get_logger("kvnode.tls")

Signature = tuple[tuple[int, ...], ...]
_identity = attrgetter("st_dev", "st_ino", "st_size", "st_mtime_ns", "st_ctime_ns")


class Reloader[T]:
    """A value and the files that it is loaded from.

    Attributes:
        value: The value loaded from the newest valid files.
        reloads: Number of successful reloads.
        failures: Number of failed reloads.
        problem: Why the latest reload failed, or empty if it did not.
        lasting_problem: ``problem``, once two consecutive polls have failed. The first may have seen only
            half of a rotation.
    """

    def __init__(self, what: str, paths: tuple[str, ...], make: Callable[[], T]) -> None:
        """Load the initial value.

        Args:
            what: The value's name in log messages, such as ``certificate``.
            paths: The files to watch. If there are none, the value never changes.
            make: Loads the value. It may block, and raises ``SettingError`` if the files are unusable.

        Raises:
            SettingError: ``make`` failed.
        """
        self._what = what
        self._paths = paths
        self._make = make
        self._seen = self._stat_files()
        self.value = make()
        self.reloads = 0
        self.failures = 0
        self.problem = self.lasting_problem = ""

    def refresh(self, *, again: bool = False) -> bool:
        """Poll the files and reload the value if they changed. Blocks, and must not run concurrently.

        Args:
            again: Reload even if the files are unchanged.

        Returns:
            Whether ``value`` was replaced. A failed reload is logged and counted once per change. Each poll
            retries it, because the cause may lie outside the files, such as an I/O error.
        """
        before = self._stat_files()
        is_new = again or before != self._seen
        if not is_new and not self.problem:
            return False
        try:
            value = self._make()
        except (SettingError, OSError) as error:
            self._seen = before
            problem = f"the {self._what} was not reloaded: {error}"
            self.lasting_problem = problem if self.problem else ""
            self.problem = problem
            if is_new:
                self.failures += 1
                _LOG.error(
                    "reload_refused", what=self._what, error=str(error), kept="the one in use"
                )
            return False
        self.problem = self.lasting_problem = ""
        if self._stat_files() != before:
            return False  # the files changed during the load; the next poll retries
        self._seen = before
        self.value = value
        self.reloads += 1
        return True

    def _stat_files(self) -> Signature:
        found: list[tuple[int, ...]] = []
        for path in self._paths:
            try:
                found.append(_identity(os.stat(path)))
            except OSError as error:
                found.append((error.errno or 0,))
        return tuple(found)
