"""Warnings about the configuration that do not prevent the node from starting."""

from __future__ import annotations

from typing import NamedTuple


class Notice(NamedTuple):
    """A log line that is buffered until logging is configured."""

    event: str
    """The name of the log event."""
    detail: str
