"""``kvnode login`` and ``logout``, with an auth method and a binding rule from the command line."""

import json
from pathlib import Path

import pytest

from kvnode.client.acl import Acl
from tests.cli.shared_nodes import Run
from tests.support.acl.logins import CONFIG, signed


@pytest.mark.integration
def test_login_writes_a_private_token_that_logout_revokes(
    admin: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    admin("acl auth-method create -name ci -type jwt -config -", stdin=json.dumps(CONFIG))
    assert "5m0s" in admin("acl auth-method update -name ci -max-token-ttl 5m").stdout
    rule = admin("acl binding-rule create -method ci -bind-name old").stdout.split()[1]
    admin(f"acl binding-rule update -id {rule[:8]} -bind-name web")
    assert "   BindName:     web\n" in admin("acl binding-rule list -method ci").stdout
    bearer, sink = tmp_path / "jwt", tmp_path / "token"
    login = f"login -method ci -bearer-token-file {bearer} -token-sink-file {sink}"
    bearer.write_text("not.a.jwt")
    admin(login, 2)
    assert list(tmp_path.iterdir()) == [bearer]
    bearer.write_text(signed() + "\r\n", encoding="utf-16")
    assert admin(login, token="an expired token").output == ""
    assert sink.stat().st_mode & 0o777 == 0o600
    assert "web (Datacenters" in admin(f"acl token read -self -token-file {sink}", token="").stdout
    with monkeypatch.context() as patch:  # a request for each author would be slow
        patch.setattr(Acl, "acl_get", None)
        change = json.loads(admin("changes --kind login -o json").stdout)["changes"][0]
    assert change["author_name"] == "token created via login"
    assert "not from a login" in admin("logout", 2).stderr
    admin("logout", token=sink.read_text())
    admin("acl token read -self", 2, token=sink.read_text())
    assert (
        admin("acl auth-method delete -name ci").stdout == 'Auth method "ci" deleted successfully\n'
    )


@pytest.mark.parametrize(
    ("option", "code"), [("--type", 2), ("--bearer-token-file", 2), ("--token-sink-file", 1)]
)
def test_unusable_option_is_named_before_the_login(
    admin: Run, tmp_path: Path, option: str, code: int
) -> None:
    (tmp_path / "jwt").write_text("a.b.c")
    files = f"--bearer-token-file {tmp_path}/jwt --token-sink-file {tmp_path}/token"
    assert option in admin(f"login --method m {files} {option} {tmp_path}/no/file", code).stderr
    assert [path.name for path in tmp_path.iterdir()] == ["jwt"]
