"""Words the advice in error messages for the interface that the user has at hand.

A server advises in terms of the HTTP API, after the last semicolon of its message. For the reasons listed
here, the client gives its own advice instead: in terms of Python, or of options if the command line runs it.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvnode.errors import Reason

_PAGES: Final = "use a longer prefix, or read pages with {}. The setting is list_bytes_max."
_EITHER: Final = "Must specify either {} with the server's ID or {} with IP:port of peer to remove"

ADVICE: Final[dict[Reason, tuple[str, str]]] = {
    Reason.TARGET_EXISTS: ("overwrite=True replaces it", "--overwrite replaces it"),
    Reason.LIST_TOO_LARGE: (
        _PAGES.format("page() or key_page()"),
        _PAGES.format("kvnode kv list --limit"),
    ),
    Reason.TIME_UNKNOWN: (
        "log() shows how far back it reaches",
        "kvnode kv log shows how far back it reaches",
    ),
    Reason.SOURCE_EMPTY: (
        "Missing key name: the source is empty",
        "Missing key name: the source is empty",
    ),
    Reason.SOURCE_IS_TARGET: (
        "the source and the target are the same",
        "the source and the target are the same",
    ),
    Reason.MEMBER_NOT_SPECIFIED: (
        _EITHER.format("node_id=", "address="),
        _EITHER.format("--id", "--address"),
    ),
    Reason.MEMBER_SPECIFIED_TWICE: (
        "Must specify only one of node_id= or address=",
        "Must specify only one of --id or --address",
    ),
    Reason.MEMBER_AMBIGUOUS: ("specify node_id=", "specify --id"),
    Reason.CERTIFICATE_UNTRUSTED: (
        "pass its CA with tls=ClientTls(ca_file=...)",
        "pass its CA with --ca-file",
    ),
    Reason.CERTIFICATE_NAME_MISMATCH: (
        "see tls=ClientTls(server_name=...)",
        "see --tls-server-name",
    ),
}
"""The advice for Python and for the command line."""

_is_command_line = False


@contextmanager
def command_line_advice() -> Iterator[None]:
    """Make all clients of this process advise in terms of the command line."""
    global _is_command_line
    _is_command_line = True
    try:
        yield
    finally:
        _is_command_line = False


def advice_for(reason: Reason) -> str:
    """Return the advice for a reason in ``ADVICE``."""
    in_python, in_command_line = ADVICE[reason]
    return in_command_line if _is_command_line else in_python


def with_own_advice(message: str, reason: Reason | None) -> str:
    """Replace the advice in a server's message. A message without a semicolon is replaced entirely."""
    if reason is None or reason not in ADVICE:
        return message
    statement, separator, _ = message.rpartition("; ")
    return statement + separator + advice_for(reason)


def token_lacks(permission: str) -> str:
    """Return the clause that names a missing permission, such as ``key:write``."""
    return f"the token lacks {permission}"


def with_missing_permission(message: str, permission: str) -> str:
    """Append the missing permission to a message. ``permission`` is empty if the server named none."""
    return f"{message}; {token_lacks(permission)}" if permission else message
