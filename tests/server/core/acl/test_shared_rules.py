"""The token cache is limited by the number of its rules, and counts equal sets once."""

import pytest

from kvnode.server.core.acl import shared_rules
from tests.support.acl.client import AclClient, secret_for

RULES = 5


async def cached_tokens(acl_client: AclClient, teams: list[int]) -> int:
    """Use a new token of each team twice, and return how many of these tokens the node retains."""
    secrets = {}
    for team in teams:
        lines = [f'key "{team}/{n}" {{ policy = "write" }}' for n in range(RULES)]
        secrets[await secret_for(acl_client, "\n".join(lines))] = team
    for secret, team in [*secrets.items()] * 2:
        assert (await acl_client.request("PUT", f"/v1/kv/{team}/0", secret=secret)).status == 200
        assert (
            await acl_client.request("PUT", f"/v1/kv/{team + 1}/0", secret=secret)
        ).status == 403
    access = acl_client.node.server.access
    return len(secrets.keys() & {*access._token_cache, *access._unverified})


@pytest.mark.parametrize(
    ("rules_max", "teams", "expected"),
    [
        pytest.param(12 * RULES, [*range(20)], 12, id="different rules"),
        pytest.param(12 * RULES, [*range(9)] * 3, 27, id="equal rules"),
        pytest.param(1, [*range(6)], 6, id="a few huge sets"),
    ],
)
async def test_cached_tokens_stay_within_the_limit_on_rules(
    acl_client: AclClient,
    monkeypatch: pytest.MonkeyPatch,
    rules_max: int,
    teams: list[int],
    expected: int,
) -> None:
    monkeypatch.setattr(shared_rules, "RULES_MAX", rules_max)
    assert await cached_tokens(acl_client, teams) == expected
