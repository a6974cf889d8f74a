"""The commands in the README work as written."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.cli.examples import run_example

README = (Path(__file__).parents[2] / "README.md").read_text()
IN_TABLE = re.compile(r"\| `((?:curl|kvnode|echo) [^`]*)` \|")
COMMANDS = [
    command.replace(r"\|", "|")
    for command in IN_TABLE.findall(README)
    if not command.startswith("kvnode kv changes")  # never exits
]


def at(address: str, text: str) -> str:
    """Point a command at the shared test node, and shorten benchmarks to half a second."""
    text = re.sub(r"(http://)?localhost:850[0-2]", address, text)
    return re.sub(r"(kvnode bench .*)-d \d+", r"\1-d 0.5", text)


@pytest.mark.integration
def test_readme_commands_succeed(cluster_of_one: str, tmp_path: Path) -> None:
    assert len(COMMANDS) > 15
    outputs = []
    for command in COMMANDS:
        text = at(cluster_of_one, command)
        done = run_example(text, {"KVNODE_HTTP_ADDR": cluster_of_one}, tmp_path)
        assert done.code == 0, (text, done)
        assert '"error"' not in done.stdout
        outputs.append(done.stdout.strip())
    assert {"hello", "postgres"} <= {*outputs}


def test_documented_commands_quote_glob_characters() -> None:
    """In zsh, an unquoted word with ? or * that matches no file is an error."""
    documents = [
        Path(__file__).parents[2] / "README.md",
        *Path(__file__).parents[2].glob("docs/**/*.md"),
    ]
    bare = [
        line
        for document in documents
        for line in IN_TABLE.sub(r"    \1 #", document.read_text()).splitlines()
        if re.match(r"(    |\$ )(curl|kvnode) ", line)
        and re.search(r"[?*\[]", re.sub(r"'[^']*(?:'|$)|\"[^\"]*\"|#.*", "", line))
    ]
    assert bare == []
