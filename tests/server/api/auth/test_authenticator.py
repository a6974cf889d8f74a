"""Logins with providers that are misconfigured, down or broken, and with malformed tokens."""

import asyncio
import json
import ssl

import jwt
import pytest
from aiohttp import web
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from structlog.testing import capture_logs

from kvnode.common import limits
from kvnode.common.tls.authority import make_ca, make_certificate
from kvnode.server.api.auth import jwts
from kvnode.server.api.auth.fetch import redacted
from kvnode.server.api.auth.method_config import ALGORITHMS
from kvnode.server.core.acl.models import AuthMethod, put
from kvnode.server.core.store.commands.acl import AclWrite
from tests.support.acl.logins import CONFIG, JWK, KEY, WITHOUT_KEYS, jwt_of, login, prepare, signed
from tests.support.ports import free_ports

REVIEWS = "/apis/authentication.k8s.io/v1/tokenreviews"
USER = {"username": "system:serviceaccount:shop:web"}


@pytest.fixture
async def tls_issuer(tmp_path):
    """Serve a JWKS over TLS. Return the port and the certificate of the CA."""
    ca = make_ca()
    pair = make_certificate(ca, "issuer", ["127.0.0.1"])
    (tmp_path / "pem").write_bytes(pair.cert + pair.key)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "pem")

    async def handle(_):
        return web.json_response({"keys": [JWK]})

    runner = web.ServerRunner(web.Server(handle))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
    yield runner.addresses[0][1], ca.cert.decode()
    await runner.cleanup()


async def test_certificate_is_verified_however_the_scheme_is_written(acl_client, tls_issuer):
    port, ca = tls_issuer
    await prepare(acl_client, CONFIG)
    other_ca = make_ca().cert.decode()
    for scheme, trusted in [
        ("HTTPS", ""),
        ("Https", other_ca),
        (" https", other_ca),
        ("HTTPS", ca),
    ]:
        config = WITHOUT_KEYS | {"JWKSURL": f"{scheme}://127.0.0.1:{port}", "JWKSCACert": trusted}
        await acl_client.make("auth-method/m", Config=config)
        response = await login(acl_client, signed())
        if trusted == ca:
            assert response.status == 200
        else:
            assert "certificate is not trusted" in response.text


async def test_api_server_is_verified_however_its_host_is_written(acl_client, tls_issuer):
    config = {"CACert": make_ca().cert.decode(), "ServiceAccountJWT": "mine"}
    for scheme in ("HTTPS://", ""):
        config["Host"] = f"{scheme}127.0.0.1:{tls_issuer[0]}"
        await acl_client.make("auth-method", Name="m", Type="kubernetes", Config=config)
        assert "certificate is not trusted" in (await login(acl_client, "pod")).text


async def test_credentials_in_a_url_reach_only_tokens_that_may_write_acls(acl_client, serve):
    url, _ = await serve({"/broken": []})
    reader = (await acl_client.token('acl = "read"'))["SecretID"]
    for host in (url.removeprefix("http://"), f"127.0.0.1:{free_ports(1)[0]}"):
        config = WITHOUT_KEYS | {"JWKSURL": f"http://user:hunter2@{host}/broken?key=hunter2"}
        await acl_client.make("auth-method", Name="m", Type="jwt", Config=config)
        with capture_logs() as logged:
            response = await login(acl_client, signed())
        assert (response.status, "127.0.0.1" in response.text) == (500, False)
        assert f"http://<hidden>@{host}/broken?<hidden>" in str(logged)
        assert "access_refused" in str(logged)
        shown = await acl_client.request("GET", "/v1/acl/auth-method/m", secret=reader)
        assert shown.status == 200
        assert "hunter2" not in response.text + str(logged) + shown.text
        assert (await acl_client.request("GET", "/v1/acl/auth-method/m")).json["Config"] == config


@pytest.mark.parametrize(
    "url", ["u:secret@h", "http://u:se/cr?et@h", "http://h?u=a@b&k=secret", "http://u:s@secret@h"]
)
def test_malformed_url_is_redacted_too(url):
    assert "se" not in redacted(url)
    assert "et" not in redacted(url)


async def test_malformed_token_review_fails_the_login_with_a_reason(acl_client, serve):
    documents = {}
    url, _ = await serve(documents)
    config = {"Host": url, "CACert": make_ca().cert.decode(), "ServiceAccountJWT": "mine\n"}
    await prepare(acl_client, config, "", "team-red", Type="kubernetes")
    for status in [
        "yes",
        {"authenticated": "false", "user": USER},
        {"authenticated": True, "user": ["x"]},
        {"authenticated": True, "user": {"username": 1}},
        {"authenticated": True, "user": USER | {"uid": {"a": 1}}},
        {"authenticated": True, "user": USER | {"uid": "\ud800"}},
    ]:
        documents[REVIEWS] = {"status": status}
        response = await login(acl_client, "pod")
        assert (response.status, "TokenReview is malformed" in response.text) == (500, True)
    for status, expected in [(None, 403), ({"authenticated": True, "user": USER}, 200)]:
        documents[REVIEWS] = {"status": status}
        assert (await login(acl_client, "pod")).status == expected


async def test_malformed_jwt_fails_the_login_with_a_reason(acl_client):
    await prepare(acl_client, CONFIG, selector="value.team matches red")
    nested = jwt.utils.base64url_encode(b'{"a":' + b"[" * 20_000).decode()
    for bearer in [
        *("a.b.c", "\ud800", f"{nested}.e30.e30", "eyJhbGciOlsxXX0.e30.e30"),
        *(signed(exp=float("inf")), signed(exp=10**400, iat=None, nbf=None), signed(iat=[1])),
        *(signed(team=float("nan")), signed(team="red\ud800"), signed(groups=[None])),
    ]:
        response = await login(acl_client, bearer)
        assert response.status in (400, 500)
        assert "internal error" not in response.text, bearer[:80]


async def test_jwt_without_a_kid_is_not_tried_against_every_key(acl_client, serve, monkeypatch):
    keys = [JWK | {"kid": str(number)} for number in range(limits.JWT_KEYS.maximum + 1)]
    url, _ = await serve({"/": {"keys": keys}})
    await prepare(acl_client, WITHOUT_KEYS | {"JWKSURL": url})
    monkeypatch.delattr(jwts, "_has_signed")
    assert "needs a kid" in (await login(acl_client, jwt_of({}))).text


async def test_concurrent_logins_do_not_invalidate_each_others_proposals(acl_client):
    await prepare(acl_client, CONFIG)
    body = json.dumps({"AuthMethod": "m", "BearerToken": signed()}).encode()

    async def log_in() -> bytes:
        reader, writer = await acl_client.node.connect()
        head = b"POST /v1/acl/login HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(body)
        writer.write(head + body)
        return await reader.readline()

    before = len(acl_client.node.replica.commands)
    assert set(await asyncio.gather(*[log_in() for _ in range(20)])) == {b"HTTP/1.1 200 OK\r\n"}
    assert len(acl_client.node.replica.commands) - before <= 20


async def test_key_of_another_type_is_skipped(acl_client):
    keys = [rsa.generate_private_key(65537, 2048), ed25519.Ed25519PrivateKey.generate(), KEY]
    encoding = serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    pems = [key.public_key().public_bytes(*encoding).decode() for key in keys]
    for order in (pems, pems[::-1]):
        await acl_client.make(
            "auth-method", Name="m", Type="jwt", Config=CONFIG | {"JWTValidationPubKeys": order}
        )
        await acl_client.make("binding-rule", AuthMethod="m", BindType="service", BindName="web")
        for key, algorithm in zip(keys, ("RS256", "EdDSA", "ES256"), strict=True):
            assert (await login(acl_client, signed(key, algorithm))).status == 200


@pytest.mark.parametrize("algorithm", ALGORITHMS)
async def test_algorithm_is_accepted_only_if_the_method_lists_it(acl_client, algorithm):
    curves = {"ES256": ec.SECP256R1(), "ES384": ec.SECP384R1(), "ES512": ec.SECP521R1()}
    if algorithm in curves:
        key = ec.generate_private_key(curves[algorithm])
    elif algorithm == "EdDSA":
        key = ed25519.Ed25519PrivateKey.generate()
    else:
        key = rsa.generate_private_key(65537, 2048)
    encoding = serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
    config = CONFIG | {"JWTValidationPubKeys": [key.public_key().public_bytes(*encoding).decode()]}
    await prepare(acl_client, config)
    assert (await login(acl_client, signed(key, algorithm))).status == 200
    config["JWTSupportedAlgs"] = [name for name in ALGORITHMS if name != algorithm]
    body = json.dumps({"Config": config}).encode()
    assert (await acl_client.request("PUT", "/v1/acl/auth-method/m", body)).status == 200
    assert "no known key" in (await login(acl_client, signed(key, algorithm))).text


async def test_token_review_that_does_not_confirm_the_audience_is_rejected(acl_client, serve):
    """An API server whose authenticator ignores audiences accepts a token for any service."""
    documents = {}
    url, _ = await serve(documents)
    config = {"Host": url, "CACert": make_ca().cert.decode(), "ServiceAccountJWT": "mine"}
    await prepare(
        acl_client, config | {"BoundAudiences": ["kv"]}, "", "team-red", Type="kubernetes"
    )
    for audiences, expected in [(None, 403), (["api"], 403), (["kv"], 200)]:
        documents[REVIEWS] = {
            "status": {"authenticated": True, "user": USER, "audiences": audiences}
        }
        assert (await login(acl_client, "pod")).status == expected


async def test_empty_jwt_fails_the_login(acl_client):
    await prepare(acl_client, CONFIG, "", "team-red")
    assert "missing jwt" in (await login(acl_client, "")).text


@pytest.mark.parametrize("algorithm", ["none", "HS256"])
async def test_method_with_an_unsafe_algorithm_accepts_no_login(acl_client, algorithm):
    """The API rejects such a method, but a restore can store it."""
    await prepare(acl_client, CONFIG)
    config = CONFIG | {"JWTSupportedAlgs": ["ES256", algorithm]}
    body = json.dumps({"Config": config}).encode()
    rejected = await acl_client.request("PUT", "/v1/acl/auth-method/m", body)
    assert "Invalid supported algorithm" in rejected.text
    stored = AuthMethod("m", "jwt", config=json.dumps(config))
    acl_client.node.replica.apply(AclWrite(2**40, (put(stored),)))
    response = await login(acl_client, signed())
    assert (response.status, 'auth method "m" is invalid' in response.text) == (500, True)


async def test_certificate_supplies_the_key_that_verifies_a_jwt(acl_client):
    pair = make_certificate(make_ca(), "issuer", ["127.0.0.1"])
    await prepare(acl_client, CONFIG | {"JWTValidationPubKeys": [pair.cert.decode()]})
    assert (await login(acl_client, signed(pair.key))).status == 200
    assert "no known key" in (await login(acl_client, signed())).text
