"""The commands behind a proxy that serves the API under a path prefix."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from kvnode.cli.app import app
from tests.cli.proxy import proxied

Run = Callable[..., Result]


@pytest.fixture
def proxy(cluster_of_one: str) -> Iterator[str]:
    with proxied(cluster_of_one) as address:
        yield address


def run(address: str, *words: str) -> Result:
    """Run a command with the address as an environment file with Windows line endings would set it."""
    return CliRunner().invoke(app, words, env={"KVNODE_HTTP_ADDR": f" {address}\r\n"})


def test_the_path_is_kept(proxy: str, tmp_path: Path) -> None:
    address = f"{proxy.replace('http', 'HTTP')}/consul/"
    assert run(address, "kv", "put", "proxied/a", "1").exit_code == 0
    assert run(address, "kv", "get", "proxied/a").stdout == "1"
    assert run(address, "kv", "get", "proxied/none").exit_code == 1
    assert run(address, "kv", "list", "proxied/").stdout == "proxied/a\n"
    assert json.loads(run(address, "kv", "export", "proxied/").stdout)[0]["value"] == "MQ=="
    assert run(address, "kv", "watch", "--once", "proxied/a").stdout == "1\n"
    assert run(address, "lock", "proxied/lock", "true").exit_code == 0
    assert run(address, "members").exit_code == 0
    assert run(address, "snapshot", "save", str(tmp_path / "a.snap")).exit_code == 0
    load = run(address, "bench", "-d", "0.2", "-c", "2", "--keys", "4", "--verify", "-q")
    assert load.exit_code == 0, load.stderr


@pytest.mark.parametrize(
    "words",
    [
        ("kv", "get", "k"),
        ("kv", "list"),
        ("kv", "export"),
        ("kv", "watch", "--once", "k"),
        ("kv", "watch", "k", "true"),
        ("kv", "history", "k"),
        ("kv", "delete", "k"),
        ("exec", "app/", "true"),
        ("lock", "l", "true"),
        ("members",),
        ("snapshot", "save", "-"),
        ("kv", "changes"),
    ],
)
def test_the_proxys_404_is_not_an_empty_store(proxy: str, words: tuple[str, ...]) -> None:
    """Otherwise an export would be an empty backup, and exec would start a program without its
    variables.
    """
    done = run(f"{proxy}/elsewhere", *words)
    assert done.exit_code == 2
    assert done.stdout == ""
    assert f"{proxy}/elsewhere/v1/" in done.stderr
    assert (
        "is not kvnode or Consul, or does not have this route (HTTP 404 Not Found)" in done.stderr
    )
