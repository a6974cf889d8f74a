"""Rewords the advice in error messages for the interface that the user has at hand.

A server advises in terms of the HTTP API, and those strings are part of its contract. The client raises
errors in terms of Python, and the command line prints them in terms of its options.
"""

from __future__ import annotations

from typing import Final, NamedTuple


class Advice(NamedTuple):
    """One phrase in the words of each interface."""

    http: str
    """Empty if the client itself produces the phrase."""
    python: str
    command_line: str


ADVICE: Final = (
    Advice("; ?overwrite replaces it", "; overwrite=True replaces it", "; --overwrite replaces it"),
    Advice(
        "ask for a longer prefix, or for pages with ?limit",
        "use a longer prefix, or read pages with page() or key_page()",
        "use a longer prefix, or read pages with kvnode kv list --limit",
    ),
    Advice(
        "GET /log/ shows how far back it reaches",
        "log() shows how far back it reaches",
        "kvnode kv log shows how far back it reaches",
    ),
    *(
        Advice(http.format(verb), plain, plain)
        for verb in ("copy", "move")
        for http, plain in (
            ("Missing key name: ?{}=<source>", "Missing key name: the source is empty"),
            ("source and target of ?{} are the same", "the source and the target are the same"),
        )
    ),
    Advice(
        "either ?id with the server's ID or ?address with IP:port",
        "either node_id= with the server's ID or address= with IP:port",
        "either --id with the server's ID or --address with IP:port",
    ),
    Advice("one of ?id or ?address", "one of node_id= or address=", "one of --id or --address"),
    Advice("); specify ?id", "); specify node_id=", "); specify --id"),
    Advice("", "pass its CA with tls=ClientTls(ca_file=...)", "pass its CA with --ca-file"),
    Advice("", "see tls=ClientTls(server_name=...)", "see --tls-server-name"),
)


def for_python(message: str) -> str:
    """Reword a server's error message for a caller of the Python client."""
    for advice in ADVICE:
        if advice.http:
            message = message.replace(advice.http, advice.python)
    return message


def for_command_line(message: str) -> str:
    """Reword a message that contains an error of the Python client for a user of the command line."""
    for advice in ADVICE:
        message = message.replace(advice.python, advice.command_line)
    return message
