"""Parses and formats points in the past: ``4711``, ``1h``, ``14:30``, ``2026-03-09 14:30``."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from typing import TYPE_CHECKING, Any, Final, TypeVar

import typer

from kvnode.cli.connection import Cluster
from kvnode.cli.streams import print_message
from kvnode.client import KvnodeClient
from kvnode.errors import Compacted, KvnodeError
from kvnode.text.decoding import parse_duration_s

if TYPE_CHECKING:
    from kvnode.client import WriteLog

T = TypeVar("T")

FORMS: Final = "an index, a duration before now such as 1h, or a local time such as 14:30"
_UNITS: Final = (("d", 86_400), ("h", 3600), ("min", 60))


def parse_moment(text: str, now: datetime | None = None) -> int | datetime:
    """Return an index, or a time with its zone. A time of day means its latest occurrence.

    Raises:
        ValueError: The string is none of these.
    """
    now, text = now or datetime.now(UTC), text.strip()
    with suppress(ValueError):
        if (index := int(text)) >= 0:
            return index
    with suppress(ValueError, OverflowError):
        if (ago_s := parse_duration_s(text.removesuffix("ago"))) >= 0:
            return now - timedelta(seconds=ago_s)
    with suppress(ValueError, OverflowError, OSError):
        if "-" in text[4:5]:
            return datetime.fromisoformat(text.upper()).astimezone(UTC)
        if ":" in text[1:3]:
            clock = time.fromisoformat(text.upper() if text[2] == ":" else "0" + text.upper())
            today = now.astimezone(clock.tzinfo).date()
            days = (datetime.combine(today - timedelta(days=back), clock) for back in (0, 1))
            return next(found for day in days if (found := day.astimezone(UTC)) <= now)
    raise ValueError(f"{text!r} is not {FORMS} or '2026-03-09 14:30'")


def moment(given: Any) -> Any:
    """Parse an option or an argument with ``parse_moment``."""
    try:
        return parse_moment(given) if isinstance(given, str) else given
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error


def moment_option(name: str, purpose: str) -> Any:
    """Declare an option that takes an index or a time. Its help begins with ``purpose``."""
    return typer.Option(name, parser=moment, metavar="WHEN", help=f"{purpose}: {FORMS}.")


def local_time(when: datetime | None) -> str:
    """Format a time in the local zone, in a form that ``parse_moment`` accepts."""
    return "-" if when is None else when.astimezone().isoformat(timespec="seconds")


def describe(when: int | datetime) -> str:
    """Name an index or a time in a message."""
    return f"index {when}" if isinstance(when, int) else local_time(when)


def describe_reach(log: WriteLog) -> str:
    """State how far back the history reaches."""
    if log.oldest is None:
        return "the history has no change with a known time"
    reach = f"the history reaches back to {_with_age(log.oldest)}"
    if log.all_since is None or log.all_since == log.oldest:
        return reach
    return f"{reach} for quiet keys, and to {_with_age(log.all_since)} for all keys"


def _with_age(when: datetime) -> str:
    age_s = max(0, int((datetime.now(UTC) - when).total_seconds()))
    ages = (f"{age_s // size} {unit}" for unit, size in _UNITS if age_s >= 2 * size)
    return f"{local_time(when)} ({next(ages, f'{age_s} s')} ago)"


def call_on_history(cluster: Cluster, call: Callable[[KvnodeClient], Coroutine[Any, Any, T]]) -> T:
    """Run a call that reads the past. If the history lacks it, report how far back it reaches."""
    try:
        return cluster.call(call)
    except Compacted as error:
        if error.index <= error.newest:
            with suppress(KvnodeError):
                print_message(describe_reach(cluster.call(lambda kv: kv.log(limit=0))))
        raise
