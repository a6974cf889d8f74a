"""An OpenID Connect provider whose responses a test can falsify. The UI's tests use an independent one."""

import secrets
import time
from base64 import b64encode, urlsafe_b64encode
from collections.abc import AsyncIterator
from hashlib import sha256
from typing import Any

import pytest
from aiohttp import web
from cryptography.hazmat.primitives.asymmetric import ec
from yarl import URL

from tests.support.acl.logins import jwk_of, jwt_of

CLIENT_ID, CLIENT_SECRET = "kvnode", "the-client-secret"


class Provider:
    """Checks the client secret, the redirect and the PKCE verifier, and redeems each code once."""

    def __init__(self) -> None:
        self.url = ""
        self.claims: dict[str, Any] = {"sub": "u-17", "name": "Alice Müller", "team": "red"}
        """Added to each ID token. None removes a claim."""
        self.discovery: dict[str, Any] = {}
        self.userinfo: dict[str, Any] | None = None
        self.is_down = False
        self.token_error: tuple[int, dict[str, Any]] | None = None
        self.paths: list[str] = []
        self._codes: dict[str, Any] = {}
        self.rotate()

    def rotate(self) -> None:
        self.signing_key = self._published = ec.generate_private_key(ec.SECP256R1())
        self._key_id = secrets.token_hex(4)

    def authorize(self, url: str) -> dict[str, str]:
        """Sign the person in, and return the fields for the callback."""
        query, code = URL(url).query, secrets.token_urlsafe()
        self._codes[code] = query
        return {"State": query["state"], "Code": code}

    def id_token(self, nonce: str = "") -> str:
        now = int(time.time())
        usual = {"iss": self.url, "aud": CLIENT_ID, "iat": now, "exp": now + 600, "nonce": nonce}
        claims = {name: each for name, each in (usual | self.claims).items() if each is not None}
        return jwt_of(claims, self.signing_key, kid=self._key_id)

    async def handle(self, request: web.Request) -> web.Response:
        self.paths.append(request.path)
        if self.is_down or (request.path == "/userinfo" and self.userinfo is None):
            return web.Response(status=503)
        if request.path == "/token":
            return await self._redeem(request)
        if request.path == "/userinfo":
            assert request.headers["Authorization"] == "Bearer access"
            return web.json_response(self.userinfo)
        if request.path == "/keys":
            return web.json_response({"keys": [jwk_of(self._published, self._key_id)]})
        names = ("authorization", "token", "userinfo")
        endpoints = {f"{name}_endpoint": f"{self.url}/{name}" for name in names}
        keys = {"issuer": self.url, "jwks_uri": f"{self.url}/keys"}
        return web.json_response(endpoints | keys | self.discovery)

    async def _redeem(self, request: web.Request) -> web.Response:
        if self.token_error:
            return web.json_response(self.token_error[1], status=self.token_error[0])
        form = await request.post()
        if "token_endpoint_auth_methods_supported" in self.discovery:
            is_client = form.get("client_secret") == CLIENT_SECRET
        else:
            basic = b64encode(f"{CLIENT_ID}:{CLIENT_SECRET}".encode()).decode()
            is_client = request.headers.get("Authorization") == f"Basic {basic}"
        if not is_client:
            return web.json_response({"error": "invalid_client"}, status=401)
        query = self._codes.pop(str(form["code"]), {})
        digest = sha256(str(form["code_verifier"]).encode()).digest()
        expected = urlsafe_b64encode(digest).decode().rstrip("="), form["redirect_uri"]
        if (query.get("code_challenge"), query.get("redirect_uri")) != expected:
            return web.json_response({"error": "invalid_grant"}, status=400)
        return web.json_response(
            {"id_token": self.id_token(query["nonce"]), "access_token": "access"}
        )


@pytest.fixture
async def provider() -> AsyncIterator[Provider]:
    provider, app = Provider(), web.Application()
    app.router.add_route("*", "/{path:.*}", provider.handle)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    provider.url = f"http://127.0.0.1:{runner.addresses[0][1]}"
    yield provider
    await runner.cleanup()
