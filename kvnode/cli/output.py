"""Prints results and messages, and sets the exit code."""

import base64
import json
import sys
from collections.abc import Iterable, Sequence
from contextvars import ContextVar
from enum import StrEnum
from typing import Annotated, Any, NoReturn

import typer

from kvnode.cli.formatting import as_json, as_lines, report_effect, report_outcome, table
from kvnode.cli.streams import print_message as print_message
from kvnode.cli.streams import write

IMITATES_CONSUL = ContextVar("imitates_consul", default=False)
"""Whether the command runs under the name ``consul``, and must print no more than Consul does."""
_PREVIEW_CHARACTERS = 60


class Output(StrEnum):
    """The values of ``--output``."""

    text = "text"
    json = "json"


OutputOption = Annotated[
    Output,
    typer.Option("--output", "-o", case_sensitive=False, help="Output format."),
]


def fail(message: str, *, code: int = 1) -> NoReturn:
    """Print the reason on stderr and exit with ``code``."""
    print_message(f"kvnode: {message}")
    raise typer.Exit(code)


def emit(data: bytes, *, raw: bool = False) -> None:
    """Write bytes to stdout. On a terminal, control characters are escaped unless ``raw`` is set.

    Raises:
        typer.Exit: The reader closed the pipe (code 0), or writing failed (code 1).
    """
    code = write(data, raw=raw)
    if code is not None:
        raise typer.Exit(code)


def emit_text(text: str) -> None:
    """Write text to stdout."""
    emit(text.encode(errors="backslashreplace"))


def emit_lines(lines: Iterable[str]) -> None:
    """Write exactly one line for each string."""
    emit(as_lines(lines))


def emit_json(document: Any) -> None:
    """Write one JSON document to stdout."""
    emit(as_json(document))


def emit_line(document: Any) -> None:
    """Write one JSON document to stdout on a single line (JSON Lines)."""
    emit(json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode() + b"\n")


def emit_table(headers: Sequence[str], rows: Iterable[Iterable[object]]) -> None:
    """Write aligned columns."""
    emit_text(table(headers, rows).decode())


def preview_value(value: bytes) -> str:
    """Return a one-line preview of a value."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        text = "base64:" + base64.b64encode(value).decode()
    if not text.isprintable():
        text = repr(text)[1:-1]
    if len(text) > _PREVIEW_CHARACTERS:
        text = f"{text[:_PREVIEW_CHARACTERS]}… ({len(value)} bytes)"
    return text


def finish(output: Output, done: str, refused: str = "", **facts: object) -> None:
    """Report the outcome of a write with ``report_outcome``, and exit unless it is a success."""
    exit_unless_zero(report_outcome(output is Output.json, done, refused, **facts))


def finish_effect(
    output: Output, has_changed: bool, done: str, reason: str, **facts: object
) -> None:
    """Report a write that may have changed nothing with ``report_effect``."""
    if output is Output.json or not IMITATES_CONSUL.get():
        exit_unless_zero(report_effect(output is Output.json, has_changed, done, reason, **facts))


def ask(question: str) -> bool:
    """Print a question on stderr, and return whether the user answers yes. The end of input means no."""
    print_message(f"{question} [y/N]")
    return sys.stdin is not None and sys.stdin.readline().strip().lower() in ("y", "yes")


def exit_unless_zero(code: int) -> None:
    """Exit with the code of a report, unless that is 0."""
    if code:
        raise typer.Exit(code)


def confirm(output: Output, done: str, **facts: object) -> None:
    """Report a success like ``finish``, but on stdout, where scripts for Consul expect the message."""
    if output is Output.json:
        emit_json({"success": True, **facts})
    else:
        emit_text(done + "\n")
