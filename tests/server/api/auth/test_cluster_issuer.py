"""Logins with service account tokens, against an API server with Kubernetes' default permissions."""

import ssl

import jwt
import pytest
from aiohttp import web

from kvnode.common.tls.authority import make_ca, make_certificate
from tests.support.acl.client import start_with_acls
from tests.support.acl.logins import JWK, WITHOUT_KEYS, login, prepare, signed

POD_TOKEN = "token-of-the-pod"


class ApiServers:
    """The same API server on two ports, of which the node knows only the first."""

    def __init__(self, ca: str) -> None:
        self.ca = ca
        self.urls: list[str] = []
        self.authenticated: list[str] = []
        """The URLs of the requests that carried the pod's token."""

    async def handle(self, request):
        if request.path.endswith("/tokenreviews"):
            return web.json_response({"status": self.review((await request.json())["spec"])})
        if request.headers.get("Authorization") != f"Bearer {POD_TOKEN}":
            return web.Response(status=403)
        self.authenticated.append(str(request.url))
        discovery = {"issuer": "me", "jwks_uri": f"{self.urls[1]}/openid/v1/jwks"}
        return web.json_response({"keys": [JWK]} if "jwks" in request.path else discovery)

    def review(self, spec):
        claimed = jwt.decode(spec["token"], options={"verify_signature": False})["aud"]
        common = [each for each in spec.get("audiences", ["api"]) if each in claimed]
        user = {"username": "system:serviceaccount:shop:web"}
        return {"authenticated": bool(common), "audiences": common, "user": user}


@pytest.fixture
async def api(tmp_path):
    ca = make_ca()
    pair = make_certificate(ca, "api", ["127.0.0.1"])
    (tmp_path / "pem").write_bytes(pair.cert + pair.key)
    (tmp_path / "ca.crt").write_bytes(ca.cert)
    (tmp_path / "token").write_text(POD_TOKEN)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "pem")
    servers = ApiServers(ca.cert.decode())
    runner = web.ServerRunner(web.Server(servers.handle))
    await runner.setup()
    for _ in range(2):
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
    servers.urls = [f"https://127.0.0.1:{port}" for _, port in runner.addresses]
    yield servers
    await runner.cleanup()


@pytest.fixture
async def acl_client(start, api, tmp_path):
    return await start_with_acls(
        start, kubernetes_api=api.urls[0], kubernetes_credentials=str(tmp_path)
    )


@pytest.mark.parametrize(
    ("field", "path"), [("OIDCDiscoveryURL", "/"), ("JWKSURL", "/openid/v1/jwks")]
)
async def test_keys_are_read_from_the_own_api_server_with_the_pods_token(
    acl_client, api, field, path
):
    await prepare(acl_client, WITHOUT_KEYS | {field: api.urls[0] + path})
    assert (await login(acl_client, signed())).status == 200
    assert all(url.startswith(api.urls[0] + "/") for url in api.authenticated)


@pytest.mark.parametrize(("server", "path"), [(1, "/openid/v1/jwks"), (0, "/api/v1/secrets")])
async def test_pods_token_is_not_sent_to_another_server_or_path(acl_client, api, server, path):
    await prepare(
        acl_client, WITHOUT_KEYS | {"JWKSURL": api.urls[server] + path, "JWKSCACert": api.ca}
    )
    assert "status 403" in (await login(acl_client, signed())).text
    assert api.authenticated == []


async def test_token_review_accepts_only_the_intended_audiences(acl_client, api):
    async def accepted():
        names = ("api", "kvnode", "vault")
        return [
            name for name in names if (await login(acl_client, signed(aud=[name]))).status == 200
        ]

    host = api.urls[0].removeprefix("https://")
    config = {"Host": host, "CACert": api.ca, "ServiceAccountJWT": "reviewer"}
    await prepare(acl_client, config, selector="", name="team-red", Type="kubernetes")
    assert await accepted() == ["api", "kvnode"]
    await acl_client.make("auth-method/m", Config=config | {"BoundAudiences": ["vault"]})
    assert await accepted() == ["vault"]
