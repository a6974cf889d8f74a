"""Every ``kvnode`` command line in the documentation parses, including those that no test can run."""

import re
import shlex
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from itertools import takewhile
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest
import typer
import typer.main

from kvnode.cli.app import app
from kvnode.errors import SettingError
from kvnode.server.config.flags import read_flags
from kvnode.server.config.notices import ConfigNotices
from scripts.cli_docs import all_examples
from tests.support.procedures import BLOCK

ROOT: Final = Path(__file__).parents[2]
PAGES: Final = sorted([
    *ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("helm/*/*.md"), *ROOT.glob("k8s/*.md"),
])  # fmt: skip
COMMANDS: Final = typer.main.get_command(app)

_PROGRAM: Final = re.compile(
    r"""(?: ^\ * | \$\ | \$\( | [|;&]\ | \ --\ | \b[A-Z_]+=\S*\ | /bin/ | docker\ exec\ \w+\ )
    kvnode\ (?=[a-z-])""",
    re.MULTILINE | re.VERBOSE,
)
"""Matches ``kvnode`` where a shell would take it as the name of a program."""
_PLACEHOLDER: Final = re.compile(r"[A-Z][A-Z_]*(\.\.\.)?|.*[…$].*")


class CommandLine(NamedTuple):
    """The words after ``kvnode``."""

    words: list[str]
    is_complete: bool
    """False in a sentence, which may name a command or an option without its values."""


def command_lines(page: str) -> Iterator[CommandLine]:
    """Yield the command lines in the shell blocks and the code spans of a Markdown page."""
    for block in BLOCK.finditer(page):
        if block["language"] in (None, "", "sh", "console", "text"):
            yield from _in_script(block["fenced"] or block["indented"], is_complete=True)
    for span in re.findall(r"`([^`]+)`", BLOCK.sub("", page)):
        script = " ".join(span.split()).replace(r"\|", "|")
        yield from _in_script(script, is_complete=False)


def _in_script(script: str, *, is_complete: bool) -> Iterator[CommandLine]:
    script = script.replace("\\\n", " ")
    script = re.sub(r"\$\((?!kvnode )[^()]*\)", "$OUTPUT", script)
    script = re.sub(r"<[a-z][a-z ]*>", "$PLACEHOLDER", script)
    for program in _PROGRAM.finditer(script):
        lexer = shlex.shlex(script[program.end() :], posix=True, punctuation_chars="();<>|&\n")
        lexer.whitespace = " "
        lexer.whitespace_split = True
        lexer.commenters = ""
        words = list(takewhile(lambda word: not re.fullmatch(r"[();<>|&\n]+|#", word), lexer))
        is_abridged = words[-1] == "…"
        yield CommandLine(words[:-1] if is_abridged else words, is_complete and not is_abridged)


def problem(line: CommandLine) -> str:
    """Return the reason why a command line is a usage error, or an empty string. Nothing is run."""
    messages = StringIO()
    try:
        with redirect_stdout(StringIO()), redirect_stderr(messages):
            _parse(line.words)
    except typer.Exit:
        reason = messages.getvalue()
    except SettingError as error:
        reason = str(error)
    except Exception as error:
        if not hasattr(error, "format_message"):
            raise
        reason = error.format_message()
    else:
        return ""
    is_only_incomplete = re.search(r"^Missing |(needs|requires) (a value|an argument)", reason)
    return "" if is_only_incomplete and not line.is_complete else reason


def _parse(words: list[str]) -> None:
    if words[0] == "dev" and "--" in words:
        at = words.index("--")
        _parse_agent_flags(words[at + 1 :])
        words = words[:at]
    command: Any = COMMANDS
    context = typer.Context(command, info_name="kvnode")
    while hasattr(command, "commands") and words and not words[0].startswith("-"):
        name, command, words = command.resolve_command(context, words)
        context = typer.Context(command, parent=context, info_name=name, **command.context_settings)
    if context.command_path == "kvnode agent":
        _parse_agent_flags(words)
    elif words or not hasattr(command, "commands"):
        command.parse_args(context, [_filled(word) for word in words])


def _parse_agent_flags(words: list[str]) -> None:
    if words != ["--help"]:
        findings = ConfigNotices()
        read_flags([_filled(word) for word in words], findings)
        if findings.errors:
            raise SettingError("\n".join(findings.errors))


def _filled(word: str) -> str:
    """Replace a placeholder with a value that suits strings, numbers and durations."""
    if word == "SHELL":
        return "bash"
    return "1" if not word.startswith("-") and _PLACEHOLDER.fullmatch(word) else word


def problems(page: str) -> list[str]:
    return [
        f"kvnode {shlex.join(line.words)}: {reason}"
        for line in command_lines(page)
        if (reason := problem(line))
    ]


def test_documented_commands_parse() -> None:
    pages = {page.relative_to(ROOT): page.read_text() for page in PAGES}
    assert sum(len(list(command_lines(text))) for text in pages.values()) > 500
    wrong = [f"{name}: {each}" for name, text in pages.items() for each in problems(text)]
    assert not wrong, "\n".join(wrong)


def test_examples_of_the_help_texts_parse() -> None:
    examples = all_examples()
    assert len(examples) > 100
    assert problems("\n".join(["```sh", *examples, "```"])) == []


@pytest.mark.parametrize(
    "page",
    [
        "```console\n$ kvnode acl token clone ACCESSOR_ID\n```",
        "```console\nn1$ sudo /opt/kvnode/bin/kvnode operator recovr\n```",
        "```sh\nkubectl exec kv-0 -- kvnode kv get \\\n  --recursive-ly a\n```",
        "Run:\n\n    kvnode kv put\n",
        "Run:\n\n    kvnode agent --bootstrap-expected 3\n",
        "Run:\n\n    kvnode dev -- --bootstrap-expected 3\n",
        "Run:\n\n    id=$(kvnode session lst)\n",
        "Run `kvnode kv log --writer Ada`.",
        "| `echo a \\| kvnode kv transact` |",
    ],
)
def test_wrong_command_is_reported(page: str) -> None:
    assert len(problems(page)) == 1


def test_sentence_may_omit_values() -> None:
    assert problems("Run `kvnode kv put`, `kvnode acl` or `kvnode kv log --author`.") == []
