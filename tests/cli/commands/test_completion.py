"""Shell completion, tested in bash."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def functions() -> str:
    done = CliRunner().invoke(app, ["completion", "bash"])
    assert done.exit_code == 0, done.stderr
    return done.stdout


def offered(functions: str, address: str, *words: str) -> list[str]:
    """Return bash's completions for the last word."""
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    press = 'COMP_WORDS=(kvnode "$@") COMP_CWORD=$#; _kvnode; printf "%s\\n" "${COMPREPLY[@]}"'
    done = subprocess.run(
        ["bash", "-c", functions + press, "bash", *words],
        env=os.environ | {"PATH": path, "KVNODE_HTTP_ADDR": address},
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    assert done.stderr == ""
    return done.stdout.split()


def test_commands_and_options_are_completed(functions: str, refusing: str) -> None:
    assert offered(functions, refusing, "me") == ["members"]
    assert offered(functions, refusing, "--http-addr", "x", "operator", "raft", "l") == [
        "list-peers"
    ]
    assert offered(functions, refusing, "kv", "get", "--de") == ["--detailed"]
    assert offered(functions, refusing, "kv", "get", "") == [], (
        "an unreachable cluster gives no completions and no error"
    )


def test_keys_are_completed_one_segment_at_a_time(functions: str, cluster_of_one: str) -> None:
    for key in ("tab/a", "tab/b/c"):
        CliRunner().invoke(app, ["kv", "put", key, ""], env={"KVNODE_HTTP_ADDR": cluster_of_one})
    CliRunner().invoke(app, ["kv", "put", "pay;id", ""], env={"KVNODE_HTTP_ADDR": cluster_of_one})
    assert offered(functions, cluster_of_one, "kv", "get", "pay") == ["pay\\;id"]
    assert offered(functions, cluster_of_one, "kv", "get", "tab") == ["tab/"]
    assert offered(functions, cluster_of_one, "kv", "delete", "--recurse", "tab/") == [
        "tab/a",
        "tab/b/",
    ]
