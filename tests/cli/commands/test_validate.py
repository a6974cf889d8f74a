"""``kvnode validate``."""

from __future__ import annotations

from pathlib import Path

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app


@pytest.mark.parametrize(
    ("name", "text", "code", "message"),
    [
        ("a.toml", "http_port = 1", 0, "Configuration is valid!"),
        ("a.toml", "http_prot = 1", 1, "did you mean http_port?"),
        ("a.toml", 'log-level = "info"', 1, "did you mean log_level?"),
        ("a.toml", 'retry_join_wan = ["a"]', 0, "has no effect"),
        ("a.toml", "unheard_of = 1", 0, "has no effect"),
        ("a.hcl", "bootstrap_expcet = 3", 0, "did you mean bootstrap_expect?"),
        ("a.hcl", "service { port = 1 }", 1, "Missing service name"),
        ("a.json", "{", 1, "cannot be read"),
        ("other/a.json", None, 1, "no such file"),
    ],
)
def test_file_is_validated(
    tmp_path: Path, name: str, text: str | None, code: int, message: str
) -> None:
    if text is not None:
        (tmp_path / name).write_text(text)
    done = CliRunner().invoke(app, ["validate", str(tmp_path / name)])
    assert (done.exit_code, message in done.output) == (code, True), done.output


def test_every_invalid_definition_is_reported(tmp_path: Path) -> None:
    (tmp_path / "a.hcl").write_text("service { port = 1 }")
    (tmp_path / "b.hcl").write_text("service { port = 2 }")
    done = CliRunner().invoke(app, ["validate", str(tmp_path)])
    assert (done.exit_code, done.output.count("Missing service name")) == (1, 2), done.output
