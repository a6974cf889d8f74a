"""Errors give advice in the words of Python, or of the command line."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest
from yarl import URL

import kvnode
from kvnode.client.failures import error_from_response
from kvnode.client.wording import ADVICE, for_command_line, for_python

ROOT = Path(kvnode.__file__).parent
UNREACHABLE = (
    "?keep ", "?add ", "?passing", "?keys", "?consistent", "?cas", "?recurse", "PUT /v1/snapshot/confirm",
)  # fmt: skip
"""Marks the messages for requests that neither the client's methods nor the command line send."""


def strings_in(*patterns: str) -> list[str]:
    """Return the string literals of modules, without docstrings."""
    found = []
    for path in (path for pattern in patterns for path in ROOT.glob(pattern)):
        nodes = list(ast.walk(ast.parse(path.read_text())))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        found += [
            node.value
            for node in nodes
            if isinstance(node, ast.Constant)
            and isinstance(node.value, str)
            and node not in docstrings
        ]
    return found


def test_every_advice_of_the_server_has_other_words() -> None:
    of_http = re.compile(r"(^|[ (])\?[a-z]|\b(GET|PUT|POST|DELETE) /")
    left = [
        message
        for message in strings_in("http/**/*.py", "errors.py")
        if of_http.search(for_python(message)) and not any(mark in message for mark in UNREACHABLE)
    ]
    assert left == []


def test_client_names_no_option_of_the_command_line() -> None:
    messages = set(strings_in("client/**/*.py")) - {advice.command_line for advice in ADVICE}
    assert [message for message in messages if re.search(r" --[a-z]", message)] == []


@pytest.mark.parametrize(
    ("sent", "in_python", "in_command_line"),
    [
        ('the key "?overwrite" exists; ?overwrite replaces it', "; overwrite=True ",
         '"?overwrite" exists; --overwrite '),
        ("too large; ask for a longer prefix, or for pages with ?limit.", "page()", "kv list --limit"),
    ],
)  # fmt: skip
def test_advice_is_reworded(sent: str, in_python: str, in_command_line: str) -> None:
    error = error_from_response(URL("http://node/v1/kv/a"), 409, {}, sent.encode())
    assert in_python in str(error)
    assert in_command_line in for_command_line(str(error))
