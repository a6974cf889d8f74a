"""Collects the warnings and errors of a configuration, so that all of them are reported together."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from kvnode.errors import SettingError


class Notice(NamedTuple):
    """A log line that is buffered until logging is configured."""

    event: str
    """The name of the log event."""
    detail: str


class FileValue(NamedTuple):
    """The value of one key in a configuration file."""

    value: Any
    place: str
    """The key and its file, for error messages."""


class UnknownName(NamedTuple):
    """A key or variable that is not a setting."""

    name: str
    """The dotted key, or the variable without ``KVNODE_``."""
    value: Any
    place: str
    notice: Notice
    """The warning, if it is safe to ignore the name."""


class ConfigNotices:
    """The warnings, errors and file keys that were found so far."""

    def __init__(self) -> None:
        self.notices: list[Notice] = []
        self.errors: list[str] = []
        """Each one prevents the node from starting."""
        self.unknown: list[UnknownName] = []
        """Each one becomes a notice or an error, depending on the final settings."""
        self.has_only_https_port = False
        """Whether ``http_port`` stands for Consul's HTTPS port, because there is no other."""
        self.keys: dict[str, FileValue] = {}
        """The last value of each key of the configuration files, by its dotted path."""

    @contextmanager
    def collecting(self) -> Iterator[None]:
        """Record a ``SettingError``, and continue after the block."""
        try:
            yield
        except SettingError as error:
            self.errors.append(str(error))
