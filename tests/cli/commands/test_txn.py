"""``kvnode kv txn`` and ``kvnode kv get --recurse``."""

from __future__ import annotations

import json

import pytest

from tests.cli.conftest import Run


def test_all_or_nothing(run: Run) -> None:
    lines = """
        # a comment
        check-missing txn/a
        put txn/a 'two words'
        put txn/b/c "a\u2028b"
        get txn/a
    """
    done = run("kv", "txn", stdin=lines)
    assert done.exit_code == 0, done.stderr
    assert "two words" in done.stdout
    again = run("kv", "txn", stdin=lines)
    assert again.exit_code == 1
    assert "nothing was changed: operation 0" in again.stderr
    read = run("kv", "txn", "-o", "json", stdin='[{"KV":{"Verb":"get","Key":"txn/a"}}]')
    assert [pair["value"] for pair in json.loads(read.stdout)] == ["two words"]


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("put txn/a my secret", "line 1 is not put KEY VALUE"),
        ("\nset secret", "line 2 begins with none of put, cas"),
        ("cas txn/a secret 1", "line 1: INDEX is a number"),
        ("put txn/a 'secret", "line 1: a quote has no end"),
    ],
)
def test_a_line_that_is_no_operation_is_named_and_not_repeated(
    run: Run, text: str, told: str
) -> None:
    refused = run("kv", "txn", stdin=text)
    assert refused.exit_code == 2
    assert told in refused.stderr
    assert "secret" not in refused.stderr


def test_a_tree(run: Run) -> None:
    for key, value in (("tree/a", "1"), ("tree/b/c", "2\n3"), ("tree/b/d/e", ""), ("tree/b", "x")):
        assert run("kv", "put", key, value).exit_code == 0
    assert run("kv", "get", "--recurse", "tree/").stdout.splitlines() == [
        "tree/",
        "├── a = 1",
        "├── b = x",
        "└── b/",
        "    ├── c = 2\\n3",
        "    └── d/",
        "        └── e = ",
    ]
    assert len(json.loads(run("kv", "get", "--recurse", "tree/b", "-o", "json").stdout)) == 3
    assert run("kv", "get", "--recurse", "no/such/").exit_code == 1
    assert "tree/" in run("kv", "get", "--recurse").stdout
    assert run("kv", "get").exit_code == 2
