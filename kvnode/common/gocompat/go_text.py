"""Parses and formats numbers, durations and quoted strings the way Go does.

Consul's clients rely on the behavior of Go's standard library, so its grammar and error messages are
reproduced here.
"""

import re

from kvnode.common.gocompat.go_json import UINT64_MAX

INT64_MAX = 2**63 - 1
_DIGITS = re.compile(r"[0-9]+").fullmatch
_UNITS_NS = {
    "ns": 1,
    "us": 10**3,
    "µs": 10**3,
    "μs": 10**3,  # Go accepts the Greek letter as well as the micro sign
    "ms": 10**6,
    "s": 10**9,
    "m": 60 * 10**9,
    "h": 3600 * 10**9,
}
_SMALL_UNITS = (("ms", 10**6), ("µs", 10**3), ("ns", 1))
_TERM = re.compile(r"([0-9]*)(?:\.([0-9]*))?([^0-9.]*)")

TRUE = frozenset({"1", "t", "T", "TRUE", "true", "True"})
FALSE = frozenset({"0", "f", "F", "FALSE", "false", "False"})
"""The strings that ``strconv.ParseBool`` accepts."""


def quote(value: str) -> str:
    """Quote a string like ``strconv.Quote``, closely enough for error messages."""
    shown = value.replace("\\", "\\\\").replace('"', '\\"')
    if not shown.isprintable():
        shown = "".join(c if c.isprintable() else ascii(c)[1:-1] for c in shown)
    return f'"{shown}"'


def parse_uint(value: str) -> int:
    """Parse an unsigned 64-bit decimal number.

    Raises:
        ValueError: With Go's message, such as ``strconv.ParseUint: parsing "abc": invalid syntax``.
    """
    if not _DIGITS(value):
        raise ValueError(f"strconv.ParseUint: parsing {quote(value)}: invalid syntax")
    # Check the length first, because Python cannot convert thousands of digits.
    digits = value.lstrip("0") or "0"
    if len(digits) > 20 or int(digits) > UINT64_MAX:
        raise ValueError(f"strconv.ParseUint: parsing {quote(value)}: value out of range")
    return int(digits)


def parse_duration_ns(value: str) -> int:
    """Parse a duration such as ``1h30m`` or ``9.97s`` to nanoseconds.

    Raises:
        ValueError: With Go's message, such as ``time: invalid duration "foo"``.
    """
    rest = value
    sign = 1
    if rest[:1] in {"-", "+"}:
        sign = -1 if rest[0] == "-" else 1
        rest = rest[1:]
    if rest == "0":
        return 0
    invalid = f"time: invalid duration {quote(value)}"
    if not rest or len(rest) > 64:
        raise ValueError(invalid)
    total = 0
    while rest:
        match = _TERM.match(rest)
        assert match is not None, "every part of the pattern may be empty"
        whole, fraction, unit = match.groups()
        if not whole and not fraction:
            raise ValueError(invalid)
        if not unit:
            raise ValueError(f"time: missing unit in duration {quote(value)}")
        scale = _UNITS_NS.get(unit)
        if scale is None:
            raise ValueError(f"time: unknown unit {quote(unit)} in duration {quote(value)}")
        total += int(whole or "0") * scale
        if fraction:
            total += int(fraction) * scale // 10 ** len(fraction)
        if total > INT64_MAX:
            raise ValueError(invalid)
        rest = rest[match.end() :]
    return sign * total


def format_duration(nanoseconds: int) -> str:
    """Format a duration like ``Duration.String``: ``10s``, ``1m0s``, ``24h0m0s``, ``1.5ms``."""
    sign, left = ("-", -nanoseconds) if nanoseconds < 0 else ("", nanoseconds)
    if left == 0:
        return "0s"
    if left < 10**9:
        unit, scale = next((u, n) for u, n in _SMALL_UNITS if left >= n)
        return f"{sign}{_decimal(left, scale)}{unit}"
    minutes, seconds = divmod(left, 60 * 10**9)
    shown = f"{_decimal(seconds, 10**9)}s"
    if minutes:
        hours, minutes = divmod(minutes, 60)
        shown = f"{hours}h{minutes}m{shown}" if hours else f"{minutes}m{shown}"
    return sign + shown


def _decimal(value: int, scale: int) -> str:
    whole, fraction = divmod(value, scale)
    digits = str(scale + fraction)[1:].rstrip("0")
    return f"{whole}.{digits}" if digits else str(whole)
