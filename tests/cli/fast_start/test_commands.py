"""The quick way of ``kvnode kv`` does and prints what the whole command does, also when things go wrong."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.cli.connection import _OPTIONS
from kvnode.cli.fast_start import commands

Quick = Callable[[str, str], tuple[int | None, bytes, bytes]]

STORY = """
put same/a hello
get same/a
get --stale --raw same/a
get -o json same/a
get --output=json same/none
put same/a --flags 3 again
put --cas=0 same/a no
put --cas 0 same/b/c yes
put same/t soon --ttl 30s
put same/j -o json 1 --cas 5
delete same/j -o json
put same/args -- --timeout=30
get same/args
list same/
list same/ --separator /
list same/ --separator=/ --stale
list none/ -o json
list none/
get same/none
delete same/a
delete same/b/
delete --cas 1 same/b/c
delete --cas 1 same/none
delete --recurse same/
get same/a
""".strip().splitlines()


@pytest.fixture
def by_quick(capfdbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch) -> Quick:
    def run(address: str, words: str) -> tuple[int | None, bytes, bytes]:
        monkeypatch.setenv("KVNODE_HTTP_ADDR", address)
        code = commands.run(["kv", *words.split()])
        return code, *capfdbinary.readouterr()

    return run


def by_typer(address: str, words: str) -> tuple[int, bytes, bytes]:
    done = CliRunner().invoke(app, ["kv", *words.split()], env={"KVNODE_HTTP_ADDR": address})
    return done.exit_code, done.stdout_bytes, done.stderr_bytes


def without_indexes(told: tuple[int | None, bytes, bytes]) -> tuple[int | None, bytes, bytes]:
    """The second telling of the story has later ones."""
    return told[0], re.sub(rb'(_index": )\d+', rb"\1N", told[1]), told[2]


def test_both_ways_are_the_same(cluster_of_one: str, by_quick: Quick) -> None:
    told = [without_indexes(by_quick(cluster_of_one, words)) for words in STORY]
    assert told == [without_indexes(by_typer(cluster_of_one, words)) for words in STORY]


@pytest.mark.parametrize(
    "words",
    ["", "get", "get --help", "get a b", "get /a", "get a//b", "get a/../b", "get ä", "get -o yaml a",
     "put a", "put a --cas=0", "put a b --add 1", "put a b --ttl", "put a b --ttl 0.5", "put a @none",
     "put a -x", "delete --recurse --cas 1 a", "cp a b", "list a --limit 3", "get a --http-addr https://h:1,http://h:1"],
)  # fmt: skip
def test_everything_else_is_left_to_typer(refusing: str, by_quick: Quick, words: str) -> None:
    assert by_quick(refusing, words) == (None, b"", b"")


def test_every_variable_means_the_same(
    refusing: str, by_quick: Quick, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new one must be known to the quick way, too, unless it is for TLS alone."""
    declared = {name for hint, _ in _OPTIONS.values() for name in hint.__metadata__[0].envvar or ()}
    of_tls = {name for name in declared if re.search("CERT|CLIENT_KEY|TLS", name)}
    assert {name.partition("_")[2] for name in declared - of_tls} == {
        "HTTP_ADDR", "HTTP_TOKEN", "HTTP_TOKEN_FILE", "AUTH_METHOD", "AUTH_TOKEN_FILE",
    }  # fmt: skip
    monkeypatch.setenv("KVNODE_AUTH_METHOD", "pods")
    assert by_quick(refusing, "get a")[0] is None


def test_members_are_shown_the_same_way(
    cluster_of_one: str, monkeypatch: pytest.MonkeyPatch, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    monkeypatch.setenv("KVNODE_HTTP_ADDR", cluster_of_one)
    for words in (["members"], ["members", "-o", "json"]):
        assert commands.run(words) == 0
        told = capfdbinary.readouterr()
        assert told.out == CliRunner().invoke(app, words).stdout_bytes
        assert b"solo" in told.out


def test_hidden_members_are_no_empty_cluster(
    server: Server, monkeypatch: pytest.MonkeyPatch, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    server.answers = [(200, b"[]")]
    monkeypatch.setenv("KVNODE_HTTP_ADDR", address(server))
    assert commands.run(["members"]) == 0
    assert b"no member that this token may see" in capfdbinary.readouterr().err


def test_a_file_is_stored(cluster_of_one: str, by_quick: Quick, tmp_path: Path) -> None:
    data = bytes(range(256))
    (tmp_path / "value").write_bytes(data)
    assert by_quick(cluster_of_one, f"put same/file @{tmp_path}/value")[0] == 0
    assert by_quick(cluster_of_one, "get same/file") == (0, data, b"")


@pytest.mark.parametrize("words", ["get a", "put a b", "delete a", "list"])
def test_nobody_there(refusing: str, by_quick: Quick, words: str) -> None:
    told = by_quick(refusing, words)
    assert told == by_typer(refusing, words)
    assert b"Connection refused" in told[2]


class Server(ThreadingHTTPServer):
    """Answers as it is told, one answer after the other; None closes the connection."""

    daemon_threads = True
    answers: list[tuple[int, bytes] | None]
    seen: list[tuple[str, str | None]]
    kvnode = True


class Handler(BaseHTTPRequestHandler):
    server: Server

    def answer(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length") or 0))
        if self.path == "/v1/status/leader":
            status, body = 200, b'""'
        else:
            self.server.seen.append((self.command, self.headers["Idempotency-Key"]))
            answer = self.server.answers.pop(0)
            if answer is None:
                return
            status, body = answer
        self.send_response(status)
        if self.server.kvnode:
            self.send_header("X-Kvnode-Node", "n1")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = answer

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture
def server() -> Iterator[Server]:
    with Server(("127.0.0.1", 0), Handler) as server:
        server.seen = []
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def address(server: Server) -> str:
    return f"127.0.0.1:{server.server_port}"


def test_a_write_whose_connection_breaks_is_executed_once(server: Server, by_quick: Quick) -> None:
    """It goes to the next address with the same key, by which a kvnode knows it again."""
    server.answers = [None, (500, b"No cluster leader"), (200, b"true")]
    addresses = f"{address(server)},{address(server)}"
    assert by_quick(addresses, "put --cas 0 a b") == (0, b"", b"stored a\n")
    assert len(server.seen) == 3
    assert len(set(server.seen)) == 1
    assert server.seen[0][1]


def test_a_write_to_another_server_is_not_repeated(server: Server, by_quick: Quick) -> None:
    server.answers, server.kvnode = [None], False
    code, _, told = by_quick(address(server), "put a b")
    assert (code, len(server.seen)) == (1, 1)
    assert b"it may have taken effect all the same" in told


def test_names_of_an_objects_members_are_no_keys(server: Server, by_quick: Quick) -> None:
    """Such as the answer of a proxy that wants one to log in."""
    server.answers = [(200, b'{"error": "log in"}')] * 2
    assert by_quick(address(server), "list") == (None, b"", b"")
    assert b"not a list of keys" in by_typer(address(server), "list")[2]


def test_who_waits_for_a_leader_is_told(
    server: Server, by_quick: Quick, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.answers = [(503, b"No cluster leader"), (200, b"true")]
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    code, _, told = by_quick(address(server), "put a b --timeout 20")
    assert code == 0
    assert re.fullmatch(rb"kvnode: No cluster leader; trying for \d+ s more\nstored a\n", told)


def test_a_refusal_is_said_as_always(server: Server, by_quick: Quick) -> None:
    server.answers = [(403, b"Permission denied"), (403, b"Permission denied")]
    told = by_quick(address(server), "get a")
    assert told[:2] == (2, b"")
    assert told[2].startswith(b"kvnode: Permission denied; the token in KVNODE_HTTP_TOKEN")
    assert told[2].endswith(b"in the node's log, as access_refused\n")
    assert told == by_typer(address(server), "get a")


@pytest.mark.slow
def test_a_silent_server_is_not_waited_for_twice(server: Server, by_quick: Quick) -> None:
    with server.socket.dup():  # accepted by the system, answered by nobody
        server.shutdown()
        code, _, told = by_quick(address(server), "get a --timeout 1")
    assert code == 1
    assert b"no answer in time" in told
