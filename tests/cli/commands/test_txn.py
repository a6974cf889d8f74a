"""``kvnode kv txn`` and ``kvnode kv get --recurse``."""

import json

import pytest

from tests.cli.shared_nodes import Run


def test_transaction_is_atomic(run: Run) -> None:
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
    ("text", "message"),
    [
        ("put txn/a my secret", "line 1: expected put KEY VALUE"),
        ("\nset secret", "line 2: unknown operation; expected one of put, cas"),
        ("cas txn/a secret 1", "line 1: INDEX must be a number"),
        ("put txn/a 'secret", "line 1: unterminated quote"),
    ],
)
def test_invalid_line_is_reported_without_quoting_it(run: Run, text: str, message: str) -> None:
    rejected = run("kv", "txn", stdin=text)
    assert rejected.exit_code == 2
    assert message in rejected.stderr
    assert "secret" not in rejected.stderr


def test_recurse_prints_a_tree(run: Run) -> None:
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
