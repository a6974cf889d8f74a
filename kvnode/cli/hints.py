"""Prints advice on stderr, or with ``--output json`` adds it to the result, so that ``2>&1 | jq`` works."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from kvnode.cli.streams import one_line, print_message

_PENDING: ContextVar[list[str] | None] = ContextVar("pending_hints", default=None)
"""The hints that wait for a JSON result. None if the output is text."""
_PROGRAM = "kvnode: "


@contextmanager
def collecting_hints(in_json: bool) -> Iterator[None]:
    """Collect a command's hints for ``hint_fields``, if its output is JSON.

    A result may have no place for them, as a list does not. They are then printed at the end, unless that
    would mix them with the result.
    """
    pending: list[str] = []
    token = _PENDING.set(pending if in_json else None)
    try:
        yield
    finally:
        if pending and not _is_stderr_merged():
            print_pending_hints()
        _PENDING.reset(token)


def hint(message: str) -> None:
    """Print a message on stderr, or collect it for the JSON result."""
    pending = _PENDING.get()
    if pending is None:
        print_message(one_line(message))
    else:
        pending.append(one_line(message))


def warn(message: str) -> None:
    """Give a hint about a probable mistake."""
    hint(f"{_PROGRAM}warning: {message}")


def hint_undo(command: str) -> None:
    """Give the command that undoes a write as a hint, unless it is empty."""
    if command:
        hint(f"to undo: {command}")


def hint_fields(undo: str = "") -> dict[str, object]:
    """Take the collected hints, and return the JSON fields ``hints`` and ``undo`` unless they are empty."""
    fields: dict[str, object] = {}
    if pending := _PENDING.get():
        fields["hints"] = [_valid_unicode(each.removeprefix(_PROGRAM)) for each in pending]
        pending.clear()
    if undo:
        fields["undo"] = _valid_unicode(undo)
    return fields


def print_pending_hints() -> None:
    """Print the collected hints now, for example because the user needs them to respond to a prompt."""
    if pending := _PENDING.get():
        print_message("\n".join(pending))
        pending.clear()


def _valid_unicode(text: str) -> str:
    return text.encode(errors="surrogateescape").decode(errors="backslashreplace")


def _is_stderr_merged() -> bool:
    """Whether stderr goes to the same pipe or file as stdout."""
    try:
        is_same = os.path.sameopenfile(sys.stdout.fileno(), sys.stderr.fileno())
    except OSError:  # the streams are in memory
        return False
    return is_same and not sys.stderr.isatty()
