"""The interpretation of a container's command."""

import pytest

from kvnode.cli.entry_point import program_of


@pytest.mark.parametrize(
    ("command", "program", "arguments"),
    [
        ("agent -dev", "entry", "agent -dev"),
        ("consul agent -dev", "consul", "agent -dev"),
        ("/bin/consul members", "consul", "members"),
        ("kvnode status", "kvnode", "status"),
        ("members", "entry", "members"),
        ("sync a b", "entry", "sync a b"),
        ("keygen", "consul", "keygen"),
        ("watch -type=nodes", "consul", "watch -type=nodes"),
        ("--version", "entry", "--version"),
        ("memebrs", "entry", "memebrs"),
        ("", "entry", ""),
    ],
)
def test_commands_take_precedence_over_programs(
    command: str, program: str, arguments: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.execvp", lambda *_: pytest.fail("a program was started"))
    assert program_of("entry", command.split()) == (program, arguments.split())


def test_other_program_replaces_the_process(monkeypatch: pytest.MonkeyPatch) -> None:
    started: list[tuple[str, list[str]]] = []
    monkeypatch.setattr("os.execvp", lambda *call: started.append(call))
    program_of("entry", ["sh", "-c", "true"])
    assert started == [("sh", ["sh", "-c", "true"])]
