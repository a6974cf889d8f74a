"""A signing key, JWTs and an auth method, for tests that log in."""

import json
import time

import jwt
import pytest
from aiohttp import web
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.utils import base64url_encode

from kvnode.server.api.auth.jwts import bound_key

KEY = ec.generate_private_key(ec.SECP256R1())
PUBLIC = KEY.public_key().public_bytes(
    serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
)
CONFIG = {
    "JWTValidationPubKeys": [PUBLIC.decode()],
    "BoundIssuer": "me",
    "BoundAudiences": ["kv"],
    "ClaimMappings": {"team": "team", "/place/city": "city"},
    "ListClaimMappings": {"groups": "groups"},
}


def jwt_of(claims, key=KEY, algorithm="ES256", **header) -> str:
    """Return a JWT with exactly these claims. ``key`` is None for the algorithm ``none``."""
    return jwt.encode(claims, None if key is None else bound_key(key, algorithm), algorithm, header)


def signed(key=KEY, algorithm="ES256", **claims) -> str:
    now = int(time.time())
    usual = {"iss": "me", "aud": "kv", "iat": now, "nbf": now, "exp": now + 600, "team": "red"}
    chosen = {name: value for name, value in (usual | claims).items() if value is not None}
    return jwt_of(chosen, key, algorithm, kid="k1")


@pytest.fixture
async def serve():
    """Serve documents on loopback, as an identity provider."""
    runners = []

    async def start(responses) -> tuple[str, list]:
        requests = []

        async def handle(request: web.Request) -> web.Response:
            requests.append((request.headers.get("Authorization"), await request.text()))
            found = responses[request.path]
            return web.json_response(found(requests[-1][1]) if callable(found) else found)

        app = web.Application()
        app.router.add_route("*", "/{path:.*}", handle)
        runner = web.AppRunner(app)
        await runner.setup()
        site = web.TCPSite(runner, "127.0.0.1", 0)
        await site.start()
        runners.append(runner)
        return f"http://127.0.0.1:{runner.addresses[0][1]}", requests

    yield start
    for runner in runners:
        await runner.cleanup()


async def prepare(
    acl_client, config, selector="value.team==red", name="team-${value.team}", **method
):
    await acl_client.make("policy", Name="shop", Rules='key_prefix "shop/" { policy = "write" }')
    await acl_client.make("role", Name="team-red", Policies=[{"Name": "shop"}])
    await acl_client.make(
        "auth-method", **({"Name": "m", "Type": "jwt", "Config": config} | method)
    )
    rule = {"AuthMethod": "m", "BindType": "role", "BindName": name, "Selector": selector}
    await acl_client.make("binding-rule", **rule)


async def login(acl_client, bearer, **more):
    body = {"AuthMethod": "m", "BearerToken": bearer, **more}
    return await acl_client.request("POST", "/v1/acl/login", json.dumps(body).encode(), "")


def jwk_of(key: ec.EllipticCurvePrivateKey, key_id: str) -> dict[str, str]:
    """Return the public JWK of a P-256 key. PyJWT 2.8 would drop a leading zero, against RFC 7518 §6.2.1."""
    point = key.public_key().public_numbers()
    x, y = (base64url_encode(each.to_bytes(32)).decode() for each in (point.x, point.y))
    return {"kty": "EC", "crv": "P-256", "x": x, "y": y, "kid": key_id}


JWK = jwk_of(KEY, "k1")
WITHOUT_KEYS = {name: value for name, value in CONFIG.items() if name != "JWTValidationPubKeys"}
