"""Warnings about rules with patterns that are matched literally."""

import json

import pytest

from kvnode.server.core.acl.advice import warning_for
from kvnode.server.core.acl.rules import parse_rules
from tests.support.acl.client import AclClient
from tests.support.acl.teams import PATH, TEAM, status_of


@pytest.mark.parametrize(
    ("head", "advice"),
    [
        ('key "app/*"', 'key_prefix "app/" matches any ending'),
        ('key_prefix "app/**"', 'key_prefix "app/" matches any ending'),
        ('service "*"', 'service_prefix "" matches any ending'),
        ('key_prefix "teams/*/config/"', "write one rule for each name"),
        ('key_prefix "teams/{{.Name}}/"', "only a template fills in {{.Name}}"),
    ],
)
def test_pattern_in_a_policy_gives_a_warning(head: str, advice: str) -> None:
    warning = warning_for(parse_rules(head + ' { policy = "read" }'), is_template=False)
    assert (warning.startswith(head), warning.endswith(advice)) == (True, True), warning


async def test_rule_with_an_asterisk_is_stored_with_a_warning(acl_client: AclClient) -> None:
    async def warning(path: str, **fields: str) -> str:
        response = await acl_client.request("PUT", path, json.dumps(fields))
        assert response.status == 200
        return response.headers.get("x-kvnode-warning", "")

    assert not await warning("/v1/acl/policy", Name="plain", Rules='/* a* */ operator = "read"')
    assert not await warning(PATH + "team", Template=TEAM)
    assert "no wildcard" in await warning(PATH + "team", Template=TEAM.replace("locked/", "*"))
    odd = r'key "é\r\n*" { policy = "read" } key "a*" { policy = "write" }'
    assert r'key "\xe9\r\n*" has no' in await warning("/v1/acl/policy", Name="star", Rules=odd)
    secret = (await acl_client.make("token", Policies=[{"Name": "star"}]))["SecretID"]
    assert [await status_of(acl_client, secret, key) for key in ("a*", "ab")] == [200, 403]


def template_warning(heads: str, policy: str = "write") -> str:
    rules = [f'{head} {{ policy = "{policy}" }}' for head in heads.split(", ")]
    return warning_for(parse_rules("\n".join(rules).replace("@", "{{.Name}}")), is_template=True)


@pytest.mark.parametrize(
    ("heads", "shared"),
    [
        ('service "@", service "@-api"', 'service "shop-api"'),
        ('service "@-admin-api", service "@-api"', 'service "shop-admin-api"'),
        ('service "@-api", service "web-@"', 'service "web-shop-api"'),
        ('key_prefix "teams/@/", key_prefix "teams/test-@/"', 'key_prefix "teams/test-shop/"'),
        ('key_prefix "teams/@/", key "teams/owners/@"', 'key "teams/owners/shop"'),
        ('key_prefix "@/config/", key_prefix "teams/@/"', 'key_prefix "teams/config/"'),
    ],
)
def test_template_whose_expansions_overlap_gets_an_example(heads: str, shared: str) -> None:
    assert f"both grant {shared};" in template_warning(heads)
    assert template_warning(heads, "deny") == ""


@pytest.mark.parametrize(
    "heads",
    [
        'service "@-api", service "@-worker"',
        'service "@", service_prefix "@."',
        'service "@", node "@-api"',
        'service "@", service_prefix ""',
        'key_prefix "teams/@/", key_prefix "teams/@/public/", key_prefix "locks/@/"',
    ],
)
def test_template_that_keeps_names_apart_gets_no_warning(heads: str) -> None:
    assert template_warning(heads) == ""
