"""``session destroy --all``, which the way back runs against both programs."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from kvnode.cli.commands import session
from kvnode.client import KvnodeClient
from tests.suites.migration.api import Api
from tests.suites.migration.pair import invoke, kvnode_node

pytestmark = pytest.mark.integration


@pytest.fixture
def new(tmp_path: Path) -> Iterator[Api]:
    with kvnode_node(tmp_path, {"node_name": "web1"}, "--dev") as api:
        yield api


@pytest.mark.parametrize("side", ["old", "new"])
def test_command_fails_only_if_sessions_may_be_hidden(
    request: pytest.FixtureRequest, side: str
) -> None:
    api: Api = request.getfixturevalue(side)
    everywhere = 'session_prefix "" { policy = "write" }'
    nodes = 'node_prefix "" { policy = "read" }'
    cases = [
        ("", 2),
        ('session "db1" { policy = "write" }', 2),
        (f'{everywhere} {nodes} session "web1" {{ policy = "deny" }}', 2),
        (everywhere, 0),
        (f'{nodes} session "web1" {{ policy = "write" }}', 0),
    ]
    for number, (rules, code) in enumerate(cases):
        api("PUT", "session/create", {"TTL": "1h"})
        secret = api.create_token(f"p{number}", rules)["SecretID"] if rules else ""
        result = invoke(Api(api.url, secret), "session", "destroy", "--all")
        assert (result.exit_code, bool(api("GET", "session/list"))) == (code, code != 0), rules
        assert ("ACLs may hide others" in result.stderr) == (code != 0)


@pytest.mark.parametrize(("node", "code"), [("web1", 0), ("db1", 2)])
def test_new_session_fails_the_command_only_if_it_is_hidden(
    new: Api, monkeypatch: pytest.MonkeyPatch, node: str, code: int
) -> None:
    new("PUT", "catalog/register", {"Node": "db1", "Address": "127.0.0.6"})
    secret = new.create_token("web", 'session "web1" { policy = "write" }')["SecretID"]
    may_hide_sessions = session.may_hide_sessions

    async def check_after_traffic(kv: KvnodeClient) -> bool:
        for name in ("web1", node):
            new("PUT", "session/create", {"Node": name, "NodeChecks": []})
        return await may_hide_sessions(kv)

    monkeypatch.setattr(session, "may_hide_sessions", check_after_traffic)
    assert invoke(Api(new.url, secret), "session", "destroy", "--all").exit_code == code


def test_filter_destroys_nothing_on_a_server_without_creators(old: Api) -> None:
    session_id = old("PUT", "session/create", {"TTL": "1h"})["ID"]
    result = invoke(old, "session", "destroy", "--address", "127.0.0.1", "--yes")
    assert (result.exit_code, "require a kvnode server" in result.stderr) == (2, True), (
        result.stderr
    )
    assert old("GET", f"session/info/{session_id}")
