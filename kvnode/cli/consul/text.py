"""Writes output in Consul's layouts."""

import json
from collections.abc import Iterable, Sequence
from typing import Any

from kvnode.cli.formatting import table
from kvnode.cli.streams import write
from kvnode.common.gocompat.go_escapes import html_safe


def print_lines(lines: Iterable[str]) -> int:
    """Write each string and a newline, and return the exit code."""
    data = "".join(f"{line}\n" for line in lines).encode(errors="surrogateescape")
    return (write(data) or 0) if data else 0


def print_table(headers: Sequence[str], rows: Iterable[Iterable[object]]) -> int:
    """Write aligned columns, and return the exit code."""
    return write(table(headers, rows)) or 0


def go_json(document: Any, indent: str | None = None) -> str:
    """Return JSON as Go writes it."""
    separators = (",", ":" if indent is None else ": ")
    text = json.dumps(document, indent=indent, separators=separators, ensure_ascii=False)
    return html_safe(text)
