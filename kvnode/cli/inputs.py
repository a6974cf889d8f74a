"""Reads a command's input from arguments, files and stdin."""

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO

import typer

from kvnode.cli.output import fail
from kvnode.common.limits import INPUT_FILE, LimitError
from kvnode.common.text.decoding import decode_text


def argument_bytes(given: str) -> bytes:
    """Return the bytes of an argument: stdin for ``-``, a file for ``@FILE``, and otherwise the
    argument.

    Raises:
        typer.Exit: The input cannot be read. The message omits the argument, which may be a secret.
    """
    if given == "-":
        return _within_limit(standard_input(), "standard input")
    if not given.startswith("@"):
        return given.encode(errors="surrogateescape")
    try:
        return file_bytes(given[1:])
    except OSError as error:
        fail(
            f"cannot read the file after @: {error.strerror}; to store a value that begins with @, "
            "pass it on stdin with -",
            code=2,
        )


def file_bytes(name: str) -> bytes:
    """Read a file or a named pipe, or exit with 2 if it is too large.

    Raises:
        OSError: It cannot be read.
    """
    with path(name).open("rb") as file:
        return _within_limit(file, name)


def _within_limit(file: IO[bytes], name: str) -> bytes:
    try:
        return INPUT_FILE.read(file)
    except LimitError as error:
        fail(f"{name}: {error}", code=2)


def standard_input() -> IO[bytes]:
    """Return standard input; on a terminal, tell the user that it is being read."""
    if sys.stdin is None:  # closed by the parent process
        fail("standard input is closed", code=2)
    if sys.stdin.isatty():
        typer.echo("reading from the terminal; finish with Ctrl-D on an empty line", err=True)
    return sys.stdin.buffer


@contextmanager
def open_seekable(name: str) -> Iterator[IO[bytes]]:
    """Open a seekable file; ``-`` is stdin. The content of a pipe is copied to a temporary file."""
    with ExitStack() as stack:
        try:
            file = standard_input() if name == "-" else stack.enter_context(path(name).open("rb"))
            if not file.seekable():
                kept = stack.enter_context(tempfile.TemporaryFile())
                shutil.copyfileobj(file, kept)
                kept.seek(0)
                file = kept
        except OSError as error:
            shown = "standard input" if name == "-" else name
            fail(f"cannot read {shown}: {error.strerror or error}")
        yield file


def path(name: str | Path) -> Path:
    """Return a path with ``~`` expanded, which a shell does not do in ``@~/file`` and ``--dir=~/folder``."""
    return Path(name if os.path.lexists(name) else os.path.expanduser(name))


def reason(error: Exception) -> str:
    """Return the message for a file error, beginning with the file's name if it is known."""
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    return str(error)


def argument_text(given: str) -> str:
    """Return ``argument_bytes`` as a string. A file may be UTF-8 or UTF-16."""
    try:
        return decode_text(argument_bytes(given))
    except ValueError as error:
        fail(f"the input is not text: {error}", code=2)


def key_values(option: str, given: Sequence[str] | None) -> dict[str, str]:
    """Parse the values of a repeatable ``KEY=VALUE`` option."""
    pairs = [text.partition("=") for text in given or ()]
    if not all(key and equals for key, equals, _ in pairs):
        fail(f"{option} must be KEY=VALUE", code=2)
    return {key: value for key, _, value in pairs}
