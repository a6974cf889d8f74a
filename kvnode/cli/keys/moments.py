"""Parses and formats points in the past: ``4711``, ``1h``, ``14:30``, ``2026-03-09 14:30``."""

import re
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from typing import TYPE_CHECKING, Any, Final

import typer

from kvnode.cli.connection import ClusterAccess
from kvnode.cli.hints import hint
from kvnode.cli.streams import print_message
from kvnode.client import KvnodeClient
from kvnode.client.results import parse_time
from kvnode.common.text.decoding import parse_duration_s
from kvnode.errors import Compacted, KvnodeError

if TYPE_CHECKING:
    from kvnode.client import WriteLog


FORMS: Final = (
    "an index, a duration before now such as 1h, or a time such as 14:30, 9am or yesterday"
)
_UNITS: Final = (("d", 86_400), ("h", 3600), ("min", 60))
_DAYS_AGO: Final = {"today": 0, "yesterday": 1}
_ZONE_HOURS: Final = {
    "Z": 0, "UTC": 0, "GMT": 0, "CET": 1, "CEST": 2, "EET": 2, "EEST": 3, "JST": 9,
    "EST": -5, "EDT": -4, "MST": -7, "MDT": -6, "PST": -8, "PDT": -7,
}  # fmt: skip
"""Common abbreviations. CST, IST and BST are missing, because each names several large zones."""
_TIME: Final = (
    r"(?i)(?P<day>today|yesterday|\d{4}-\d\d-\d\d)?(?:T(?=\d)| at | )?"
    r"(?P<clock>\d\d?(?::\d\d){0,2} ?[ap]m\b|\d\d?:[\d:.,]+)? ?(?P<zone>[a-z+-]\S*)?"
)


def parse_moment(text: str, now: datetime | None = None) -> int | datetime:
    """Return an index, or a time with its zone. A time of day means its latest occurrence.

    A day without a time means its start. Times are local unless they end in a zone.

    Raises:
        ValueError: The string is none of these.
    """
    now, text = now or datetime.now(UTC), text.strip()
    with suppress(ValueError):
        if (index := int(text)) >= 0:
            return index
    with suppress(ValueError, OverflowError):
        if (ago_s := _seconds_ago(text)) >= 0:
            return now - timedelta(seconds=ago_s)
    with suppress(ValueError, OverflowError, OSError):
        if "-" in text[4:5]:
            return datetime.fromisoformat(text.upper()).astimezone(UTC)
    with suppress(ValueError, OverflowError, OSError, LookupError):
        return _parse_day_and_clock(" ".join(text.split()), now)
    raise ValueError(f"{text!r} is not {FORMS}; a full time is '2026-03-09 14:30 Europe/Berlin'")


def _seconds_ago(text: str) -> float:
    duration = "".join(text.lower().removesuffix("ago").split())
    if weeks := re.fullmatch(r"([\d.]+)w(?:eeks?)?(\d.*)?", duration):
        return float(weeks[1]) * 7 * 86_400 + parse_duration_s(weeks[2] or "0s")
    return 0 if duration == "now" else parse_duration_s(duration)


def _parse_day_and_clock(text: str, now: datetime) -> datetime:
    parts = re.fullmatch(_TIME, text)
    if parts is None or not (parts["day"] or parts["clock"]):
        raise ValueError(text)
    zone = _parse_zone(parts["zone"]) if parts["zone"] else None
    clock = _parse_clock(parts["clock"]) if parts["clock"] else time()
    today = now.astimezone(zone).date()
    name = (parts["day"] or "today").lower()
    day = today - timedelta(days=_DAYS_AGO[name]) if name in _DAYS_AGO else date.fromisoformat(name)
    if not parts["day"] and datetime.combine(day, clock, zone).astimezone(UTC) > now:
        day -= timedelta(days=1)
    return datetime.combine(day, clock, zone).astimezone(UTC)


def _parse_clock(text: str) -> time:
    digits = text.lower().rstrip(" apm")
    hour, colon, rest = digits.partition(":")
    clock = time.fromisoformat(hour.zfill(2) + colon + rest)
    if digits == text:
        return clock
    if not 1 <= clock.hour <= 12:
        raise ValueError(text)
    return clock.replace(hour=clock.hour % 12 + (12 if text.lower().endswith("pm") else 0))


def _parse_zone(name: str) -> tzinfo | None:
    if name.upper() in _ZONE_HOURS:
        return timezone(timedelta(hours=_ZONE_HOURS[name.upper()]))
    if offset := re.fullmatch(r"(?:UTC|GMT)?([+-])(\d+)(:.*)?", name.upper()):
        return time.fromisoformat(f"00:00{offset[1]}{offset[2].zfill(2)}{offset[3] or ''}").tzinfo
    from zoneinfo import ZoneInfo

    return ZoneInfo(name)


def read_moment(text: str) -> int | datetime:
    """Call ``parse_moment``, and give a hint on how a time was understood."""
    when = parse_moment(text)
    if isinstance(when, datetime) and local_time(when) != text:
        hint(f"{text!r} is {_with_age(when)}")
    return when


def moment(given: Any) -> Any:
    """Parse an option or an argument with ``read_moment``."""
    try:
        return read_moment(given) if isinstance(given, str) else given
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


async def describe_index(kv: KvnodeClient, index: int, prefix: str) -> str:
    """State when an index was written, so that a number that was meant as a time stands out."""
    from kvnode.client.planning.sources import read_log_page

    for scope in ("", prefix):  # the token may not be allowed to list the root
        page = await read_log_page(kv.requester, scope, after=index + 1, limit=1)
        for write in page.get("Writes", ()):
            if when := parse_time(write):
                relation = "is from" if write["Index"] == index else "follows a write of"
                return f"index {index} {relation} {_with_age(when)}"
        if page:
            return f"index {index} is older than every write whose time this token can see"
    return f"the time of index {index} is unknown"


def describe_reach(log: WriteLog, prefix: str) -> str:
    """State how far back the history of a prefix reaches."""
    if log.oldest is None:
        return "the history has no change with a known time"
    reach = f"the history reaches back to {_with_age(log.oldest)}"
    if log.all_since == log.oldest:
        return reach
    scope = f" under {prefix}" if prefix else ""
    if log.all_since is None:
        return f"{reach}, but may lack writes{scope}"
    return f"{reach}, and has every write{scope} since {_with_age(log.all_since)}"


def _with_age(when: datetime) -> str:
    age_s = int((datetime.now(UTC) - when).total_seconds())
    if age_s < 0:
        return f"{local_time(when)} (in the future)"
    ages = (f"{age_s // size} {unit}" for unit, size in _UNITS if age_s >= 2 * size)
    return f"{local_time(when)} ({next(ages, f'{age_s} s')} ago)"


def call_on_history[T](
    cluster: ClusterAccess, prefix: str, call: Callable[[KvnodeClient], Coroutine[Any, Any, T]]
) -> T:
    """Run a call that reads the past of a prefix. If the history lacks it, report its reach."""
    try:
        return cluster.call(call)
    except Compacted as error:
        if error.index <= error.newest:
            with suppress(KvnodeError):
                print_message(
                    describe_reach(cluster.call(lambda kv: kv.log(prefix, limit=0)), prefix)
                )
        raise
