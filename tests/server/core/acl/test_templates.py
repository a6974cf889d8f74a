"""Templated policies: the permissions that they grant, and their API."""

import json

import pytest

from kvnode.server.core.acl.rules import parse_rules
from kvnode.server.core.acl.templates import NAME, TEMPLATES, expand
from tests.support.acl.client import AclClient
from tests.support.acl.logins import CONFIG, login, prepare, signed

API = {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "api"}}


def test_template_rules_match_the_template_text() -> None:
    for template in TEMPLATES.values():
        expanded = tuple(expand(parse_rules(template.text), "x"))
        assert expanded == parse_rules(template.text.replace(NAME, "x"))


async def register(acl_client: AclClient, name: str, secret: str) -> int:
    body = json.dumps({"Name": name}).encode()
    return int((await acl_client.request("PUT", "/v1/agent/service/register", body, secret)).status)


async def test_token_or_role_gets_the_permissions_of_its_template(acl_client: AclClient) -> None:
    token = await acl_client.make("token", TemplatedPolicies=[API])
    expected = {"TemplateName": "builtin/service", "TemplateVariables": {"name": "api"}}
    assert token["TemplatedPolicies"] == [expected]
    await acl_client.make("role", Name="api", TemplatedPolicies=[API])
    by_role = await acl_client.make("token", Roles=[{"Name": "api"}])
    elsewhere = await acl_client.make("token", TemplatedPolicies=[API | {"Datacenters": ["dc9"]}])
    here = await acl_client.make("token", TemplatedPolicies=[API | {"Datacenters": ["DC1"]}])
    for made, status in ((token, 200), (by_role, 200), (elsewhere, 403), (here, 200)):
        assert await register(acl_client, "api", made["SecretID"]) == status
        assert await register(acl_client, "web", made["SecretID"]) == 403


async def test_binding_rule_can_grant_a_templated_policy(acl_client: AclClient) -> None:
    await prepare(acl_client, CONFIG)
    rule = {"AuthMethod": "m", "BindType": "templated-policy", "BindName": "builtin/service"}
    created = await acl_client.make("binding-rule", **rule, BindVars={"Name": "${value.team}"})
    assert created["BindVars"] == {"name": "${value.team}"}
    secret = (await login(acl_client, signed())).json["SecretID"]
    assert await register(acl_client, "red", secret) == 200
    assert await register(acl_client, "blue", secret) == 403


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
    acl_client: AclClient, policy: object
) -> None:
    body = json.dumps({"TemplatedPolicies": [policy]}).encode()
    assert (await acl_client.request("PUT", "/v1/acl/token", body)).status == 500


async def test_templates_can_be_listed_read_and_previewed(acl_client: AclClient) -> None:
    path = "/v1/acl/templated-policy"
    listed = (await acl_client.request("GET", "/v1/acl/templated-policies")).json
    assert (await acl_client.request("GET", f"{path}/name/builtin/dns")).json == listed[
        "builtin/dns"
    ]
    assert (await acl_client.request("GET", f"{path}/name/builtin/none")).status == 400
    tried = await acl_client.request("POST", f"{path}/preview/builtin/node", b'{"Name": "n1"}')
    assert 'node "n1"' in tried.json["Rules"]
    assert (await acl_client.request("POST", f"{path}/preview/builtin/node")).status == 500
