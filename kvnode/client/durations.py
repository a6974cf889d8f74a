"""Converts the durations and times that the client's methods accept."""

import math
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from kvnode.common.text.decoding import parse_duration_s
from kvnode.errors import BadRequest

type Duration = float | timedelta | str
"""A number of seconds, a ``timedelta``, or a string such as ``10s`` or ``1m30s``."""
type Moment = int | datetime | timedelta
"""An index, a time, or the time that has passed since. A time without a zone is local."""


def moment_parameter(moment: Moment) -> str:
    """Format a point in the past for a query parameter."""
    if isinstance(moment, timedelta):
        moment = datetime.now(UTC) - moment
    if isinstance(moment, datetime):
        return moment.astimezone(UTC).isoformat().replace("+00:00", "Z")
    return str(moment)


def seconds(name: str, duration: Duration) -> float:
    """Return a duration in seconds.

    Raises:
        BadRequest: The argument ``name`` is not a duration.
    """
    if math.isnan(result := parse_seconds(duration)):
        raise BadRequest(
            f"{name}: {duration!r} is not a duration; pass seconds, a timedelta or a string such as '10s'"
        )
    return result


def positive_seconds(name: str, duration: Duration) -> float:
    """Return a finite duration of at least a millisecond in seconds, or raise ``BadRequest``."""
    if not 0.001 <= (result := parse_seconds(duration)) < math.inf:
        raise BadRequest(f"{name}: {duration!r} is not a positive duration, such as 10s")
    return result


def limit_seconds(name: str, duration: Duration | None) -> float:
    """Return a time limit in seconds. None is infinite."""
    return math.inf if duration is None else seconds(name, duration)


def parse_seconds(duration: Duration) -> float:
    """Return a duration in seconds, or NaN if it is not one."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    with suppress(ValueError, TypeError):
        return float(duration)
    with suppress(ValueError):
        return parse_duration_s(str(duration))
    return math.nan
