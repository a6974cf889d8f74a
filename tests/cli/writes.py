"""Finds the last write, and the command that undoes it."""

import json
import re
import shlex

from typer.testing import Result

from tests.cli.shared_nodes import Run


def last_write(run: Run) -> str:
    return str(json.loads(run("kv", "log", "-n", "1", "-o", "json").stdout)["writes"][0]["index"])


def hinted_undo(done: Result) -> list[str]:
    if done.stdout.startswith("{"):
        return shlex.split(json.loads(done.stdout)["undo"])[1:]
    return shlex.split(re.findall(r"to undo: kvnode (.*)", done.stderr)[0])


def undo_line(run: Run, *prefix: str) -> str:
    """Return the line with which a command offers to undo the last write."""
    return f"to undo: kvnode kv undo {shlex.join([last_write(run), *prefix])}\n"
