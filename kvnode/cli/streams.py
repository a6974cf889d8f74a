"""Standard output and error that may be closed, full, or read by a program that has ended."""

from __future__ import annotations

import io
import os
import sys

from kvnode.errors import BadRequest, ConnectionRefused, KvnodeError, NotNow, PermissionDenied

_HERE = ("http://127.0.0.1:8500", "http://localhost:8500")
"""Where `kvnode dev` starts its first node, and commands look for one that nobody has named."""


def prepare_streams() -> None:
    """Make sure that both can be written to.

    A closed one is replaced by /dev/null: its file descriptor must not be reused for a socket. Characters
    that the terminal cannot show are escaped.
    """
    for name, number in (("stdout", 1), ("stderr", 2)):
        stream = getattr(sys, name)
        if stream is None:
            _silence(number)
            setattr(sys, name, open(number, "w", closefd=False))  # noqa: SIM115  # for ever
        elif isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def finish_output() -> None:
    """Flush now, so that the interpreter does not fail to when it exits."""
    try:
        sys.stdout.flush()
    except OSError:
        _silence(1)


def stop_output() -> None:
    """Discard all further output: nobody reads it, or it cannot be written."""
    if sys.stdout is sys.__stdout__:
        _silence(1)


def write(data: bytes) -> int | None:
    """Write bytes to stdout unchanged; on a terminal, add a missing final newline.

    Returns:
        None, or the exit code if no more can be written: 0 when the reader closed the pipe, else 1.
    """
    try:
        sys.stdout.buffer.write(data)
        if sys.stdout.isatty() and not data.endswith(b"\n"):
            sys.stdout.buffer.write(b"\n")
        sys.stdout.buffer.flush()
    except BrokenPipeError:
        stop_output()
        return 0
    except OSError as error:
        stop_output()
        say(f"kvnode: cannot write to standard output: {error.strerror}")
        return 1
    return None


def say(message: str) -> None:
    """Print a message on stderr; bytes that are not UTF-8 are escaped."""
    shown = message.encode(errors="surrogateescape").decode(errors="backslashreplace")
    sys.stderr.write(shown + "\n")
    sys.stderr.flush()


def report(error: KvnodeError) -> int:
    """Print an error, and return the exit code: 2 when the request was wrong, else 1."""
    doubt = "; it may have taken effect all the same" if is_outcome_unknown(error) else ""
    hint = ""
    if isinstance(error, ConnectionRefused) and error.address in _HERE:
        hint = "; does a node run there? kvnode dev starts three, to try them"
    elif isinstance(error, PermissionDenied):
        hint = _what_it_lacks(str(error))
    elif "No cluster leader" in str(error):
        hint = "; kvnode members shows which nodes are away"
        if "stale reads" not in str(error):
            hint += ", and --stale reads without a leader"
    say(f"kvnode: {error}{doubt}{hint}")
    return 2 if isinstance(error, BadRequest) else 1


def _what_it_lacks(refusal: str) -> str:
    if "client certificate" in refusal:
        return "; --client-cert and --client-key show one"
    if refusal.startswith("the auth method"):
        return "; why is in the node's log, as access_refused"
    return (
        "; the token in KVNODE_HTTP_TOKEN or --token-file may not do this, or there is none: "
        "what it lacks is in the node's log, as access_refused"
    )


def is_outcome_unknown(error: KvnodeError) -> bool:
    """Whether the request that failed may have been executed."""
    return isinstance(error, NotNow) and error.took_effect == "unknown"


def _silence(number: int) -> None:
    nowhere = os.open(os.devnull, os.O_WRONLY)
    if nowhere != number:
        os.dup2(nowhere, number)
        os.close(nowhere)
