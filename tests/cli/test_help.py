"""The output of ``--help``."""

import re
from typing import Any

import pytest
import typer.testing
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.cli.help import SECTIONS, format_help


def test_every_help_has_whole_option_names_and_no_type_notation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("COLUMNS", "60")
    pending: list[Any] = [typer.testing._get_command(app)]
    while pending:
        command = pending.pop()
        pending += getattr(command, "commands", {}).values()
        text = format_help(command, typer.Context(command, info_name="kvnode"))
        assert not re.search(r"<(bool|int|str)|x>=| · ", text), text
        options = [p for p in command.params if p.param_type_name == "option" and not p.hidden]
        assert all(name in text for option in options for name in option.opts), text


def test_examples_are_on_lines_of_their_own() -> None:
    lines = CliRunner().invoke(app, ["status", "-h"]).stdout.splitlines()
    assert lines[lines.index("Examples:") + 1 :][:2] == [
        "  kvnode status",
        "  kvnode status --watch",
    ]


def test_group_without_a_command_prints_its_help_and_fails() -> None:
    done = CliRunner().invoke(app, ["acl"])
    assert (done.exit_code, "Commands:" in done.stdout) == (2, True)


@pytest.mark.parametrize("path", SECTIONS)
def test_large_group_lists_every_command_under_its_task(path: str) -> None:
    text = CliRunner().invoke(app, [*path.split()[1:], "--help"]).stdout
    assert "Commands:" not in text, "add the new command to SECTIONS in kvnode/cli/help.py"
    listed = {
        title: " ".join(re.findall(r"^  (\S+)", rows, re.MULTILINE))
        for title, rows in re.findall(r"^(\S.*):\n((?:  .*\n)+)", text, re.MULTILINE)
        if title not in ("Examples", "Options")
    }
    assert list(listed.items()) == list(SECTIONS[path].items())


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ("kv put", "--output text|json"),
        ("kv put", "--cas N"),
        ("kv put", "--ttl DURATION"),
        ("bench", "--rate N"),
        ("completion", "One of bash, zsh, fish."),
    ],
)
def test_help_shows_the_kind_of_a_value(words: str, shown: str) -> None:
    assert shown in CliRunner().invoke(app, [*words.split(), "--help"]).stdout


def test_wrong_choice_is_reported_with_the_valid_ones() -> None:
    done = CliRunner().invoke(app, ["kv", "put", "-o", "jsn", "key", "value"])
    assert done.exit_code == 2
    assert "'-o': 'jsn' is not one of 'text', 'json'" in done.stderr
