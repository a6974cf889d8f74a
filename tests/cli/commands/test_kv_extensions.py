"""The ``kvnode kv`` features that Consul lacks: TTLs, counters, copies and pagination."""

import json

import pytest

from tests.cli.shared_nodes import Run
from tests.cli.writes import last_write, undo_line
from tests.support.waiting import block_until


def test_add_updates_a_counter(run: Run) -> None:
    assert run("kv", "put", "beyond/n", "--add", "5").stdout == "5\n"
    assert run("kv", "put", "beyond/n", "--add=-7").stdout == "-2\n"
    result = run("kv", "put", "beyond/n", "--add", "1", "-o", "json")
    assert json.loads(result.stdout) == {"success": True, "value": -1}
    assert run("kv", "put", "beyond/n", "--add", "1", "--cas", "0").exit_code == 1
    assert run("kv", "put", "beyond/n", "value", "--add", "1").exit_code == 2
    run("kv", "put", "beyond/word", "five")
    rejected = run("kv", "put", "beyond/word", "--add", "1")
    assert rejected.exit_code != 0
    assert "not a decimal number" in rejected.stderr


@pytest.mark.slow
def test_key_expires_after_its_ttl(run: Run) -> None:
    assert run("kv", "put", "beyond/ttl", "x", "--ttl", "50").exit_code == 0
    assert run("kv", "get", "beyond/ttl").stdout == "x"
    assert json.loads(run("kv", "get", "-o", "json", "beyond/ttl").stdout)["ttl"] == "50s"
    assert run("kv", "put", "beyond/ttl", "x", "--ttl", "1").exit_code == 0
    block_until(lambda: run("kv", "get", "beyond/ttl").exit_code == 1, "the key expires")
    assert "key_ttl_min_s" in run("kv", "put", "beyond/ttl", "x", "--ttl", "0.1").stderr


def test_copies_and_moves(run: Run) -> None:
    for name in ("1", "2"):
        run("kv", "put", f"beyond/a/{name}", name)
    assert run(
        "kv", "cp", "--recurse", "beyond/a/", "beyond/b/"
    ).stderr == "copied 2 keys\n" + undo_line(run, "beyond/b/")
    rejected = run("kv", "mv", "--recurse", "beyond/a/", "beyond/b/")
    assert rejected.exit_code != 0
    assert "exists" in rejected.stderr
    moved = run("kv", "mv", "--recurse", "--overwrite", "beyond/a/", "beyond/b/", "-o", "json")
    assert json.loads(moved.stdout) == {
        "undo": f"kvnode kv undo {last_write(run)} beyond/",
        "success": True,
        "keys": 2,
        "created": 0,
        "changed": 0,
        "deleted": 2,
    }
    assert run("kv", "mv", "beyond/b/1", "beyond/c").exit_code == 0
    assert run("kv", "list", "beyond/b/").stdout == "beyond/b/2\n"
    assert run("kv", "get", "beyond/c").stdout == "1"


def test_pages_and_counts(run: Run) -> None:
    for name in ("1", "2", "a/x", "a/y"):
        run("kv", "put", f"pages/{name}", name)
    assert run("kv", "list", "pages/", "--count").stdout == "4\n"
    assert run("kv", "list", "pages/", "--count", "--separator", "/").stdout == "3\n"
    page = run("kv", "list", "pages/", "--limit", "2")
    assert (page.stdout, page.stderr) == (
        "pages/1\npages/2\n",
        "more keys follow: --after pages/2\n",
    )
    rest = run("kv", "list", "pages/", "--after", "pages/2", "-o", "json")
    assert [pair["key"] for pair in json.loads(rest.stdout)] == ["pages/a/x", "pages/a/y"]
    back = run("kv", "list", "pages/", "--reverse", "--limit", "1", "--separator", "/")
    assert back.stdout == "pages/a/\n"
