"""``kvnode kv grep`` against a running node."""

import json

import pytest

from kvnode.cli.commands import grep
from tests.cli.shared_nodes import Run


def test_names_and_lines_are_printed(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(grep, "_PAGE_KEYS", 1)
    for key, value in (("a", "port=1\nhost=DB.1"), ("b", "dbx1"), ("db.1", "-")):
        run("kv", "put", f"grep/{key}", value)
    assert run("kv", "grep", "db.1", "grep/").stdout == "grep/b:1:dbx1\ngrep/db.1\n"
    assert run("kv", "grep", "-i", "-l", "-F", "db.1", "grep/").stdout == "grep/a\ngrep/db.1\n"
    assert run("kv", "grep", "--only", "names", "db", "grep/").stdout == "grep/db.1\n"
    assert run("kv", "grep", "^host", "grep/").stdout == "grep/a:2:host=DB.1\n"
    (found,) = json.loads(run("kv", "grep", "-o", "json", "x1", "grep/").stdout)
    assert found["lines"] == [{"number": 1, "before": "db", "match": "x1", "after": ""}]


def test_no_match_differs_from_an_error_and_from_an_incomplete_search(run: Run) -> None:
    run("kv", "put", "grep-large", "a" * 300_000)
    missed = run("kv", "grep", "z", "grep-large")
    assert (missed.exit_code, missed.stderr) == (1, "kvnode: no match under grep-large\n")
    assert "'grep-large' is too large" in run("kv", "grep", "a.*z", "grep-large").stderr
    invalid = run("kv", "grep", "(")
    assert (invalid.exit_code, "missing closing )" in invalid.stderr) == (2, True)
