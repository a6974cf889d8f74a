"""Selectors and bind names. The same tables run against kvnode and against a real Consul."""

import json
import uuid

import jwt
import pytest

from kvnode.server.core.acl.models import BindingRule, put
from kvnode.server.core.store.commands.acl import AclWrite
from tests.support.acl.logins import CONFIG, jwt_of, login, signed
from tests.support.consul import consul
from tests.support.http.endpoint import MANAGEMENT

__all__ = ["consul"]

MAPPED = CONFIG | {"ClaimMappings": {"x": "x"}, "ListClaimMappings": {"l": "l"}}
CLAIMS = {
    "absent": {},
    "null": {"x": None, "l": None},
    "empty": {"x": "", "l": []},
    "a": {"x": "a", "l": ["a"]},
    "b": {"x": "b", "l": [""]},
    "scalar": {"x": 1.5, "l": "a"},
}
SELECTED = {
    '"x" in value': "empty a b scalar",
    '"x" not in value': "absent null",
    'value.x == ""': "empty",
    "value.x == a": "a",
    "value.x != a": "absent null empty b scalar",
    'value.x != "!= "': "absent null empty a b scalar",
    'not value.x != ""': "empty",
    "value.x == 1": "scalar",
    "a in value.x": "a",
    '"" in value.x': "empty a b scalar",
    "value.x not matches a": "absent null empty b scalar",
    "value is empty": "absent null",
    "l in list": "empty a b scalar",
    "list.l is empty": "absent null empty b",
    "a in list.l": "a scalar",
    "a not in list.l": "absent null empty b",
    '"" in list.l': "",
}
STRICTER_THAN_CONSUL = {'value.x != ""': "a b scalar", 'value.x matches "^a$"': "a"}
"""Consul also selects a token without the claim."""
BIND_NAMES = [
    ("service", "${value.x}", "Web", "web"),
    ("service", "s${ value.x }", None, "s"),
    ("service", "${value.x}", None, 500),
    ("service", "${value.x}", ["a"], 500),
    ("node", "${value.x}", "a b", 500),
    ("role", "team-${value.x}", "RED", "team-red"),
    ("role", "Team-${value.x}", "red", "team-red"),
    ("role", "team-${value.x}", "blue", 403),
    ("role", "team-${value.x}", "r d", 500),
]


@pytest.fixture
def consul_settings():
    return {"acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": MANAGEMENT}}}


def bearer(claims: dict) -> str:
    """Sign claims without dropping those that are null."""
    usual = jwt.decode(signed(), options={"verify_signature": False})
    return jwt_of(usual | claims)


async def log_in_with_rule(wire, claims: list[dict], **rule):
    """Create a method with one rule, and return the response to a login with each set of claims."""

    async def put_json(path, body):
        headers = {"X-Consul-Token": MANAGEMENT}
        response = await wire("PUT", f"/v1/acl/{path}", json.dumps(body).encode(), headers=headers)
        assert response.status == 200, response.body

    name = uuid.uuid4().hex
    await put_json("auth-method", {"Name": name, "Type": "jwt", "Config": MAPPED})
    await put_json("binding-rule", {"AuthMethod": name, **rule})
    bodies = [{"AuthMethod": name, "BearerToken": bearer(each)} for each in claims]
    return [await wire("POST", "/v1/acl/login", json.dumps(body).encode()) for body in bodies]


async def selected(wire, selector: str) -> str:
    rule = {"BindType": "service", "BindName": "s", "Selector": selector}
    responses = await log_in_with_rule(wire, list(CLAIMS.values()), **rule)
    assert {response.status for response in responses} <= {200, 403}
    return " ".join(name for name, got in zip(CLAIMS, responses, strict=True) if got.status == 200)


async def check_tables(wire) -> None:
    assert {selector: await selected(wire, selector) for selector in SELECTED} == SELECTED
    await wire(
        "PUT", "/v1/acl/role", b'{"Name":"team-red"}', headers={"X-Consul-Token": MANAGEMENT}
    )
    for kind, name, claim, expected in BIND_NAMES:
        (response,) = await log_in_with_rule(wire, [{"x": claim}], BindType=kind, BindName=name)
        if isinstance(expected, int):
            assert response.status == expected, (name, claim)
        else:
            (link,) = response.json.get("Roles") or response.json["ServiceIdentities"]
            assert expected in link.values()


async def test_selectors_and_bind_names(acl_client):
    await check_tables(acl_client.node.wire)
    for selector, expected in STRICTER_THAN_CONSUL.items():
        assert await selected(acl_client.node.wire, selector) == expected


@pytest.mark.integration
async def test_consul_agrees_with_the_tables(consul):
    await check_tables(consul)
    for selector, expected in STRICTER_THAN_CONSUL.items():
        assert await selected(consul, selector) == f"absent null {expected}"
    await consul.close()


async def test_standard_binding_rules_of_nomad(acl_client):
    names = ("nomad_namespace", "nomad_job_id", "nomad_task", "nomad_service")
    config = CONFIG | {"ClaimMappings": {name: name for name in names}}
    await acl_client.make("auth-method", Name="m", Type="jwt", Config=config, TokenLocality="local")
    await acl_client.make("role", Name="nomad-default-tasks")
    for selector, kind, name in (
        ('"nomad_service" in value', "service", "${value.nomad_service}"),
        ('"nomad_service" not in value', "role", "nomad-${value.nomad_namespace}-tasks"),
    ):
        await acl_client.make(
            "binding-rule", AuthMethod="m", Selector=selector, BindType=kind, BindName=name
        )
    task = (await login(acl_client, signed(nomad_namespace="default", nomad_task="t"))).json
    assert [role["Name"] for role in task["Roles"]] == ["nomad-default-tasks"]
    assert "ServiceIdentities" not in task
    service = (await login(acl_client, signed(nomad_namespace="default", nomad_service="web"))).json
    assert service["ServiceIdentities"] == [{"ServiceName": "web"}]
    assert "Roles" not in service


async def test_rule_binds_a_policy(acl_client):
    config = CONFIG | {"ClaimMappings": {"/a~1b/1": "x"}}
    await acl_client.make(
        "auth-method", Name="m", Type="jwt", Config=config, TokenLocality="global"
    )
    await acl_client.make("policy", Name="shop", Rules='key_prefix "" { policy = "write" }')
    rule = {"AuthMethod": "m", "BindType": "policy", "BindName": "${value.x}"}
    await acl_client.make("binding-rule", **rule)
    token = (await login(acl_client, signed(**{"a/b": ["bank", "shop"]}))).json
    assert token["Local"] is False
    assert (await acl_client.request("PUT", "/v1/kv/a", b"1", token["SecretID"])).status == 200


async def test_stored_rule_of_an_unknown_type_is_skipped(acl_client):
    await acl_client.make("auth-method", Name="m", Type="jwt", Config=CONFIG)
    acl_client.node.replica.apply(AclWrite(2**40, (put(BindingRule("r", "m", "future", "x")),)))
    assert (await login(acl_client, signed())).status == 403
    await acl_client.make("binding-rule", AuthMethod="m", BindType="service", BindName="web")
    assert (await login(acl_client, signed())).status == 200


async def test_stored_selector_above_the_regex_limits_still_selects(acl_client):
    """Version 0.2.0 accepted such a rule, and it must not fail the logins of its auth method."""
    selector = "value.team matches `^.{1,1000}$`"
    await acl_client.make("auth-method", Name="m", Type="jwt", Config=CONFIG)
    rule = {"AuthMethod": "m", "BindType": "service", "BindName": "web", "Selector": selector}
    rejected = await acl_client.request("PUT", "/v1/acl/binding-rule", json.dumps(rule).encode())
    assert "exceeds the limit" in rejected.text
    stored = BindingRule("r", "m", "service", "web", selector=selector)
    acl_client.node.replica.apply(AclWrite(2**40, (put(stored),)))
    assert (await login(acl_client, signed())).status == 200


async def test_stored_selector_that_cannot_be_parsed_fails_the_login(acl_client):
    """The rule might bind a role with deny rules, so the other rules must not apply alone."""
    await acl_client.make("auth-method", Name="m", Type="jwt", Config=CONFIG)
    await acl_client.make("binding-rule", AuthMethod="m", BindType="service", BindName="web")
    stored = BindingRule("r", "m", "role", "restricted", selector="value.team ==")
    acl_client.node.replica.apply(AclWrite(2**40, (put(stored),)))
    response = await login(acl_client, signed())
    assert (response.status, "error in the binding rule r" in response.text) == (500, True)


async def test_boolean_claim_is_selected_by_its_json_spelling(acl_client):
    await acl_client.make("auth-method", Name="m", Type="jwt", Config=MAPPED)
    rule = {"BindType": "service", "BindName": "web", "Selector": "value.x == true"}
    await acl_client.make("binding-rule", AuthMethod="m", **rule)
    assert (await login(acl_client, signed(x=True))).status == 200
    assert (await login(acl_client, signed(x=False))).status == 403
