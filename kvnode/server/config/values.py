"""Converts raw values to a setting's type, and validates their unit and range."""

import os
import re
from contextlib import suppress
from math import inf
from typing import Any

from kvnode.common.text.decoding import parse_duration_s, trim
from kvnode.errors import SettingError
from kvnode.server.config.address_templates import expand_address_templates
from kvnode.server.config.declaration import Setting, Value
from kvnode.server.config.string_formats import is_unicode, validate_string

_SIZES = {
    "": 1, "b": 1,
    "k": 1024, "ki": 1024, "kib": 1024, "kb": 1000,
    "m": 1024**2, "mi": 1024**2, "mib": 1024**2, "mb": 1000**2,
    "g": 1024**3, "gi": 1024**3, "gib": 1024**3, "gb": 1000**3,
}  # fmt: skip
_SIZE = re.compile(r"(\d+(?:\.\d+)?)\s*([a-zA-Z]*)")
_NUMBER_CHARACTERS_MAX = 400
"""Parsing the units of a much longer string could take seconds."""
_TRUE = frozenset({"1", "t", "true", "yes", "on"})
_FALSE = frozenset({"0", "f", "false", "no", "off"})
_SYNONYMS = {
    "warning": "warn", "err": "error", "tlsv1_3": "tls13",
    **dict.fromkeys(("tls10", "tls11", "tlsv1_0", "tlsv1_1", "tlsv1_2", "tls_auto"), "tls12"),
}  # fmt: skip
"""Consul's names for log levels and TLS versions. kvnode never accepts a version before 1.2."""


def is_off(raw: Any) -> bool:
    """Whether a value from a file is empty or false."""
    return not raw or (isinstance(raw, str) and trim(raw).lower() in _FALSE)


def convert(setting: Setting, raw: Any, where: str) -> Value:
    """Convert a value to the setting's type and check its range.

    Args:
        setting: The declaration of the setting.
        raw: A string from a flag or a variable, or a parsed value from a file.
        where: The source of the value, for error messages: ``--http-port``, ``ports.http in x.json``.

    Raises:
        SettingError: The value is invalid. The message begins with ``where``.
    """
    match setting.kind:
        case "str":
            return _text(setting, raw, where)
        case "bool":
            return _boolean(raw, where)
        case "list":
            return _list(setting, raw, where)
        case "int":
            number = _bounded(setting, _number(setting, raw, where), where)
            if number != int(number):
                raise SettingError(f"{where}: {raw!r} is not a whole number")
            return int(number)
        case "float":
            return float(_bounded(setting, _number(setting, raw, where), where))


def _text(setting: Setting, raw: Any, where: str) -> str:
    if not isinstance(raw, str):
        shown = type(raw).__name__ if setting.secret else repr(raw)
        raise SettingError(f"{where}: expected a string, not {shown}")
    if setting.secret:  # validated where it is used
        if not is_unicode(raw):
            raise SettingError(f"{where}: not valid UTF-8")
        return raw
    if not setting.choices:
        return validate_string(setting, raw, where)
    word = trim(raw).lower()
    word = _SYNONYMS.get(word, word)
    if word not in setting.choices:
        raise SettingError(f"{where}: {raw!r} is not one of {', '.join(setting.choices)}")
    return word


def _boolean(raw: Any, where: str) -> bool:
    word = trim(str(raw)).lower()
    if word not in _TRUE | _FALSE:
        raise SettingError(f"{where}: {raw!r} is neither true nor false")
    return word in _TRUE


def _list(setting: Setting, raw: Any, where: str) -> tuple[str, ...]:
    if setting.form in ("pair", "ttl", "header") and isinstance(raw, dict):
        raw = [f"{key}:{value}" if isinstance(value, str) else value for key, value in raw.items()]
    if isinstance(raw, str):
        parts = _split(setting, raw, where)
    elif isinstance(raw, list | tuple) and all(isinstance(part, str) for part in raw):
        # A template may have joined several addresses into one item. Other lists are already split.
        parts = list(raw)
        if setting.form == "address":
            parts = [part for text in raw for part in _split(setting, text, where)]
    else:
        shown = type(raw).__name__ if setting.secret else repr(raw)
        raise SettingError(f"{where}: expected a list of strings, not {shown}")
    return tuple(
        [part if _is_cloud_join(part) else validate_string(setting, part, where) for part in parts]
    )


def _split(setting: Setting, raw: str, where: str) -> list[str]:
    """Split a string into list items. Addresses are separated by commas or whitespace."""
    match setting.form:
        case "whole" | "header":
            return [raw]
        case "path":
            parts = [raw] if os.path.lexists(raw) else trim(raw).split(",")
        case "pair":  # a:b,c:d is two pairs, but a:b,c is one
            parts = trim(raw).split(",")
            parts = parts if all(":" in part for part in parts) else [raw]
        case _:
            raw = expand_address_templates(raw, where) if setting.form == "address" else raw
            parts = [raw] if _is_cloud_join(raw) else re.split(r"[,\s]", trim(raw))
    return [part for part in parts if part.strip()]


def _is_cloud_join(text: str) -> bool:
    """Whether this is Consul's ``provider=k8s label_selector="a=b,c=d"``, which is one item."""
    return "provider=" in text


def _number(setting: Setting, raw: Any, where: str) -> float:
    if isinstance(raw, bool):
        raise SettingError(f"{where}: expected a number, not {raw!r}")
    if isinstance(raw, int | float):
        return _finite(raw)
    text = trim(str(raw))
    try:
        return float(text) if "." in text or "e" in text.lower() else _finite(int(text))
    except ValueError:
        pass
    if len(text) > _NUMBER_CHARACTERS_MAX:
        raise SettingError(f"{where}: {text[:40]!r}… is too long for a number")
    if setting.unit == "bytes" and (size := _SIZE.fullmatch(text)):
        factor = _SIZES.get(size[2].lower())
        if factor is not None:
            return float(size[1]) * factor
    if setting.unit in ("s", "ms"):
        with suppress(ValueError):
            seconds = parse_duration_s(text)
            return round(seconds * 1000, 6) if setting.unit == "ms" else round(seconds, 9)
    expected = {"bytes": "a size such as 64MiB", "": "a number"}.get(
        setting.unit, "a duration such as 1.5s"
    )
    raise SettingError(f"{where}: {raw!r} is not {expected}")


def _finite(number: float) -> float:
    """Map an integer that overflows a float to infinity, so that it can be compared and printed."""
    try:
        float(number)
    except OverflowError:
        return inf if number > 0 else -inf
    return number


def _bounded(setting: Setting, number: float, where: str) -> float:
    assert setting.bounds, "every number has bounds"
    minimum, maximum = setting.bounds
    unit = f" {setting.unit}" if setting.unit else ""
    # The negated comparisons also reject NaN.
    if not number >= minimum:
        raise SettingError(f"{where}: {number:g}{unit} is below the minimum, {minimum:g}{unit}")
    if not number <= maximum:
        raise SettingError(f"{where}: {number:g}{unit} is above the maximum, {maximum:g}{unit}")
    return number
