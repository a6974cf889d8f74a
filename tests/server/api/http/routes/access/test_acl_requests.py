"""Parameters, fields and limits of the requests under ``/v1/acl``."""

import json
import uuid
from datetime import UTC, datetime, timedelta

from kvnode.common import limits
from kvnode.common.tls.authority import make_ca
from kvnode.server.core.acl.builtin import MANAGEMENT_ID
from kvnode.server.core.acl.lookup import find
from kvnode.server.core.acl.models import BindingRule, Token, hashed, put, token_rows
from kvnode.server.core.store.commands.acl import AclWrite
from tests.support.acl.client import AclClient, acl_client
from tests.support.acl.logins import CONFIG, login, prepare, signed
from tests.support.http.endpoint import MANAGEMENT

__all__ = ["acl_client"]


async def send(acl_client, path, body, method="PUT"):
    return await acl_client.request(method, f"/v1/acl/{path}", json.dumps(body).encode())


def jwt_method(**config):
    return {"Name": "x", "Type": "jwt", "Config": CONFIG | config}


def rule(**fields):
    return {"AuthMethod": "m", "BindType": "role", "BindName": "a"} | fields


def over(limit: limits.Limit, unit="x"):
    return unit * (limit.maximum + 1)


async def test_invalid_field_is_rejected_by_name_and_nothing_is_written(acl_client):
    await prepare(acl_client, CONFIG)
    token = (await acl_client.make("token"))["AccessorID"]
    soon = (datetime.now(UTC) + timedelta(hours=1)).isoformat()
    ca = make_ca().cert.decode()
    remote = {"JWTValidationPubKeys": None, "JWKSURL": "http://issuer.invalid"}
    service = {"ServiceName": "a"}
    cases = [
        ("token", {"ExpirationTTL": 300}, "less than 1m0s in the future (was 300ns)"),
        ("token", {"ExpirationTTL": "1ns"}, "less than 1m0s"),
        ("token", {"ExpirationTTL": 0.5}, "ExpirationTTL"),
        ("token", {"ExpirationTTL": -5}, "should be > 0"),
        ("token", {"ExpirationTTL": 10**20}, "decoding failed"),
        ("token", {"ExpirationTTL": 10**400}, "decoding failed"),
        ("token", {"ExpirationTTL": 300, "ExpirationTime": soon}, "cannot both be set"),
        ("token", {"ExpirationTime": "0001-02-01T00:00:00Z"}, "before CreateTime"),
        ("token", {"ExpirationTime": "9999-12-31T23:59:59-23:00"}, "more than 2562047h"),
        ("token", {"ExpirationTime": "2030-01-01"}, "no time zone"),
        (f"token/{token}", {"ExpirationTTL": "1h"}, "Cannot change expiration time"),
        (f"token/{token}", {"ExpirationTime": soon}, "Cannot change expiration time"),
        (f"token/{token}/clone", {"ExpirationTTL": "1h"}, "ExpirationTTL cannot be set"),
        (
            f"token/{token}/clone",
            {"ServiceIdentities": [service]},
            "ServiceIdentities cannot be set",
        ),
        (f"token/{token}/clone", {"SecretID": MANAGEMENT}, "SecretID cannot be set"),
        (f"token/{token}/clone", {"Local": True}, "Local cannot be set"),
        (f"token/{token}/clone", {"ExpirationTime": soon}, "Cannot change expiration time"),
        (f"token/{token}/clone/", {}, "only /clone"),
        ("token", {"AuthMethod": "m"}, "AuthMethod field is disallowed"),
        ("token", {"Namespace": "team"}, "Enterprise"),
        ("token", {"SecretID": token}, "SecretID is already in use"),
        ("token", {"SecretID": MANAGEMENT}, "SecretID is already in use"),
        ("token", {"ServiceIdentities": [service | {"Datacenter": "b"}]}, '"Datacenter"'),
        ("token", {"Policies": [{"ID": "\ud800"}]}, "No such ACL policy"),
        ("token", {"\ud800": 1}, "unknown field"),
        ("token", {"Policies": over(limits.ACL_LINKS, [{"Name": "shop"}])}, "number of links"),
        ("token", {"Description": over(limits.ACL_DESCRIPTION)}, "a description"),
        ("token", {"ServiceIdentities": [{"ServiceName": over(limits.ACL_NAME)}]}, "the name of"),
        (
            "token",
            {"ServiceIdentities": [service | {"Datacenters": ["d"] * 100}] * 100},
            "datacenters in all identities",
        ),
        (
            "policy",
            {"Name": "p", "Datacenters": over(limits.ACL_DATACENTERS, ["d"])},
            "datacenters",
        ),
        ("policy", {"Name": "p", "Rules": 'acl = "deny"\nacl = "read"'}, "more than once"),
        ("auth-method/m", jwt_method(), "do not match"),
        ("auth-method", jwt_method() | {"MaxTokenTTL": 300}, "300ns cannot be less"),
        ("auth-method", jwt_method() | {"MaxTokenTTL": 10**20}, "decoding failed"),
        ("auth-method", jwt_method() | {"TokenLocality": "x"}, "TokenLocality"),
        ("auth-method", jwt_method() | {"NamespaceRules": [{}]}, "NamespaceRules"),
        ("auth-method", jwt_method(ClockSkewLeeway=10**20), "ClockSkewLeeway"),
        ("auth-method", jwt_method(ClockSkewLeeway=True), "ClockSkewLeeway"),
        ("auth-method", jwt_method(boundissuer="other"), "BoundIssuer is set more than once"),
        ("auth-method", jwt_method(BoundAudiences={"a": "b"}), "BoundAudiences"),
        ("auth-method", jwt_method(JWTValidationPubKeys=5), "JWTValidationPubKeys"),
        ("auth-method", jwt_method(ClaimMappings={"a": []}), "ClaimMappings"),
        ("auth-method", jwt_method(ClaimMappings={"a": "x", "b": "x"}), "multiple mappings"),
        ("auth-method", jwt_method(**remote, JWKSCACert=ca), "is an https URL"),
        ("auth-method", jwt_method(**remote, OIDCDiscoveryCACert=ca), "OIDCDiscoveryCACert"),
        ("auth-method", jwt_method(**remote, JWKSCACert="ä"), "CA certificate"),
        ("auth-method", jwt_method(**remote | {"JWKSURL": "ftp://a"}), "http or https URL"),
        ("auth-method", jwt_method(BoundAudiences=over(limits.AUTH_CONFIG_ITEMS, ["a"])), "limit"),
        ("auth-method", jwt_method(BoundIssuer=over(limits.AUTH_CONFIG_STRING)), "limit"),
        ("auth-method", jwt_method(JWTValidationPubKeys=over(limits.JWT_KEYS, ["a"])), "limit"),
        ("binding-rule", rule(BindName="a b"), "invalid BindName"),
        ("binding-rule", rule(BindName="${value.team"), "invalid BindName"),
        ("binding-rule", rule(BindVars={"Name": "a"}), "BindVars"),
        ("binding-rule", rule(BindName=over(limits.BIND_NAME)), "a bind name"),
        ("binding-rule", rule(Selector=over(limits.SELECTOR)), "the selector"),
        ("login", {"BearerToken": over(limits.BEARER_TOKEN)}, "the bearer token"),
        ("login", {"Meta": {"a": over(limits.LOGIN_META)}}, "the Meta"),
        ("login", {"Meta": {"a": over(limits.LOGIN_BODY)}}, "the body of a login"),
        ("login", {"Meta": {"a": [1]}}, "must be strings"),
    ]
    written = len(acl_client.node.replica.commands)
    for path, body, why in cases:
        response = await send(acl_client, path, body, "POST" if path == "login" else "PUT")
        assert response.status in (400, 500), (why, response.text)
        assert why in response.text, response.text
    assert len(acl_client.node.replica.commands) == written


async def test_responses_can_be_sent_back_unchanged(acl_client):
    await prepare(acl_client, CONFIG, MaxTokenTTL="1h", DisplayName="Pods")
    method = (await acl_client.request("GET", "/v1/acl/auth-method/m")).json
    assert (await acl_client.make("auth-method/m", **method))["DisplayName"] == "Pods"
    token = (await login(acl_client, signed())).json
    for body in (token, {"Local": True}):
        updated = await acl_client.make(f"token/{token['AccessorID']}", **body)
        assert updated["ExpirationTime"] == token["ExpirationTime"]


async def test_expired_token_cannot_be_read_listed_updated_or_cloned(acl_client):
    accessor = str(uuid.uuid4())
    expired = Token(accessor, hashed("s"), expires="2020-01-01T00:00:00Z")
    acl_client.node.replica.apply(AclWrite(2**40, tuple(token_rows(expired))))
    assert accessor not in (await acl_client.request("GET", "/v1/acl/tokens")).text
    assert (await acl_client.request("GET", f"/v1/acl/token/{accessor}")).status == 403
    assert (await send(acl_client, f"token/{accessor}", {})).status == 500
    assert (await send(acl_client, f"token/{accessor}/clone", {})).status == 403


async def test_deleting_a_configured_management_token_is_an_error(acl_client):
    """The secret would stay valid: without a row, with an updated row, and with a restored one."""

    async def check(accessor):
        response = await acl_client.request("DELETE", f"/v1/acl/token/{accessor}")
        assert (response.status, "acl_initial_management" in response.text) == (500, True)

    await check(MANAGEMENT_ID)
    await acl_client.make(f"token/{MANAGEMENT_ID}", Policies=[{"ID": MANAGEMENT_ID}])
    await check(MANAGEMENT_ID)
    row = find(acl_client.node.replica.store.engine, Token, MANAGEMENT_ID)
    restored = row._replace(row_id=str(uuid.uuid4()))
    acl_client.node.replica.apply(AclWrite(2**40, tuple(token_rows(restored))))
    await check(restored.row_id)


async def test_bootstrap_uses_the_given_secret_and_is_not_used_up_by_a_bad_request(start):
    acl_client = AclClient(await start(acl_enabled=True, acl_default_policy="deny"))
    secret = str(uuid.uuid4())
    for query, body in [("", {"BootstrapSecret": "x"}), ("", {"Secret": secret}), ("?dc=b", {})]:
        response = await acl_client.request(
            "PUT", f"/v1/acl/bootstrap{query}", json.dumps(body).encode(), ""
        )
        assert response.status in (400, 500)
    body = json.dumps({"BootstrapSecret": secret}).encode()
    assert (await acl_client.request("PUT", "/v1/acl/bootstrap", body, "")).json[
        "SecretID"
    ] == secret
    assert (await acl_client.request("GET", "/v1/acl/tokens", secret=secret)).status == 200


async def test_lists_are_filtered(acl_client):
    await prepare(acl_client, CONFIG)
    await acl_client.make("role", Name="other")
    policy = (await acl_client.request("GET", "/v1/acl/policy/name/shop")).json["ID"]
    logged_in = (await login(acl_client, signed())).json["AccessorID"]
    web = (await acl_client.make("token", ServiceIdentities=[{"ServiceName": "web"}]))["AccessorID"]
    for query, expected in [
        ("authmethod=m", [logged_in]),
        ("authmethod=other", []),
        ("servicename=web", [web]),
        ("servicename=web&authmethod=m", []),
    ]:
        tokens = (await acl_client.request("GET", f"/v1/acl/tokens?{query}")).json
        assert [token["AccessorID"] for token in tokens] == expected
    roles = (await acl_client.request("GET", f"/v1/acl/roles?policy={policy}")).json
    assert [role["Name"] for role in roles] == ["team-red"]
    response = await acl_client.request("GET", "/v1/acl/tokens?authmethod-ns=a")
    assert (response.status, "authmethod-ns" in response.text) == (400, True)
    for path, name in (("policies", "filter"), ("token/self", "expanded")):
        response = await acl_client.request("GET", f"/v1/acl/{path}?{name}=a")
        assert (response.status, response.headers["x-kvnode-ignored-parameters"]) == (200, name)
    assert (await acl_client.request("GET", "/v1/acl/replication")).json["Enabled"] is False


async def test_expanded_token_includes_its_policies_and_roles(acl_client):
    await prepare(acl_client, CONFIG)
    created = await acl_client.make(
        "token", Roles=[{"Name": "team-red"}], ServiceIdentities=[{"ServiceName": "web"}]
    )
    token = (
        await acl_client.request("GET", f"/v1/acl/token/{created['AccessorID']}?expanded=true")
    ).json
    assert [role["Name"] for role in token["ExpandedRoles"]] == ["team-red"]
    linked, synthetic = [policy["Rules"] for policy in token["ExpandedPolicies"]]
    assert ('"shop/"' in linked, 'service "web"' in synthetic) == (True, True)
    assert token["AgentACLDefaultPolicy"] == "deny"


async def test_rules_of_a_token_are_limited_however_they_grow(acl_client):
    large = "#" * (limits.TOKEN_RULES.maximum * 2 // 5)
    links = [{"Name": name} for name in "abc"]
    ids = [(await acl_client.make("policy", **link, Rules=large))["ID"] for link in links]
    small = await acl_client.make("policy", Name="small")
    role = await acl_client.make("role", Name="r", Policies=[{"Name": "small"}, links[0]])
    token = await acl_client.make("token", Policies=links[:2], Roles=[{"Name": "r"}])
    for path, body in [
        ("token", {"Policies": links}),
        ("role", {"Name": "all", "Policies": links}),
        (f"role/{role['ID']}", {"Name": "r", "Policies": links[2:]}),
        (f"policy/{small['ID']}", {"Name": "small", "Rules": large}),
    ]:
        response = await send(acl_client, path, body)
        assert (response.status, "policies and roles" in response.text) == (400, True)
        assert "/" not in path or token["AccessorID"] in response.text
    await acl_client.make(f"policy/{ids[2]}", Name="c", Rules=large + "#")


async def test_binding_rules_of_a_method_are_limited(acl_client):
    await prepare(acl_client, CONFIG)
    rules = [BindingRule(str(n), "m", "role", "a") for n in range(limits.BINDING_RULES.maximum - 1)]
    acl_client.node.replica.apply(AclWrite(2**40, tuple(map(put, rules))))
    assert "number of binding rules" in (await send(acl_client, "binding-rule", rule())).text
