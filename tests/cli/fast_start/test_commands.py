"""The fast-start commands behave and print exactly like the typer commands, including on errors."""

import re
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.cli.connection import CONNECTION_OPTIONS
from kvnode.cli.fast_start import commands, request
from kvnode.client.network import stalls

FastStart = Callable[[str, str], tuple[int | None, bytes, bytes]]

COMMANDS = """
put same/a hello
get same/a
get --stale --raw same/a
get --stale=true --raw=false -o json same/a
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
put same/b-prod/c 1
delete --recurse same/b/ -o json
delete --recurse same/
get same/a
""".strip().splitlines()


@pytest.fixture
def by_fast_start(
    capfdbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch
) -> FastStart:
    def run(address: str, words: str) -> tuple[int | None, bytes, bytes]:
        monkeypatch.setenv("KVNODE_HTTP_ADDR", address)
        code = commands.run(["kv", *words.split()])
        return code, *capfdbinary.readouterr()

    return run


def by_typer(address: str, words: str) -> tuple[int, bytes, bytes]:
    done = CliRunner().invoke(app, ["kv", *words.split()], env={"KVNODE_HTTP_ADDR": address})
    return done.exit_code, done.stdout_bytes, done.stderr_bytes


def without_indexes(output: tuple[int | None, bytes, bytes]) -> tuple[int | None, bytes, bytes]:
    """Mask the indexes, which are higher the second time that the commands run."""
    return (
        output[0],
        re.sub(rb'(_index": |undo )\d+', rb"\1N", output[1]),
        re.sub(rb"undo \d+", b"undo N", output[2]),
    )


def test_fast_start_and_typer_give_the_same_results(
    cluster_of_one: str, by_fast_start: FastStart
) -> None:
    output = [without_indexes(by_fast_start(cluster_of_one, words)) for words in COMMANDS]
    assert output == [without_indexes(by_typer(cluster_of_one, words)) for words in COMMANDS]


@pytest.mark.parametrize(
    "words",
    ["", "get", "get --help", "get a b", "get /a", "get a//b", "get a/../b", "get ä", "get -o yaml a",
     "put a", "put a --cas=0", "put a b --add 1", "put a b --ttl", "put a b --ttl 0.5", "put a @none",
     "put a b -o yaml", "put a b -o JSON", "delete a -o JSON", "get -stale a", "get -ojson a",
     "put a -x", "delete --recurse --cas 1 a", "cp a b", "list a --limit 3", "get a --http-addr https://h:1,http://h:1"],
)  # fmt: skip
def test_everything_else_is_left_to_typer(
    refusing: str, by_fast_start: FastStart, words: str
) -> None:
    assert by_fast_start(refusing, words) == (None, b"", b"")


def test_fast_start_knows_every_connection_variable(
    refusing: str, by_fast_start: FastStart, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new environment variable must be added to the fast start too, unless it only affects TLS."""
    declared = {
        name
        for hint, _ in CONNECTION_OPTIONS.values()
        for name in hint.__metadata__[0].envvar or ()
    }
    of_tls = {name for name in declared if re.search("CERT|CLIENT_KEY|TLS", name)}
    assert {name.partition("_")[2] for name in declared - of_tls} == {
        "HTTP_ADDR", "HTTP_TOKEN", "HTTP_TOKEN_FILE", "AUTH_METHOD", "AUTH_TOKEN_FILE",
    }  # fmt: skip
    monkeypatch.setenv("KVNODE_AUTH_METHOD", "pods")
    assert by_fast_start(refusing, "get a")[0] is None


def test_members_are_shown_the_same_way(
    cluster_of_one: str, monkeypatch: pytest.MonkeyPatch, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    monkeypatch.setenv("KVNODE_HTTP_ADDR", cluster_of_one)
    for words in (["members"], ["members", "-o", "json"]):
        assert commands.run(words) == 0
        output = capfdbinary.readouterr()
        assert output.out == CliRunner().invoke(app, words).stdout_bytes
        assert b"solo" in output.out


def test_members_hidden_by_acls_produce_a_warning(
    server: Server, monkeypatch: pytest.MonkeyPatch, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    server.responses = [(200, b"[]")]
    monkeypatch.setenv("KVNODE_HTTP_ADDR", address(server))
    assert commands.run(["members"]) == 0
    assert b"no member is visible to this token" in capfdbinary.readouterr().err


def test_a_file_is_stored(cluster_of_one: str, by_fast_start: FastStart, tmp_path: Path) -> None:
    data = bytes(range(256))
    (tmp_path / "value").write_bytes(data)
    assert by_fast_start(cluster_of_one, f"put same/file @{tmp_path}/value")[0] == 0
    assert by_fast_start(cluster_of_one, "get same/file") == (0, data, b"")


@pytest.mark.parametrize("words", ["get a", "put a b", "delete a", "list"])
def test_refused_connection_gives_the_same_error(
    refusing: str, by_fast_start: FastStart, words: str
) -> None:
    output = by_fast_start(refusing, words)
    assert output == by_typer(refusing, words)
    assert b"Connection refused" in output[2]


class Server(ThreadingHTTPServer):
    """Returns the scripted responses in order. None closes the connection."""

    daemon_threads = True
    responses: list[tuple[int, bytes] | None]
    seen: list[tuple[str, str | None]]
    probed: threading.Semaphore
    probes_before_response = 0
    kvnode = True


class Handler(BaseHTTPRequestHandler):
    server: Server

    def respond(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length") or 0))
        if self.path.startswith("/v1/status/leader"):
            self.server.probed.release()
            status, body = 200, b'""'
        else:
            for _ in range(self.server.probes_before_response):
                assert self.server.probed.acquire(timeout=30)
            self.server.seen.append((self.command, self.headers["Idempotency-Key"]))
            response = self.server.responses.pop(0)
            if response is None:
                return
            status, body = response
        self.send_response(status)
        if self.server.kvnode:
            self.send_header("X-Kvnode-Node", "n1")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = respond

    def log_message(self, *_: Any) -> None:
        pass


@pytest.fixture
def server() -> Iterator[Server]:
    with Server(("127.0.0.1", 0), Handler) as server:
        server.seen, server.probed = [], threading.Semaphore(0)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def address(server: Server) -> str:
    return f"127.0.0.1:{server.server_port}"


def test_a_write_whose_connection_breaks_is_executed_once(
    server: Server, by_fast_start: FastStart
) -> None:
    """The retry carries the same Idempotency-Key."""
    server.responses = [None, (500, b"No cluster leader"), (200, b"true")]
    addresses = f"{address(server)},{address(server)}"
    assert by_fast_start(addresses, "put --cas 0 a b") == (0, b"", b"stored a\n")
    assert len(server.seen) == 3
    assert len(set(server.seen)) == 1
    assert server.seen[0][1]


def test_write_is_not_retried_if_the_server_is_not_kvnode(
    server: Server, by_fast_start: FastStart
) -> None:
    server.responses, server.kvnode = [None], False
    code, _, output = by_fast_start(address(server), "put a b")
    assert (code, len(server.seen)) == (1, 1)
    assert b"it may still have taken effect" in output


def test_commands_fail_over_from_a_frozen_node(
    cluster_of_one: str, by_fast_start: FastStart, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert (request.OVERDUE_S, request.PROBE_S) == (stalls.OVERDUE_S, stalls.PROBE_S)
    monkeypatch.setattr(request, "OVERDUE_S", 0.02)
    monkeypatch.setattr(request, "PROBE_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        addresses = f"http://127.0.0.1:{frozen.getsockname()[1]},{cluster_of_one}"
        assert by_fast_start(addresses, "put frozen/a 1") == (0, b"", b"stored frozen/a\n")
        assert by_fast_start(addresses, "get frozen/a") == (0, b"1", b"")


def test_slow_request_is_not_abandoned(
    server: Server, by_fast_start: FastStart, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(request, "OVERDUE_S", 0.02)
    monkeypatch.setattr(request, "PROBE_S", 30)
    server.responses, server.probes_before_response = [(200, b"true")], 2
    addresses = f"{address(server)},{address(server)}"
    assert by_fast_start(addresses, "put a b") == (0, b"", b"stored a\n")
    assert len(server.seen) == 1


def test_json_object_is_not_accepted_as_a_key_list(
    server: Server, by_fast_start: FastStart
) -> None:
    """A proxy that requires a login may return such an object."""
    server.responses = [(200, b'{"error": "log in"}')] * 2
    assert by_fast_start(address(server), "list") == (None, b"", b"")
    assert b"expected a list of keys" in by_typer(address(server), "list")[2]


def test_wait_for_a_leader_is_announced_on_a_terminal(
    server: Server, by_fast_start: FastStart, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.responses = [(503, b"No cluster leader"), (200, b"true")]
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    code, _, output = by_fast_start(address(server), "put a b --timeout 20")
    assert code == 0
    assert re.fullmatch(rb"kvnode: No cluster leader; retrying for up to \d+ s\nstored a\n", output)


def test_permission_error_is_the_same_as_with_typer(
    server: Server, by_fast_start: FastStart
) -> None:
    server.responses = [(403, b"Permission denied"), (403, b"Permission denied")]
    output = by_fast_start(address(server), "get a")
    assert output[:2] == (2, b"")
    assert output[2].startswith(b"kvnode: Permission denied; set KVNODE_HTTP_TOKEN")
    assert output[2].endswith(b"the node logs as access_refused\n")
    assert output == by_typer(address(server), "get a")


@pytest.mark.integration
def test_unresponsive_server_times_out(server: Server, by_fast_start: FastStart) -> None:
    with server.socket.dup():  # the kernel accepts connections, but nothing responds
        server.shutdown()
        code, _, output = by_fast_start(address(server), "get a --timeout 1")
    assert code == 1
    assert b"no response in time" in output


def test_recursive_delete_of_a_neighbor_is_stopped(cluster_of_one: str) -> None:
    def kv(line: str) -> subprocess.CompletedProcess[bytes]:
        command = [
            sys.executable,
            "-m",
            "kvnode",
            "kv",
            *line.split(),
            f"--http-addr={cluster_of_one}",
        ]
        return subprocess.run(command, capture_output=True, check=False)

    kv("put stopped-prod/a 1")
    assert kv("delete --recurse stopped").returncode == 1
    assert kv("get stopped-prod/a").stdout == b"1"
