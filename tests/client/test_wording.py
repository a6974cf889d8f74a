"""Errors give advice in the words of Python, or of the command line."""

import ast
import re
import traceback
from pathlib import Path

import pytest
from yarl import URL

import kvnode
from kvnode.cli.main import main
from kvnode.client import SyncKvnodeClient
from kvnode.client.failures import error_from_response
from kvnode.client.wording import ADVICE, command_line_advice
from kvnode.common.net.error_codes import REASON_HEADER
from kvnode.errors import BadRequest

ROOT = Path(kvnode.__file__).parent
UNREACHABLE = (
    "?keep ", "?add ", "?passing", "?keys", "?consistent", "?cas", "?recurse", "PUT /v1/snapshot/confirm",
    "?value ",
)  # fmt: skip
"""Marks the messages for requests that neither the client's methods nor the command line send."""
REWORDED = (
    "; ?overwrite replaces it", "pages with ?limit", "GET /log/ shows", "Missing key name: ?",
    "source and target of ?", "either ?id with", "one of ?id or ?address", "); specify ?id",
)  # fmt: skip
"""Marks the messages that ``test_advice_is_reworded`` covers."""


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
        for message in strings_in("server/api/http/**/*.py", "errors.py")
        if of_http.search(message) and not any(mark in message for mark in UNREACHABLE + REWORDED)
    ]
    assert left == []


def test_client_names_no_option_of_the_command_line() -> None:
    messages = set(strings_in("client/**/*.py")) - {advice for _, advice in ADVICE.values()}
    options = [message for message in messages if re.search(r" --[a-z]", message)]
    assert options == ["kvnode kv list --limit"], "a part of an advice"


@pytest.mark.parametrize(
    ("permission", "notes"), [("key:write", ["the token lacks key:write\n"]), ("", [])]
)
def test_traceback_names_the_missing_permission(permission: str, notes: list[str]) -> None:
    headers = {"X-Kvnode-Node": "n1", "X-Kvnode-Lacks": permission}
    error = error_from_response(URL("http://node/v1/kv/a"), 403, headers, b"Permission denied")
    assert str(error) == "Permission denied"
    assert traceback.format_exception_only(error)[1:] == notes


def message_of(sent: str, headers: dict[str, str] | None = None) -> str:
    return str(error_from_response(URL("http://node/v1/kv/a"), 409, headers or {}, sent.encode()))


@pytest.mark.parametrize(
    ("sent", "advice", "in_python", "in_command_line"),
    [
        ('nothing was changed: the key "a; b" exists; {} replaces it',
         "?overwrite", "overwrite=True", "--overwrite"),
        ("The list is larger than 9 bytes; {}. The setting is list_bytes_max.",
         "ask for a longer prefix, or for pages with ?limit",
         "use a longer prefix, or read pages with page() or key_page()",
         "use a longer prefix, or read pages with kvnode kv list --limit"),
        ("the history begins after that time; {} shows how far back it reaches",
         "GET /log/", "log()", "kvnode kv log"),
        ("Missing key name: {}", "?move=<source>", "the source is empty", "the source is empty"),
        ("{} are the same", "source and target of ?copy", *["the source and the target"] * 2),
        ("Must specify either {} with IP:port of peer to remove", "?id with the server's ID or ?address",
         "node_id= with the server's ID or address=", "--id with the server's ID or --address"),
        ("Must specify only one of {}", "?id or ?address", "node_id= or address=", "--id or --address"),
        ('address "a:1" matches several members (x, y); specify {}', "?id", "node_id=", "--id"),
    ],
)  # fmt: skip
def test_advice_is_reworded(sent: str, advice: str, in_python: str, in_command_line: str) -> None:
    with command_line_advice():
        assert message_of(sent.format(advice)) == sent.format(in_command_line)
    assert message_of(sent.format(advice)) == sent.format(in_python)


def test_advice_follows_the_reason_and_not_the_words() -> None:
    headers = {REASON_HEADER: "target_exists"}
    assert message_of("it exists; other words", headers) == "it exists; overwrite=True replaces it"


def test_key_that_looks_like_advice_is_not_reworded(
    address: str, capsys: pytest.CaptureFixture[str]
) -> None:
    key = "a; ?overwrite replaces it; overwrite=True replaces it"
    statement = f'nothing was changed: the key "{key}" exists'
    with SyncKvnodeClient(address) as kv:
        kv.put("source", "1")
        kv.put(key, "2")
        with pytest.raises(SystemExit):
            main(["kv", "cp", "--http-addr", address, "source", key])
        assert capsys.readouterr().err == f"kvnode: {statement}; --overwrite replaces it\n"
        with pytest.raises(BadRequest) as caught:
            kv.copy("source", key)
    assert str(caught.value) == f"{statement}; overwrite=True replaces it"
