"""Decodes text files, trims values and parses durations as users write them.

Windows editors add a byte-order mark or write UTF-16. Environment files and manifests leave quotes and
line endings around a value. None of these are part of the value.
"""

import json
import re
from typing import Final

BYTE_ORDER_MARK: Final = "\ufeff"
_QUOTES: Final = ("'", '"')
_UNITS: Final = ((r"sec(ond)?s?", "s"), (r"min(ute)?s?", "m"), (r"h(ou)?rs?", "h"))
"""Common spellings of time units, and the Go unit for each."""
_DURATION_CHARACTERS_MAX: Final = 64


def decode_text(content: bytes) -> str:
    """Decode a UTF-8, UTF-16 or UTF-32 file, and remove any byte-order mark.

    Raises:
        ValueError: The encoding is invalid. The message names the line but does not quote the content.
    """
    try:
        return content.decode(json.detect_encoding(content))
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding).count("\n") + 1
    # Not chained, because the decoder's exception holds the content, which may be a secret.
    raise ValueError(f"line {line} is neither UTF-8 nor UTF-16; save the file as UTF-8")


def trim(value: str) -> str:
    """Strip whitespace, a byte-order mark and one pair of quotes from around a value."""
    value = _trimmed(value)
    if len(value) > 1 and value[0] in _QUOTES and value[-1] == value[0]:
        inner = value[1:-1]
        if value[0] not in inner:  # otherwise it is a list of quoted values
            return _trimmed(inner)
    return value


def _trimmed(value: str) -> str:
    return value.strip().strip(BYTE_ORDER_MARK).strip()


def parse_duration_s(text: str) -> float:
    """Parse a duration such as ``1m30s``, ``1 h``, ``500ms``, ``5 min`` or ``7d`` to seconds.

    Raises:
        ValueError: The text is not a duration with a unit.
    """
    # Imported here, because every command loads this module and few need a duration.
    from kvnode.common.gocompat.go_text import parse_duration_ns

    plain = "".join(text.lower().split())
    if len(plain) > _DURATION_CHARACTERS_MAX:
        raise ValueError("too long for a duration")
    for word, unit in _UNITS:
        plain = re.sub(rf"(?<=\d){word}(?=\d|$)", unit, plain)
    plain = re.sub(r"([\d.]+)d(ays?)?(?=\d|$)", lambda days: f"{float(days[1]) * 24}h", plain)
    return parse_duration_ns(plain) / 1e9
