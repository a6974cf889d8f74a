"""The precedence of the sources of an ACL token."""

from pathlib import Path

import pytest

from kvnode.client.environment import Environment
from tests.cli.shared_nodes import Run


def test_token_options_override_a_management_token_in_the_environment(
    admin: Run, tmp_path: Path
) -> None:
    for content in ("anonymous\n", ""):
        (tmp_path / "token").write_text(content)
        assert "Permission denied" in admin(f"kv put -token-file {tmp_path}/token a 1", 2).stderr
    denial = admin("kv put --token '' a 1", 2).stderr
    assert "Permission denied; the token lacks key:write" in denial
    assert "No such file" in admin(f"kv put -token-file {tmp_path}/missing a 1", 2).stderr


def test_each_source_overrides_the_earlier_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    options = {}
    for source in (
        "CONSUL_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE", "KVNODE_HTTP_TOKEN_FILE", "KVNODE_HTTP_TOKEN",
        "token_file", "token",
    ):  # fmt: skip
        Path(source).write_text(source)
        if source.isupper():
            monkeypatch.setenv(source, source)
        else:
            options[source] = source
        assert Environment(options).token() == source
