"""``kvnode kv``, ``members`` and ``operator`` against a running node."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from kvnode.cli.app import app

Run = Callable[..., Result]


@pytest.fixture
def run(cluster_of_one: str) -> Run:
    """Run a command against the shared node, with its address in Consul's environment variable."""
    address = cluster_of_one.removeprefix("http://")

    def run(*words: str, stdin: bytes = b"") -> Result:
        return CliRunner().invoke(
            app,
            list(words),
            input=stdin,
            env={"CONSUL_HTTP_ADDR": address, "KVNODE_HTTP_ADDR": None},
        )

    return run


def test_a_value_comes_back_byte_for_byte(run: Run, tmp_path: Path) -> None:
    """No newline is added to output that goes to a pipe."""
    data = bytes(range(256)) + b"\n\n"
    file = tmp_path / "value"
    file.write_bytes(data)
    assert run("kv", "put", "bytes/file", f"@{file}").exit_code == 0
    assert run("kv", "put", "bytes/stdin", "-", stdin=data).exit_code == 0
    assert run("kv", "get", "bytes/file").stdout_bytes == data
    assert run("kv", "get", "--raw", "bytes/stdin").stdout_bytes == data


def test_messages_go_to_stderr(run: Run) -> None:
    stored = run("kv", "put", "talk", "x")
    assert (stored.stdout, stored.stderr) == ("", "stored talk\n")


def test_a_missing_key_is_exit_code_1(run: Run) -> None:
    missing = run("kv", "get", "nowhere")
    assert (missing.exit_code, missing.stdout) == (1, "")
    assert "no such key: nowhere" in missing.stderr
    assert "--recurse" not in missing.stderr
    assert "--recurse" in run("kv", "get", "nowhere/").stderr


def test_failed_cas_exits_with_1(run: Run) -> None:
    assert run("kv", "put", "--cas", "0", "cas", "a").exit_code == 0
    assert run("kv", "put", "--cas", "0", "cas", "b").exit_code == 1
    assert run("kv", "delete", "--cas", "1", "cas").exit_code == 1
    index = json.loads(run("kv", "get", "-o", "json", "cas").stdout)["modify_index"]
    assert run("kv", "put", "--cas", str(index), "cas", "b").exit_code == 0
    assert run("kv", "get", "cas").stdout == "b"


def test_json_output_includes_binary_values_as_base64(run: Run) -> None:
    run("kv", "put", "json/a", "text", "--flags", "42")
    run("kv", "put", "json/b", "-", stdin=b"\xff")
    first, second = json.loads(run("kv", "list", "json/", "--output", "json").stdout)
    assert (first["key"], first["value"], first["flags"]) == ("json/a", "text", 42)
    assert (second["value"], second["value_base64"], second["session"]) == (None, "/w==", None)


def test_deleting_a_folder_key_hints_at_recurse(run: Run) -> None:
    run("kv", "put", "folder/a", "1")
    assert "only with --recurse" in run("kv", "delete", "folder/").stderr
    assert run("kv", "get", "folder/a").stdout == "1"
    assert run("kv", "delete", "--recurse", "folder/").stderr.startswith("deleted 1 key ")


def test_keys_are_listed_and_grouped_by_separator(run: Run) -> None:
    for key in ("list/a", "list/b/1", "list/b/2"):
        run("kv", "put", key, "")
    assert run("kv", "list", "list/").stdout.split() == ["list/a", "list/b/1", "list/b/2"]
    assert run("kv", "list", "list/", "--separator", "/").stdout.split() == ["list/a", "list/b/"]
    assert run("kv", "list", "none/").stdout == ""
    assert "modify_index" in run("kv", "list", "list/", "--detailed").stdout
    assert run("kv", "delete", "--recurse", "list/").exit_code == 0
    assert run("kv", "list", "list/").stdout == ""


def test_detailed_shows_the_indexes(run: Run) -> None:
    run("kv", "put", "detailed", "v")
    shown = dict(
        line.split(None, 1)
        for line in run("kv", "get", "--detailed", "detailed").stdout.splitlines()
    )
    assert shown["value"] == "v"
    assert shown["create_index"] == shown["modify_index"]


@pytest.mark.parametrize(
    "words",
    [
        ("kv", "put", "", "x"),
        ("kv", "get", "/slash"),
        ("kv", "put", "k", "@/no/such/file"),
        ("kv", "delete", "--recurse", "--cas", "1", "k"),
        ("operator", "raft", "remove-peer"),
        ("operator", "raft", "remove-peer", "--name", "a", "--id", "b"),
        ("kv", "get", "k", "--http-addr", "ftp://x"),
    ],
)
def test_invalid_requests_exit_with_2(run: Run, words: tuple[str, ...]) -> None:
    result = run(*words)
    assert result.exit_code == 2
    assert result.stderr.startswith("kvnode: ")


def test_file_names_may_contain_spaces_and_a_tilde(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A shell does not expand the ~ in @~/file."""
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "my value.txt").write_bytes(b"v")
    for name in (tmp_path / "my value.txt", "~/my value.txt"):
        assert run("kv", "put", "file", f"@{name}").exit_code == 0
        assert run("kv", "get", "file", "-o", "TEXT").stdout == "v"
        run("kv", "delete", "file")
    rejected = run("kv", "put", "file", "@secret")
    assert rejected.exit_code == 2
    assert "secret" not in rejected.stderr


@pytest.mark.parametrize("separator", [",", " ", " , ", "\n"])
def test_address_list_accepts_any_separator(
    cluster_of_one: str, refusing: str, separator: str
) -> None:
    words = ["kv", "list", "none/", "--http-addr", f"{refusing}{separator}{cluster_of_one}"]
    assert CliRunner().invoke(app, words).exit_code == 0


def test_oversized_value_shows_the_servers_error(run: Run) -> None:
    result = run("kv", "put", "big", "-", stdin=bytes(512 * 1024 + 1))
    assert result.exit_code == 2
    assert "too large" in result.stderr


def test_refused_connection_exits_with_1_without_retrying(refusing: str) -> None:
    result = CliRunner().invoke(app, ["kv", "get", "k", "--http-addr", refusing])
    assert result.exit_code == 1
    assert "Connection refused" in result.stderr


def test_members_and_peers_show_the_one_node(run: Run) -> None:
    (member,) = json.loads(run("members", "-o", "json").stdout)
    assert (member["name"], member["status"], member["leader"]) == ("solo", "alive", True)
    (peer,) = json.loads(run("operator", "raft", "list-peers", "-o", "json").stdout)
    assert (peer["name"], peer["leader"], peer["voter"]) == ("solo", True, True)
    assert "solo" in run("members").stdout
    assert "leader" in run("operator", "raft", "list-peers").stdout


def test_the_last_voter_cannot_be_removed(run: Run) -> None:
    result = run("operator", "raft", "remove-peer", "--name", "solo")
    assert result.exit_code == 1
    assert run("kv", "put", "still", "there").exit_code == 0


def test_unknown_member_error_lists_the_members(run: Run) -> None:
    result = run("operator", "raft", "remove-peer", "--name", "kvnode-9")
    assert result.exit_code == 1
    assert "kvnode-9" in result.stderr
    assert "solo" in result.stderr
