"""Templated policies: the permissions that they grant, and their API."""

from __future__ import annotations

import json

import pytest

from kvnode.acl.rules import parse_rules
from kvnode.acl.templates import NAME, TEMPLATES, rules_for
from tests.acl.conftest import AclClient
from tests.acl.test_login import CONFIG, login, prepare, signed

API = {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "api"}}


def test_template_rules_match_the_template_text() -> None:
    for name, template in TEMPLATES.items():
        assert tuple(rules_for(name, "x")) == parse_rules(template.text.replace(NAME, "x"))


async def register(ruled: AclClient, name: str, secret: str) -> int:
    body = json.dumps({"Name": name}).encode()
    return int((await ruled.ask("PUT", "/v1/agent/service/register", body, secret)).status)


async def test_token_or_role_gets_the_permissions_of_its_template(ruled: AclClient) -> None:
    token = await ruled.make("token", TemplatedPolicies=[API])
    expected = {"TemplateName": "builtin/service", "TemplateVariables": {"name": "api"}}
    assert token["TemplatedPolicies"] == [expected]
    await ruled.make("role", Name="api", TemplatedPolicies=[API])
    by_role = await ruled.make("token", Roles=[{"Name": "api"}])
    elsewhere = await ruled.make("token", TemplatedPolicies=[API | {"Datacenters": ["dc9"]}])
    for made, status in ((token, 200), (by_role, 200), (elsewhere, 403)):
        assert await register(ruled, "api", made["SecretID"]) == status
        assert await register(ruled, "web", made["SecretID"]) == 403


async def test_binding_rule_can_grant_a_templated_policy(ruled: AclClient) -> None:
    await prepare(ruled, CONFIG)
    rule = {"AuthMethod": "m", "BindType": "templated-policy", "BindName": "builtin/service"}
    made = await ruled.make("binding-rule", **rule, BindVars={"Name": "${value.team}"})
    assert made["BindVars"] == {"name": "${value.team}"}
    secret = (await login(ruled, signed())).json["SecretID"]
    assert await register(ruled, "red", secret) == 200
    assert await register(ruled, "blue", secret) == 403


@pytest.mark.parametrize(
    "policy",
    [
        {"TemplateName": "builtin/none"},
        {"TemplateName": "builtin/service"},
        API | {"TemplateVariables": {"Name": 'x" { policy = "write" } key_prefix "'}},
    ],
    ids=["unknown", "no name", "rules in the name"],
)
async def test_unknown_template_or_invalid_variable_is_rejected(
    ruled: AclClient, policy: object
) -> None:
    body = json.dumps({"TemplatedPolicies": [policy]}).encode()
    assert (await ruled.ask("PUT", "/v1/acl/token", body)).status == 500


async def test_templates_can_be_listed_read_and_previewed(ruled: AclClient) -> None:
    path = "/v1/acl/templated-policy"
    listed = (await ruled.ask("GET", "/v1/acl/templated-policies")).json
    assert (await ruled.ask("GET", f"{path}/name/builtin/dns")).json == listed["builtin/dns"]
    assert (await ruled.ask("GET", f"{path}/name/builtin/none")).status == 400
    tried = await ruled.ask("POST", f"{path}/preview/builtin/node", b'{"Name": "n1"}')
    assert 'node "n1"' in tried.json["Rules"]
    assert (await ruled.ask("POST", f"{path}/preview/builtin/node")).status == 500
