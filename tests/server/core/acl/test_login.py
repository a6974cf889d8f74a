"""Logins with auth methods, and the permissions that binding rules grant."""

import asyncio
import json

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from structlog.testing import capture_logs

from kvnode.common.tls.authority import make_ca
from kvnode.server.api.auth.key_sets import KeySets, KeySource
from kvnode.server.core.acl.lookup import find_all
from kvnode.server.core.acl.models import Token, hashed, token_rows
from kvnode.server.core.store.commands.acl import AclWrite
from tests.support.acl.logins import CONFIG, JWK, PUBLIC, WITHOUT_KEYS, login, prepare, signed


async def test_jwt_login_grants_the_bound_role_until_logout(acl_client):
    await prepare(acl_client, CONFIG, MaxTokenTTL="5m")
    response = await login(acl_client, signed(), Meta={"pod": "x"})
    assert response.status == 200
    token = response.json
    assert token["Description"] == 'token created via login: {"pod":"x"}'
    assert [role["Name"] for role in token["Roles"]] == ["team-red"]
    assert token["ExpirationTime"]
    secret = token["SecretID"]
    assert (await acl_client.request("PUT", "/v1/kv/shop/a", b"1", secret)).status == 200
    assert (await acl_client.request("PUT", "/v1/kv/other", b"1", secret)).status == 403
    assert (await acl_client.request("POST", "/v1/acl/logout", b"", secret)).body == b"true"
    assert (await acl_client.request("PUT", "/v1/kv/shop/a", b"1", secret)).body == b"ACL not found"


@pytest.mark.parametrize(
    ("claims", "status", "why"),
    [
        ({"iss": "you"}, 500, "error validating claims"),
        ({"aud": "other"}, 500, "error validating claims"),
        ({"exp": 1000}, 500, "error validating claims"),
        ({"nbf": 2**33}, 500, "error validating claims"),
        ({"exp": None, "iat": 1000, "nbf": None}, 500, "error validating claims"),
        ({"exp": 2**33, "iat": None, "nbf": None}, 500, "error validating claims"),
        ({"exp": None, "iat": None, "nbf": None}, 500, "no issue time"),
        ({"team": "blue"}, 403, "Permission denied"),
        ({"team": None}, 403, "Permission denied"),
        ({"key": ec.generate_private_key(ec.SECP256R1())}, 500, "no known key"),
        ({"key": "a secret that is long enough for it", "algorithm": "HS256"}, 500, "no known key"),
        ({"key": None, "algorithm": "none"}, 500, "no known key"),
    ],
)
async def test_invalid_jwt_is_rejected_with_a_reason(acl_client, claims, status, why):
    await prepare(acl_client, CONFIG)
    response = await login(acl_client, signed(**claims))
    assert (response.status, why in response.text) == (status, True), response.text


async def test_public_key_is_not_accepted_as_an_hmac_secret(acl_client):
    """This is the JWT algorithm confusion attack."""
    await prepare(acl_client, CONFIG)
    head, body, _ = signed().split(".")
    import base64
    import hashlib
    import hmac

    head = base64.urlsafe_b64encode(b'{"alg":"HS256","typ":"JWT"}').decode().rstrip("=")
    mac = hmac.new(PUBLIC, f"{head}.{body}".encode(), hashlib.sha256).digest()
    forged = f"{head}.{body}.{base64.urlsafe_b64encode(mac).decode().rstrip('=')}"
    assert (await login(acl_client, forged)).status == 500


async def test_keys_are_fetched_from_a_jwks_url(acl_client, serve, monkeypatch):
    """The key set can be large, and failed logins must not fetch it again."""
    monkeypatch.setattr("kvnode.server.api.auth.key_sets.PAUSE_S", 300.0)
    others = [JWK | {"kid": f"other-{number}"} for number in range(2000)]
    url, requests = await serve({"/keys": {"keys": [*others, JWK]}})
    await prepare(acl_client, WITHOUT_KEYS | {"JWKSURL": f"{url}/keys"})
    stranger = ec.generate_private_key(ec.SECP256R1())
    for _ in range(3):
        assert (await login(acl_client, signed())).status == 200
        assert "no known key" in (await login(acl_client, signed(stranger))).text
    assert len(requests) == 1


async def test_new_keys_are_found_after_a_pause(acl_client, serve, monkeypatch):
    responses = {"/keys": {"keys": [JWK | {"kid": "old"}]}}
    url, requests = await serve(responses)
    await prepare(acl_client, WITHOUT_KEYS | {"JWKSURL": f"{url}/keys"})
    assert "no known key" in (await login(acl_client, signed())).text
    responses["/keys"] = {"error": "maintenance"}
    monkeypatch.setattr("kvnode.server.api.auth.key_sets.PAUSE_S", 0.0)
    for _ in range(2):
        assert "not a JWKS" in (await login(acl_client, signed())).text
    responses["/keys"] = {"keys": [JWK]}
    assert (await login(acl_client, signed())).status == 200
    assert len(requests) == 4


async def test_concurrent_lookups_share_one_jwks_request(acl_client, serve):
    url, requests = await serve({"/keys": {"keys": [JWK]}})
    source = KeySource(f"{url}/keys", "", False)
    key_sets = KeySets()
    impatient = asyncio.create_task(key_sets.find(source))
    await asyncio.sleep(0)
    impatient.cancel()
    found = await asyncio.gather(*[key_sets.find(source) for _ in range(10)])
    assert len(requests) == 1
    assert {id(each) for each in found} == {id(found[0])}


async def test_discovery_rejects_tokens_of_another_issuer(acl_client, serve):
    """Some providers sign for all of their customers with the same keys."""
    responses = {"/a/.well-known/openid-configuration": {}, "/keys": {"keys": [JWK]}}
    url, _ = await serve(responses)
    about = {"issuer": f"{url}/a", "jwks_uri": f"{url}/keys"}
    responses["/a/.well-known/openid-configuration"] = about
    config = {name: value for name, value in WITHOUT_KEYS.items() if name != "BoundIssuer"}
    await prepare(acl_client, config | {"OIDCDiscoveryURL": f"{url}/a"})
    assert (await login(acl_client, signed(iss=f"{url}/a"))).status == 200
    assert "Invalid issuer" in (await login(acl_client, signed(iss=f"{url}/b"))).text


async def test_jwt_with_an_audience_is_rejected_if_none_is_bound(acl_client):
    await prepare(acl_client, CONFIG | {"BoundAudiences": []})
    assert "error validating claims" in (await login(acl_client, signed())).text
    assert (await login(acl_client, signed(aud=None))).status == 200


async def test_rule_that_uses_an_unmapped_claim_fails_the_login(acl_client):
    await prepare(acl_client, CONFIG, selector="")
    await acl_client.request(
        "PUT",
        "/v1/acl/auth-method/m",
        json.dumps({"Type": "jwt", "Config": CONFIG | {"ClaimMappings": {}}}).encode(),
    )
    assert "unknown variable accessed: value.team" in (await login(acl_client, signed())).text


async def test_login_fails_if_its_method_is_deleted_concurrently(acl_client, serve):

    def delete(_) -> dict:
        gone = AclWrite(2**40, (), (("auth-method", "m"),))
        acl_client.node.replica.apply(gone)
        return {"keys": [JWK]}

    url, _ = await serve({"/keys": delete})
    await prepare(acl_client, WITHOUT_KEYS | {"JWKSURL": f"{url}/keys"})
    assert (await login(acl_client, signed())).status == 403
    assert len((await acl_client.request("GET", "/v1/acl/tokens")).json) == 2, "both are built in"


async def test_a_pod_logs_in_by_its_service_account(acl_client, serve):
    def review(text: str) -> dict:
        token = json.loads(text)["spec"]["token"]
        user = {"username": f"system:serviceaccount:{token}:web", "uid": "u"}
        if token == "none":
            return {"status": {"authenticated": False, "error": "it has expired"}}
        return {"status": {"authenticated": True, "user": user}}

    url, requests = await serve({"/apis/authentication.k8s.io/v1/tokenreviews": review})
    config = {"Host": url, "CACert": make_ca().cert.decode(), "ServiceAccountJWT": "mine"}
    await prepare(
        acl_client, config, "serviceaccount.namespace==shop", "team-red", Type="kubernetes"
    )
    assert (await login(acl_client, "shop")).status == 200
    assert requests[0][0] == "Bearer mine"
    with capture_logs() as logged:
        for bearer in ("bank", "none"):
            assert (await login(acl_client, bearer)).status == 403
    rejections = [line["lacks"] for line in logged if line["event"] == "access_refused"]
    assert rejections == ["a binding rule", "a service account's token: it has expired"]
    assert (await login(acl_client, "")).status == 500


async def test_deleting_a_method_deletes_its_tokens_and_rules(acl_client):
    await prepare(acl_client, CONFIG)
    secret = (await login(acl_client, signed())).json["SecretID"]
    await acl_client.request("DELETE", "/v1/acl/auth-method/m")
    assert (
        await acl_client.request("GET", "/v1/kv/shop/a", secret=secret)
    ).body == b"ACL not found"
    assert (await acl_client.request("GET", "/v1/acl/binding-rules")).json == []


@pytest.mark.parametrize(
    ("what", "members", "why"),
    [
        ("auth-method", {"Name": "x", "Type": "jwt"}, "exactly one of"),
        ("auth-method", {"Name": "x", "Type": "jwt", "Config": {"Foo": 1}}, "invalid keys: Foo"),
        ("auth-method", {"Name": "x", "Type": "jwt", "Config": {"JWKSURL": [1]}}, "only strings"),
        (
            "auth-method",
            {"Name": "x", "Type": "jwt", "Config": {"JWKSURL": "x", "ClockSkewLeeway": "soon"}},
            "invalid duration",
        ),
        ("auth-method", {"Name": "x", "Type": "aws-iam"}, "Type should be one of"),
        ("auth-method", {"Name": "x", "Type": "jwt", "MaxTokenTTL": "-5m"}, "MaxTokenTTL"),
        ("auth-method", {"Name": "x", "Type": "kubernetes"}, "Config.Host is required"),
        ("binding-rule", {"AuthMethod": "no"}, 'cannot find auth method with name "no"'),
        ("binding-rule", {"AuthMethod": "m", "BindType": "x"}, "unknown BindType"),
        (
            "binding-rule",
            {"AuthMethod": "m", "BindType": "role", "BindName": "a${nope}"},
            "unknown variable accessed: nope",
        ),
        ("binding-rule", {"AuthMethod": "m", "Selector": "foo==1"}, 'Selector "foo" is not valid'),
    ],
    ids=repr,
)
async def test_invalid_method_or_binding_rule_is_rejected(acl_client, what, members, why):
    await prepare(acl_client, CONFIG)
    response = await acl_client.request("PUT", f"/v1/acl/{what}", json.dumps(members).encode())
    assert response.status == 500
    assert why in response.text


async def test_logins_remove_expired_tokens(acl_client):
    """Each login removes only a limited number, so that it stays fast."""
    await prepare(acl_client, CONFIG)
    store = acl_client.node.replica.store
    rows = []
    for number in range(150):
        accessor = f"{number:08x}-1111-4111-8111-111111111111"
        rows += token_rows(Token(accessor, hashed(accessor), expires="2020-01-01T00:00:00Z"))
    acl_client.node.replica.apply(AclWrite(2**40, tuple(rows)))
    left = []
    for _ in range(2):
        assert (await login(acl_client, signed())).status == 200
        left.append(sum(bool(token.expires) for token in find_all(store.engine, Token)))
    assert left[0] in (50, 51)
    assert left[1] <= 1
