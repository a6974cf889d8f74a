"""The audit log names the token, the permission, the client address and the route."""

import json
import time

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from structlog.testing import capture_logs

from kvnode.server.api.auth.audit import AuditLog, Caller
from kvnode.server.api.auth.identity import Identity
from kvnode.server.core.acl.models import hashed
from tests.support.acl.client import start_with_acls
from tests.support.acl.logins import CONFIG, jwt_of, signed


def audited(lines: list[dict]) -> list[tuple[str, str, str]]:
    lines = [line for line in lines if line["event"].startswith("access_")]
    assert {line["client"] for line in lines} <= {"127.0.0.1"}
    return [(line["event"], line["route"], line.get("to") or line["lacks"]) for line in lines]


def txn(*keys: str) -> bytes:
    return json.dumps([{"KV": {"Verb": "set", "Key": key}} for key in keys]).encode()


@pytest.mark.parametrize("fast_path", [True, False])
async def test_writes_and_denials_are_logged_once(start, fast_path) -> None:
    acl_client = await start_with_acls(start, acl_audit="writes", fast_path=fast_path)
    token = await acl_client.token('key_prefix "a/" { policy = "write" }')
    with capture_logs() as lines:
        for request in [
            ("PUT", "/v1/kv/a/1", b""),
            ("PUT", "/v1/txn", txn("a/1", "a/2", "a/1")),
            ("PUT", "/v1/txn", txn("a/1", "b")),
            ("PUT", "/v1/kv/b?move=a/1", b""),
            ("GET", "/v1/kv/b", b""),
            ("GET", "/v1/kv/b/?recurse", b""),
            ("GET", "/v1/watch/b/", b""),
            ("GET", "/v1/snapshot", b""),
        ]:
            await acl_client.request(*request, token["SecretID"])
    assert audited(lines) == [
        ("access_granted", "PUT /v1/kv/", "key:write on a/1"),
        ("access_granted", "PUT /v1/txn", "key:write on a/1"),
        ("access_granted", "PUT /v1/txn", "key:write on a/2"),
        ("access_refused", "PUT /v1/txn", "key:write on b (operation 1)"),
        ("access_refused", "PUT /v1/kv/", "key:write on b"),
        ("access_refused", "GET /v1/kv/", "key:read on b"),
        ("access_refused", "GET /v1/kv/", "key:read on b/…"),
        ("access_refused", "GET /v1/watch/", "key:read on b/…"),
        ("access_refused", "GET /v1/snapshot", "acl:write"),
    ]
    assert {line["accessor"] for line in lines} == {token["AccessorID"]}
    assert token["SecretID"] not in repr(lines)


async def test_accessor_that_is_also_the_secret_is_not_audited(start) -> None:
    acl_client = await start_with_acls(start, acl_audit="writes")
    secret = "44444444-4444-4444-8444-444444444444"
    await acl_client.make("policy", Name="a", Rules='key "a" { policy = "write" }')
    await acl_client.make("token", AccessorID=secret, SecretID=secret, Policies=[{"Name": "a"}])
    with capture_logs() as lines:
        for key in "ab":
            await acl_client.request("PUT", f"/v1/kv/{key}", b"", secret)
    assert [event for event, *_ in audited(lines)] == ["access_granted", "access_refused"]
    assert secret not in repr(lines)


async def test_logins_rejected_jwts_and_logouts_are_logged(start) -> None:
    acl_client = await start_with_acls(start)
    trusted, foreign = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    public = trusted.public_key().public_bytes(
        serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    config = {
        "JWTValidationPubKeys": [public.decode()],
        "JWTSupportedAlgs": ["ES256"],
        "ClaimMappings": {"sub": "name"},
    }
    await acl_client.make("auth-method", Name="ci", Type="jwt", Config=config)
    await acl_client.make("binding-rule", AuthMethod="ci", BindType="service", BindName="web")
    bearers = [jwt_of({"sub": "job", "exp": time.time() + 100}, key) for key in (foreign, trusted)]
    with capture_logs() as lines:
        for bearer in bearers:
            body = json.dumps({"AuthMethod": "ci", "BearerToken": bearer}).encode()
            response = await acl_client.request("POST", "/v1/acl/login", body, "")
        assert response.status == 200, response.body
        await acl_client.request("POST", "/v1/acl/logout", b"", response.json["SecretID"])
    assert audited(lines) == [
        ("access_refused", "POST /v1/acl/login", "a valid bearer token"),
        ("access_granted", "POST /v1/acl/login", "login"),
        ("access_granted", "POST /v1/acl/logout", "logout"),
    ]
    rejected, login, logout, deleted = lines
    assert (deleted["action"], deleted["id"]) == ("delete", response.json["AccessorID"])
    assert (deleted["service_identities"], deleted["auth_method"]) == ("web", "ci")
    assert (rejected["auth_method"], "signature" in rejected["reason"]) == ("ci", True)
    assert (login["auth_method"], login["identity"]) == ("ci", "value.name=job")
    assert login["accessor"] == logout["accessor"] == response.json["AccessorID"]
    assert not any(secret in repr(lines) for secret in (*bearers, response.json["SecretID"]))


def test_identity_includes_list_claims() -> None:
    identity = Identity({"list": {"groups": ["/shop", "Sales, EU"]}}, {"value.name": "ann"})
    with capture_logs() as lines:
        AuditLog("refused", lambda _: None).logged_in(Caller(), "a", "sso", identity)
    assert lines[0]["identity"] == 'value.name=ann list.groups=["/shop","Sales, EU"]'


async def test_administrative_changes_name_their_object(start) -> None:
    client = await start_with_acls(start)
    secret = "44444444-4444-4444-8444-444444444444"
    with capture_logs() as lines:
        policy = (await client.make("policy", Name="a", Rules=""))["ID"]
        await client.request("PUT", f"/v1/acl/policy/{policy}", b'{"Name": "b"}')
        token = await client.make("token")
        await client.make("token", AccessorID=secret, SecretID=secret)
        for path in (f"token/{secret}", f"policy/{policy}", f"policy/{policy}"):
            await client.request("DELETE", f"/v1/acl/{path}")
        await client.request("DELETE", "/history/a/?recurse")
    changes = [line for line in lines if line["event"] == "object_changed"]
    assert [tuple(map(line.get, ("action", "kind", "id", "name"))) for line in changes] == [
        ("create", "policy", policy, "a"),
        ("update", "policy", policy, "b"),
        ("create", "token", token["AccessorID"], None),
        ("create", "token", "", None),
        ("delete", "token", "", None),
        ("delete", "policy", policy, "b"),
        ("purge", "prefix", "a/", None),
    ]
    assert not any(each in repr(lines) for each in (secret, token["SecretID"]))


async def test_deletion_of_a_token_names_its_grants(start) -> None:
    client = await start_with_acls(start)
    await client.make("policy", Name="shop", Rules="")
    gone = (await client.make("policy", Name="gone", Rules=""))["ID"]
    await client.make("role", Name="deployers")
    with capture_logs() as lines:
        token = await client.make(
            "token",
            Description="the shop",
            Policies=[{"Name": name} for name in ("shop", "global-management", "gone")],
            Roles=[{"Name": "deployers"}],
            ServiceIdentities=[{"ServiceName": "web", "Datacenters": ["dc1", "dc2"]}],
            NodeIdentities=[{"NodeName": "n1", "Datacenter": "dc1"}],
            TemplatedPolicies=[
                {"TemplateName": "builtin/service", "TemplateVariables": {"Name": "api"}}
            ],
            ExpirationTTL="1h",
        )
        await client.request("DELETE", f"/v1/acl/policy/{gone}")
        await client.request("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    created, deleted = [line for line in lines if line.get("kind") == "token"]
    assert set(deleted.pop("policies").split()) == {"shop", "global-management", gone}
    assert {name: deleted[name] for name in deleted.keys() - created.keys()} == {
        "description": "the shop",
        "roles": "deployers",
        "service_identities": "web:dc1,dc2",
        "node_identities": "n1:dc1",
        "templated_policies": "builtin/service(api)",
        "expires": token["ExpirationTime"],
    }
    assert not any(each in repr(lines) for each in (token["SecretID"], hashed(token["SecretID"])))


async def test_deletion_of_an_auth_method_names_the_grants_of_its_tokens(start) -> None:
    client = await start_with_acls(start)
    await client.make("auth-method", Name="ci", Type="jwt", Config=CONFIG)
    await client.make("binding-rule", AuthMethod="ci", BindType="service", BindName="web")
    body = json.dumps({"AuthMethod": "ci", "BearerToken": signed()}).encode()
    await client.request("POST", "/v1/acl/login", body, "")
    with capture_logs() as lines:
        await client.request("DELETE", "/v1/acl/auth-method/ci")
    (deleted,) = [line for line in lines if line.get("kind") == "token"]
    assert (deleted["service_identities"], deleted["auth_method"]) == ("web", "ci")
