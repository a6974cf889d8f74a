"""Parses durations on the command line: ``30``, ``30s``, ``1m30s``, ``1 h``, ``500ms``."""

import math
from collections.abc import Callable
from typing import Any, Final

import typer

from kvnode.client.durations import parse_seconds

LONGEST_S: Final = 10 * 365 * 86_400.0
"""Ten years: the maximum TTL of a key, and more than any timeout needs."""


def seconds(text: str) -> float:
    """Parse a duration into seconds. A bare number is in seconds.

    Raises:
        ValueError: The string is not a duration.
    """
    if math.isnan(number := parse_seconds(text)):
        raise ValueError("invalid duration: write 30s, 1m30s, 500ms, or a number of seconds")
    return number


def go_duration(duration_s: float | None) -> str | None:
    """Return a duration as the API accepts it, or None if it was not given."""
    return None if duration_s is None else f"{round(duration_s * 1000)}ms"


def duration_option(
    *names: str,
    help: str,  # noqa: A002  # typer's name
    least: float = 0,
    most: float = LONGEST_S,
) -> Any:
    """Declare an option that takes a duration between ``least`` and ``most`` seconds."""
    return typer.Option(*names, parser=duration(least, most), metavar="DURATION", help=help)


def duration(least: float = 0, most: float = LONGEST_S) -> Callable[[Any], float]:
    """Return a parser for a duration between ``least`` and ``most`` seconds."""

    def parse(given: Any) -> float:
        try:
            found = seconds(given) if isinstance(given, str) else float(given)
        except ValueError as error:
            raise typer.BadParameter(str(error)) from error
        if not least <= found <= most:
            raise typer.BadParameter(f"{found:g} s is not between {least:g} s and {most:.10g} s")
        return found

    return parse
