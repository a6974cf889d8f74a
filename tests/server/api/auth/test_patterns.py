"""Binding rules that select groups by a pattern, and the explanation of a login."""

import json
from typing import Any

import pytest
from structlog.testing import capture_logs

from kvnode.server.api.auth import bindings
from kvnode.server.api.auth.identity import Identity
from kvnode.server.api.backup.archive import state
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.models import TEMPLATED, BindingRule
from kvnode.server.core.acl.rules import parse_stored_rules
from tests.support.acl.client import AclClient, secret_for, start_with_acls
from tests.support.acl.logins import CONFIG, login, signed
from tests.support.acl.teams import define, link

RULE = {
    "AuthMethod": "m", "BindType": TEMPLATED, "BindName": "team",
    "BindVars": {"Name": "${list.groups}"}, "BindPattern": "/(.+)",
}  # fmt: skip


@pytest.fixture
async def admin(acl_client: AclClient) -> AclClient:
    await define(acl_client)
    await acl_client.make("auth-method", Name="m", Type="jwt", Config=CONFIG)
    return acl_client


@pytest.mark.parametrize(
    ("pattern", "groups", "teams"),
    [
        (
            "/(.+)",
            ["/shop", "/Bank", "/a/b", "x/c", "/d\n", "/\u212a", "/..", "Everyone"],
            ["shop"],
        ),
        (r"(.+)@a\.com", ["shop@a.com", "bank@a.com.example"], ["shop"]),
        ("(shop|shop-eu)", ["shop-eu", "shop-us"], ["shop-eu"]),
        ("all|t-(.*)", ["all", "t-"], []),
        ("", ["/shop", "Everyone", "Domain Users"], ["everyone"]),
    ],
)
def test_pattern_matches_whole_groups_and_converts_nothing(
    pattern: str, groups: list[str], teams: list[str]
) -> None:
    rule = BindingRule(
        "", "m", TEMPLATED, "team", bind_variable="${list.groups}", bind_pattern=pattern
    )
    outcome = bindings.evaluate(rule, "jwt", Identity({"list": {"groups": groups}}, {}))
    assert [each.variable for each in outcome.bindings] == teams
    assert len(outcome.skipped) == len(groups) - len(teams)


async def test_pattern_applies_to_a_single_claim(admin: AclClient) -> None:
    await admin.make("binding-rule", **RULE | {"BindVars": {"Name": "eu-${value.team}"}})
    assert (await login(admin, signed(team="/shop"))).json["TemplatedPolicies"] == [link("eu-shop")]
    assert (await login(admin, signed(team=None))).text == "Permission denied"


async def test_pattern_that_cannot_give_a_name_is_rejected(admin: AclClient) -> None:
    for fields, message in (
        ({"BindPattern": "/.+"}, "one capturing group"),
        ({"BindPattern": "(a)(b)"}, "one capturing group"),
        ({"BindPattern": "("}, "missing closing"),
        ({"BindVars": {"Name": "shop"}}, "one claim"),
        ({"BindVars": {"Name": "${value.team}-${list.groups}"}}, "one claim"),
        ({"BindVars": None, "BindType": "role"}, "one claim"),
    ):
        assert (
            message
            in (await admin.request("PUT", "/v1/acl/binding-rule", json.dumps(RULE | fields))).text
        )


async def test_denial_and_log_name_the_skipped_groups_but_not_the_rule(admin: AclClient) -> None:
    await admin.make("binding-rule", **RULE)
    with capture_logs() as lines:
        denied = await login(admin, signed(groups=["Everyone", "/Shop", *"abcdefghij"]))
    assert denied.status == 403
    assert '"Everyone" does not match the pattern, "/Shop" gives no valid name' in denied.text
    assert denied.text.endswith("and 2 more")
    assert RULE["BindPattern"] not in denied.text
    assert denied.text in [line.get("reason") for line in lines]


async def test_explanation_needs_acl_read_and_agrees_with_the_login(admin: AclClient) -> None:
    await admin.make("binding-rule", **RULE)
    await admin.make(
        "binding-rule",
        AuthMethod="m",
        BindType="role",
        BindName="gone",
        Selector="ops in list.groups",
    )
    reader = await secret_for(admin, 'acl = "read"')
    index = admin.node.replica.store.applied_index

    async def explain(secret: str = reader, **fields: Any):
        body = json.dumps({"AuthMethod": "m"} | fields)
        return await admin.request("POST", "/v1/acl/login/explain", body, secret)

    claims = {"team": "red", "groups": ["/shop", "Everyone"]}
    explanation = (await explain(Claims=claims)).json
    assert explanation == (await explain(BearerToken=signed(**claims))).json
    assert (explanation["WritablePrefixes"], explanation["Error"]) == (["teams/shop/"], "")
    rules = {rule["BindName"]: rule for rule in explanation["Rules"]}
    assert rules["team"]["Skipped"] == [
        {"Value": "Everyone", "Reason": "does not match the pattern"}
    ]
    assert rules["gone"]["Reason"] == "the selector does not match"

    denied = (await explain(Claims={"groups": ["ops"]})).json
    assert denied["Missing"] == ["gone"]
    assert denied["Error"] == (await login(admin, signed(groups=["ops"]))).text
    assert (await explain("", Claims=claims)).status == 403
    for fields in ({}, {"AccessorID": "x"}, {"BearerToken": "x"}, {"Claims": {"team": {}}}):
        assert (await explain(**fields)).status == 400
    assert (await admin.request("POST", "/v1/acl/login/check-provider", "{}", reader)).status == 403
    assert admin.node.replica.store.applied_index == index


async def test_restore_keeps_a_pattern(admin: AclClient, start) -> None:
    rule = await admin.make("binding-rule", **RULE)
    archive = (await admin.request("GET", "/v1/snapshot")).body
    other = await start_with_acls(start)
    assert (await other.request("PUT", "/v1/snapshot", archive)).status == 200
    assert (await other.request("GET", "/v1/acl/binding-rules")).json == [rule]


async def test_reader_that_ignores_the_pattern_grants_nothing(
    admin: AclClient, start, monkeypatch
) -> None:
    await admin.make("binding-rule", **RULE)
    archive = (await admin.request("GET", "/v1/snapshot")).body
    extra = state.extra
    monkeypatch.setattr(
        state, "extra", lambda fields: {} if b"BindType" in fields else extra(fields)
    )
    other = await start_with_acls(start)
    assert (await other.request("PUT", "/v1/snapshot", archive)).status == 200
    assert "requires_a_newer_kvnode" in (await login(other, signed(groups=["Everyone"]))).text


def test_writable_prefixes_are_the_outermost_that_no_rule_denies() -> None:
    levels = (
        "a/ write",
        "a/b/ write",
        "a/c/ deny",
        "a/c/d/ write",
        "e/ read",
        "f/ write",
        "f/ deny",
    )
    text = "\n".join('key_prefix "{}" {{ policy = "{}" }}'.format(*each.split()) for each in levels)
    rules = parse_stored_rules(text).rules
    assert Authorizer(rules, default_allow=False).writable_prefixes() == [b"a/", b"a/c/d/"]
    assert Authorizer((), default_allow=True).writable_prefixes() == [b""]


async def test_pattern_survives_a_client_that_does_not_know_it(admin: AclClient) -> None:
    rule = await admin.make("binding-rule", **RULE)
    path, pattern = f"binding-rule/{rule['ID']}", rule.pop("BindPattern")
    assert (await admin.make(path, **rule | {"Description": "new"}))["BindPattern"] == pattern
    older = json.dumps(rule | {"BindVars": None})
    assert "BindPattern" in (await admin.request("PUT", f"/v1/acl/{path}", older)).text
    assert (await login(admin, signed(groups=["Everyone"]))).status == 403
    await admin.make(path, **rule, bindpattern="")
    assert (await login(admin, signed(groups=["Everyone"]))).status == 200


@pytest.mark.parametrize(
    "fields", [{"BindVars": {"Name": "shop"}}, {"BindVars": None, "BindType": "role"}]
)
async def test_pattern_is_removed_with_its_claim(admin: AclClient, fields: dict[str, Any]) -> None:
    rule = await admin.make("binding-rule", **RULE)
    del rule["BindPattern"]
    assert "BindPattern" not in await admin.make(f"binding-rule/{rule['ID']}", **rule | fields)
