"""The commands in the README and the cheat sheet work as written."""

import os
import re
import shlex
import subprocess
import sys
from argparse import ArgumentParser
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from tests.support.examples import Ended, run_example
from tests.support.waiting import HANG_S

README = (Path(__file__).parents[2] / "README.md").read_text()
CHEAT_SHEET = (Path(__file__).parents[2] / "docs/reference/cheat-sheet.md").read_text()
IN_TABLE = re.compile(r"\| `((?:curl|kvnode|echo) [^`]*)` \|")
COMMANDS = [
    command.replace(r"\|", "|")
    for command in IN_TABLE.findall(CHEAT_SHEET)
    if not command.startswith("kvnode kv changes")  # never exits
]


def at(address: str, text: str) -> str:
    """Point a command at the shared test node, and shorten benchmarks to half a second."""
    text = re.sub(r"(http://)?localhost:850[0-2]", address, text)
    return re.sub(r"(kvnode bench .*)-d \d+", r"\1-d 0.5", text)


def curl(words: list[str]) -> Ended:
    """Send the request that curl would send. An unknown option or an error status fails the test."""
    parser = ArgumentParser()
    parser.add_argument("url")
    parser.add_argument("-X")
    parser.add_argument("-d", type=str.encode)
    options = parser.parse_args(words)
    with urlopen(Request(options.url, options.d, method=options.X), timeout=HANG_S) as response:
        return Ended(0, response.read().decode(), "")


def run_without_a_shell(command: str, variables: dict[str, str], folder: Path) -> Ended:
    match shlex.split(command):
        case ["curl", *words]:
            return curl(words)
        case ["echo", typed, "|", *words]:
            return run_example(shlex.join(words), variables, folder, typed + "\n")
        case ["kvnode", "lock", name, "echo", text]:
            echo = [sys.executable, "-c", f"print({text!r})"]
            done = subprocess.run(
                [sys.executable, "-m", "kvnode", "lock", name, *echo],
                env=os.environ | variables, capture_output=True, text=True, check=False,
            )  # fmt: skip
            return Ended(done.returncode, done.stdout, done.stderr)
    return run_example(command, variables, folder)


@pytest.mark.slow
@pytest.mark.usefixtures("counted_bench")
def test_cheat_sheet_commands_succeed(cluster_of_one: str, tmp_path: Path) -> None:
    assert len(COMMANDS) > 15
    outputs = []
    for command in COMMANDS:
        text = at(cluster_of_one, command)
        done = run_without_a_shell(text, {"KVNODE_HTTP_ADDR": cluster_of_one}, tmp_path)
        assert done.code == 0, (text, done)
        assert '"error"' not in done.stdout
        outputs.append(done.stdout.strip())
    assert {"hello", "postgres", "mine"} <= {*outputs}


@pytest.mark.slow
def test_quick_start_prints_what_it_shows(
    cluster_of_one: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    variables = {"KVNODE_HTTP_ADDR": cluster_of_one}
    deregister = "kvnode services deregister --id web"  # other tests share the node
    request.addfinalizer(lambda: run_example(deregister, variables, tmp_path))
    local = README.partition("helm install")[0]
    requests = re.findall(r"^curl (.*)", at(cluster_of_one, local), re.MULTILINE)
    assert [curl(shlex.split(each)).stdout.strip() for each in requests] == ["stored", "hello"]
    output = ""
    for command, shown in re.findall(r"^\$ (kvnode .*)\n((?:[^$`].*\n)*)", README, re.MULTILINE):
        done = run_without_a_shell(command, variables, tmp_path)
        output = done.stdout + done.stderr
        assert done.code == 0, (command, done)
        assert {*shown.splitlines()} <= {*output.splitlines()}
    (undo,) = re.findall(r"to undo: (kvnode kv undo \d+ demo/)", output)
    done = run_without_a_shell(undo, variables, tmp_path)
    assert done.code == 0, done
    assert "restored 2 keys, deleted 0" in (done.stdout + done.stderr).splitlines()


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
