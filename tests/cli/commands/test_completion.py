"""What TAB offers."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app


@pytest.fixture(scope="module")
def functions() -> str:
    done = CliRunner().invoke(app, ["completion", "bash"])
    assert done.exit_code == 0, done.stderr
    return done.stdout


def offered(functions: str, address: str, *words: str) -> list[str]:
    """What bash offers for the last word."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    press = 'COMP_WORDS=(kvnode "$@") COMP_CWORD=$#; _kvnode; printf "%s\\n" "${COMPREPLY[@]}"'
    done = subprocess.run(
        ["bash", "-c", functions + press, "bash", *words],
        env=os.environ | {"PATH": path, "KVNODE_HTTP_ADDR": address},
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    assert done.stderr == ""
    return done.stdout.split()


def test_commands_and_options(functions: str, refusing: str) -> None:
    assert offered(functions, refusing, "me") == ["members"]
    assert offered(functions, refusing, "--http-addr", "x", "operator", "raft", "l") == [
        "list-peers"
    ]
    assert offered(functions, refusing, "kv", "get", "--de") == ["--detailed"]
    assert offered(functions, refusing, "kv", "get", "") == [], (
        "nobody answers, and nothing is said"
    )


def test_keys_folder_by_folder(functions: str, cluster_of_one: str) -> None:
    for key in ("tab/a", "tab/b/c"):
        CliRunner().invoke(app, ["kv", "put", key, ""], env={"KVNODE_HTTP_ADDR": cluster_of_one})
    CliRunner().invoke(app, ["kv", "put", "pay;id", ""], env={"KVNODE_HTTP_ADDR": cluster_of_one})
    assert offered(functions, cluster_of_one, "kv", "get", "pay") == ["pay\\;id"]
    assert offered(functions, cluster_of_one, "kv", "get", "tab") == ["tab/"]
    assert offered(functions, cluster_of_one, "kv", "delete", "--recurse", "tab/") == [
        "tab/a",
        "tab/b/",
    ]
