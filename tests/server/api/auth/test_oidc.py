"""OIDC logins through the HTTP API, and the person's name in the history and the audit log."""

import json
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from structlog.testing import capture_logs
from yarl import URL

from kvnode.server.api.auth import fetch, jwts, key_sets, oidc, oidc_state, proxy
from kvnode.server.api.auth.identity import InvalidLoginRequest
from kvnode.server.api.auth.method_config import OidcClient
from kvnode.server.api.auth.oidc_flow import OidcFlow
from kvnode.server.core.acl.models import AuthMethod
from tests.server.api.auth.oidc_provider import CLIENT_ID, CLIENT_SECRET, Provider, provider
from tests.support.acl.client import AclClient, secret_for, start_with_acls
from tests.support.acl.logins import CONFIG, login, prepare
from tests.support.consul import consul, consul_settings
from tests.support.http.endpoint import MANAGEMENT
from tests.support.http.wire import Wire
from tests.support.waiting import HANG_S

__all__ = ["consul", "consul_settings", "provider"]

REDIRECT = "https://kv.example/ui/oidc/callback"


class Site:
    """A node with the auth method ``m``, which lets the team ``red`` write under ``shop/``."""

    def __init__(self, admin: AclClient, provider: Provider) -> None:
        self.admin, self.provider = admin, provider
        self.config = {
            "OIDCDiscoveryURL": provider.url,
            "OIDCClientID": CLIENT_ID,
            "OIDCClientSecret": CLIENT_SECRET,
            "AllowedRedirectURIs": [REDIRECT, "http://localhost:8550/oidc/callback"],
            "ClaimMappings": {"team": "team"},
        }

    async def configure(self, name: str = "m", **fields: Any):
        method = {"Name": name, "Type": "oidc", "Config": self.config | fields}
        return await self.admin.request("PUT", "/v1/acl/auth-method", json.dumps(method).encode())

    async def post(self, route: str, **fields: Any):
        body = json.dumps({"AuthMethod": "m", "ClientNonce": "mine"} | fields).encode()
        return await self.admin.request("POST", f"/v1/acl/oidc/{route}", body, "")

    async def begin(self, **fields: Any) -> dict[str, str]:
        response = await self.post("auth-url", RedirectURI=REDIRECT, **fields)
        assert response.status == 200, response.body
        return self.provider.authorize(response.json["AuthURL"])

    async def sign_in(self) -> dict[str, Any]:
        response = await self.post("callback", **await self.begin())
        assert response.status == 200, response.body
        return response.json

    async def assert_fails(self, status: int, message: str, **fields: str) -> None:
        """Check that a callback fails and writes nothing."""
        index = self.admin.node.replica.store.applied_index
        response = await self.post("callback", **fields)
        assert (response.status, message in response.body.decode()) == (status, True), response.body
        assert self.admin.node.replica.store.applied_index == index


@pytest.fixture
async def site(start, provider: Provider, monkeypatch) -> Site:
    monkeypatch.setattr(fetch, "TIMEOUT_S", HANG_S)  # a machine may pause for seconds
    site = Site(await start_with_acls(start, acl_audit="writes"), provider)
    await prepare(site.admin, site.config, Type="oidc", MaxTokenTTL="8h", DisplayName="Example")
    return site


async def test_url_has_pkce_state_and_nonce_and_nothing_is_stored(site: Site) -> None:
    await site.configure(OIDCScopes=["profile", "openid"], OIDCACRValues=["mfa", "key"])
    index = site.admin.node.replica.store.applied_index
    urls = [URL((await site.post("auth-url", RedirectURI=REDIRECT)).json["AuthURL"]) for _ in "ab"]
    first, second = [dict(url.query) for url in urls]
    for name in ("state", "nonce", "code_challenge"):
        assert first.pop(name) != second[name]
    assert first == {
        "response_type": "code", "client_id": CLIENT_ID, "redirect_uri": REDIRECT,
        "scope": "openid profile", "code_challenge_method": "S256", "acr_values": "mfa key",
    }  # fmt: skip
    assert site.admin.node.replica.store.applied_index == index


async def test_name_stays_in_the_history_after_the_token_is_gone(site: Site) -> None:
    with capture_logs() as lines:
        token = (await site.post("callback", **await site.begin(Meta={"host": "a"}))).json
        secret, request = token["SecretID"], site.admin.request
        assert (await request("PUT", "/v1/kv/shop/a", b"1", secret)).status == 200
        assert (await request("PUT", "/v1/kv/other", b"1", secret)).status == 403
        assert (await request("POST", "/v1/acl/logout", b"", secret)).status == 200
    assert token["Description"] == 'token created via OIDC login: {"host":"a"}'
    assert token["Person"] == {
        "Name": "Alice Müller",
        "Issuer": site.provider.url,
        "Subject": "u-17",
    }
    assert "ExpirationTime" in token

    audited = [line for line in lines if "accessor" in line]
    assert {"login", "logout"} <= {line.get("to") for line in audited}
    assert {line["event"] for line in audited} >= {"access_granted", "access_refused"}
    assert {
        (each["accessor"], each["person"], each["issuer"], each["subject"]) for each in audited
    } == {(token["AccessorID"], "Alice Müller", site.provider.url, "u-17")}
    assert CLIENT_SECRET not in str(lines)

    await request("PUT", "/v1/kv/shop/a", b"2")
    newer, older = (await request("GET", "/v1/kv/shop/a?history")).json
    assert (older["Author"], older["AuthorName"]) == (token["AccessorID"], "Alice Müller")
    assert "AuthorName" not in newer
    log = (await request("GET", "/log/")).json
    assert [write.get("AuthorName") for write in log["Writes"]] == [None, "Alice Müller"]
    assert "AuthorName" not in log["Oldest"]


async def test_clone_does_not_write_under_the_persons_name(site: Site) -> None:
    token = await site.sign_in()
    assert "Person" not in await site.admin.make(f"token/{token['AccessorID']}/clone")
    forged = token | {"Person": {"Name": "Mallory"}, "Description": "edited"}
    assert (await site.admin.make(f"token/{token['AccessorID']}", **forged))["Person"] == token[
        "Person"
    ]
    assert "Person" not in await site.admin.make("token", Person=token["Person"])


async def test_people_of_one_team_do_not_share_idempotency_keys(site: Site) -> None:
    counts = []
    for subject in ("alice", "bob", "alice"):
        site.provider.claims["sub"] = subject
        headers = {"X-Consul-Token": (await site.sign_in())["SecretID"], "Idempotency-Key": "k"}
        await site.admin.node.request("PUT", "/v1/kv/shop/a", b"1", headers=headers)
        counts.append(len((await site.admin.request("GET", "/v1/kv/shop/a?history")).json))
        await site.admin.request("PUT", "/v1/kv/shop/a", b"2")
    assert counts == [1, 3, 4]


@pytest.mark.parametrize(
    ("claims", "name"),
    [
        ({"name": " <b>Al\x1b[31m</b>\n\u202eice\ud800 "}, "<b>Al[31m</b> ice"),
        ({"name": "ü" * 500}, "ü" * 64),
        ({"name": "\u0639\u0644\u06cc\u200c\u0631\u0636"}, "\u0639\u0644\u06cc\u200c\u0631\u0636"),
        ({"name": "\u200c", "preferred_username": 7, "email": "a@b.example"}, "a@b.example"),
        ({}, "u-17"),
    ],
    ids=["control characters", "long", "joiner", "fallback", "subject"],
)
def test_name_is_one_short_line_of_text(claims: dict[str, Any], name: str) -> None:
    assert oidc.person_of({"iss": "i", "sub": "u-17"} | claims).name == name


async def test_only_listed_redirects_are_allowed(site: Site) -> None:
    for uri, status in {
        "http://localhost:9999/oidc/callback": 200,
        "http://localhost/oidc/callback": 200,
        "": 400,
        REDIRECT + "/": 400,
        REDIRECT + "?next=x": 400,
        "https://kv.example:444/ui/oidc/callback": 400,
        "http://localhost:8550/other": 400,
        "http://localhost:8550@other.example/oidc/callback": 400,
        "http://localhost.other.example:8550/oidc/callback": 400,
    }.items():
        response = await site.post("auth-url", RedirectURI=uri)
        assert response.status == status, uri
        assert status == 200 or b"AllowedRedirectURIs" in response.body


async def test_state_works_only_for_its_caller_and_method_and_the_code_only_once(
    site: Site,
) -> None:
    await site.configure("other")
    mine, theirs = await site.begin(), await site.begin()
    state = mine["State"]
    flipped = state[:50] + "AB"[state[50] == "A"] + state[51:]
    await site.assert_fails(400, "ClientNonce is not", **mine, ClientNonce="")
    await site.assert_fails(400, "state of this login is invalid", **mine, AuthMethod="other")
    for wrong in (flipped, state[:-8], "ü"):
        await site.assert_fails(400, "state of this login is invalid", State=wrong, Code="c")
    await site.assert_fails(400, "State and Code are required", State=state)
    assert "/token" not in site.provider.paths
    await site.assert_fails(400, "invalid_grant", State=state, Code=theirs["Code"])

    await site.configure(OIDCScopes=["email"])  # as each upgrade of the chart does
    assert (await site.post("callback", **mine)).status == 200
    await site.assert_fails(400, "was already used", **mine)


def test_state_expires_after_ten_minutes_and_depends_on_the_salt() -> None:
    method, client = (
        AuthMethod("m", "oidc", salt="s"),
        OidcClient("i", "weak", ("r",), (), (), False),
    )
    pending = oidc.new_login(client, "r", "d")
    state = oidc_state.seal(method, client, pending, "n", 1000)
    assert oidc_state.unseal(method, client, state, "n", 1600) == pending
    for other, now in ((method, 1601), (method._replace(salt=""), 1000)):
        with pytest.raises(InvalidLoginRequest, match="older than 10 minutes"):
            oidc_state.unseal(other, client, state, "n", now)


async def test_invalid_id_token_gives_an_error_and_no_token(site: Site) -> None:
    valid = site.provider.claims
    for claims, message in (
        ({"aud": "another-client"}, "Audience doesn't match"),
        ({"aud": None}, '"aud"'),
        ({"aud": [CLIENT_ID, "other"], "azp": "other"}, "azp"),
        ({"iss": "https://other.example"}, "Invalid issuer"),
        ({"nonce": "of another login"}, "nonce"),
        ({"nonce": None}, "nonce"),
        ({"exp": 1000}, "expired"),
        ({"exp": None}, "exp"),
        ({"sub": None}, "sub"),
        ({"sub": ""}, "'sub'"),
        ({"sub": "ada\nroot"}, "'sub'"),
        ({"sub": "s" * 256}, "subject of an ID token"),
    ):
        site.provider.claims = valid | claims
        await site.assert_fails(500, message, **await site.begin())
    site.provider.claims = valid | {"aud": [CLIENT_ID, "other"], "azp": CLIENT_ID}
    await site.sign_in()


async def test_access_token_alone_does_not_sign_a_person_in(site: Site) -> None:
    site.provider.token_error = (200, {"access_token": "access"})
    await site.assert_fails(500, "has no ID token", **await site.begin())


async def test_bound_audience_does_not_replace_the_client_id(site: Site) -> None:
    await site.configure(BoundAudiences=["api"])
    for audience, message in (("api", "aud"), (CLIENT_ID, "Audience doesn't match")):
        site.provider.claims["aud"] = audience
        await site.assert_fails(500, message, **await site.begin())
    site.provider.claims |= {"aud": ["api", CLIENT_ID], "azp": CLIENT_ID}
    await site.sign_in()


async def test_rotated_key_is_fetched_and_an_unpublished_one_is_rejected(site: Site) -> None:
    fields = await site.begin()
    site.provider.rotate()
    assert (await site.post("callback", **fields)).status == 200
    site.provider.signing_key = ec.generate_private_key(ec.SECP256R1())
    await site.assert_fails(500, "not signed with one of its published keys", **await site.begin())


async def test_outage_of_the_provider_fails_both_steps(site: Site, monkeypatch) -> None:
    monkeypatch.setattr(key_sets, "PAUSE_S", HANG_S)
    fields = await site.begin()
    await site.begin()
    assert site.provider.paths.count("/keys") == 1  # anonymous callers cannot flood the provider
    monkeypatch.setattr(key_sets, "PAUSE_S", 0)
    site.provider.is_down = True
    message = 'the auth method "m" cannot query its provider: the response has status 503'
    await site.assert_fails(500, message, **fields)
    assert (await site.post("auth-url", RedirectURI=REDIRECT)).body.decode() == message
    site.provider.is_down = False
    await site.sign_in()


async def test_wrong_client_secret_is_named(site: Site) -> None:
    await site.configure(OIDCClientSecret="wrong")
    await site.assert_fails(500, "check OIDCClientID and OIDCClientSecret", **await site.begin())


async def test_client_secret_is_posted_if_the_provider_requires_that(site: Site) -> None:
    site.provider.discovery = {"token_endpoint_auth_methods_supported": ["client_secret_post"]}
    await site.sign_in()


async def test_secret_is_posted_after_a_rejection_only_if_discovery_allows_it(
    site: Site, monkeypatch
) -> None:
    monkeypatch.setattr(key_sets, "PAUSE_S", 0)
    methods = ["client_secret_basic"]
    site.provider.discovery = {"token_endpoint_auth_methods_supported": methods}
    await site.assert_fails(500, "invalid_client", **await site.begin())
    methods.append("client_secret_post")
    await site.sign_in()


async def test_rejection_differs_from_an_outage_and_its_reason_is_only_logged(site: Site) -> None:
    for status, code, message, attempts in (
        (401, "access_denied", "rejected the login (access_denied); check OIDCClientID", 2),
        (403, "access_denied", "rejected the login (access_denied); the node has logged", 2),
        (400, "invalid_grant", "sign in again", 1),
        (400, "temporarily_unavailable", "cannot query its provider", 1),
        (503, ["malformed"], "cannot query its provider", 1),
    ):
        site.provider.token_error = (
            status,
            {"error": code, "error_description": f"{CLIENT_SECRET}\nis too old"},
        )
        with capture_logs() as lines:
            response = await site.post("callback", **await site.begin())
        assert message in response.text
        assert "too old" not in response.text
        assert [line["description"] for line in lines if "url" in line] == [
            "<hidden> is too old"
        ] * attempts


async def test_skipping_userinfo_allows_a_missing_claim_but_not_a_reference(site: Site) -> None:
    await site.configure(ListClaimMappings={"groups": "groups"}, OIDCSkipUserInfo=True)
    await site.sign_in()
    site.provider.claims["_claim_names"] = {"groups": "src1"}
    await site.assert_fails(500, "only a reference", **await site.begin())
    assert "/userinfo" not in site.provider.paths
    assert "true or false" in (await site.configure(OIDCSkipUserInfo="no")).text


def test_proxy_is_chosen_and_suggested_only_for_the_hosts_that_it_serves(monkeypatch) -> None:
    monkeypatch.setenv("https_proxy", "user:password@127.0.0.1:3128")
    monkeypatch.setenv("no_proxy", ".internal.test")
    assert proxy.proxy_for("https://a.test/") == "http://user:password@127.0.0.1:3128"
    assert "UseProxy" in proxy.advice_for("https://a.test/", uses_proxy=False)
    assert proxy.proxy_for("https://a.internal.test:8443/") is None
    assert proxy.advice_for("https://a.internal.test/", uses_proxy=False) == ""


async def test_token_records_short_claims(site: Site) -> None:
    async def explain_login():
        body = json.dumps({"AccessorID": (await site.sign_in())["AccessorID"]})
        return await site.admin.request("POST", "/v1/acl/login/explain", body)

    assert (await explain_login()).json["Rules"][0]["Bound"] == ["team-red"]
    await site.configure(ListClaimMappings={"groups": "groups"})
    site.provider.claims["groups"] = ["x" * 100] * 200
    assert "no record of claims" in (await explain_login()).text


async def test_discovery_document_must_name_the_issuer_and_web_endpoints(
    site: Site, monkeypatch
) -> None:
    monkeypatch.setattr(key_sets, "PAUSE_S", 0)
    for field, value, message in (
        ("issuer", "https://other.example", b"OIDCDiscoveryURL must be the provider's issuer"),
        ("authorization_endpoint", "javascript:alert(1)", b"authorization_endpoint"),
        ("token_endpoint", None, b"token_endpoint"),
    ):
        site.provider.discovery = {field: value}
        response = await site.post("auth-url", RedirectURI=REDIRECT)
        assert (response.status, message in response.body) == (500, True)


async def test_userinfo_supplies_only_the_claims_that_the_id_token_lacks(site: Site) -> None:
    await site.sign_in()
    assert "/userinfo" not in site.provider.paths
    site.provider.claims["name"] = None
    assert (await site.sign_in())["Person"]["Name"] == "u-17"
    site.provider.userinfo = {"sub": "u-17", "name": "Al", "team": "blue"}
    assert (await site.sign_in())["Person"]["Name"] == "Al"  # and the team is still red

    site.provider.claims["team"] = None
    site.provider.userinfo = {"sub": "u-17", "team": "red"}
    await site.sign_in()
    site.provider.userinfo["sub"] = "u-18"
    await site.assert_fails(500, "another subject", **await site.begin())
    site.provider.userinfo = None
    await site.assert_fails(500, "userinfo endpoint failed", **await site.begin())


async def test_null_in_the_id_token_does_not_hide_a_userinfo_claim(site: Site, monkeypatch) -> None:
    verified_claims = jwts.verified_claims
    monkeypatch.setattr(
        jwts, "verified_claims", lambda *given: verified_claims(*given) | {"team": None}
    )
    site.provider.userinfo = {"sub": "u-17", "team": "red"}
    assert [role["Name"] for role in (await site.sign_in())["Roles"]] == ["team-red"]


@pytest.mark.parametrize("claim", ["groups", "/groups"])
async def test_claim_that_the_provider_only_refers_to_fails_the_login(
    site: Site, claim: str
) -> None:
    """Entra ID sends such a reference for a person who is in too many groups."""
    site.provider.claims["_claim_names"] = {"groups": "src1"}
    site.provider.userinfo = {"sub": "u-17"}
    await site.sign_in()  # the method does not use that claim
    await site.configure(ListClaimMappings={claim: "groups"})
    await site.assert_fails(500, 'only a reference to the claim "groups"', **await site.begin())
    site.provider.userinfo["groups"] = ["contractors"]
    await site.sign_in()
    del site.provider.claims["_claim_names"], site.provider.userinfo["groups"]
    await site.sign_in()  # a person without groups


async def test_person_without_a_binding_rule_is_denied_and_logged(site: Site) -> None:
    await site.configure(VerboseOIDCLogging=True)
    site.provider.claims["team"] = "blue"
    with capture_logs() as lines:
        await site.assert_fails(403, "no binding rule matches your account", **await site.begin())
    events = {line["event"]: line for line in lines}
    assert events["access_refused"]["lacks"] == "a binding rule"
    assert events["access_refused"]["subject"] == "u-17"
    assert "blue" in events["oidc_claims_received"]["claims"]


@pytest.mark.parametrize(("change", "status"), [({}, 200), ({"BoundAudiences": ["api"]}, 400)])
async def test_method_that_is_written_during_a_callback_applies_to_it(
    site: Site, monkeypatch, change: dict[str, Any], status: int
) -> None:
    finish = OidcFlow.finish

    async def finish_and_write(*arguments):
        result = await finish(*arguments)
        method = json.dumps({"Name": "m", "Config": site.config | change}).encode()
        wire = Wire(
            "127.0.0.1", site.admin.node.server.port
        )  # the test's own connection waits for the callback
        try:
            await wire("PUT", "/v1/acl/auth-method", method, headers={"X-Consul-Token": MANAGEMENT})
        finally:
            await wire.close()
        return result

    monkeypatch.setattr(OidcFlow, "finish", finish_and_write)
    assert (await site.post("callback", **await site.begin())).status == status
    assert site.provider.paths.count("/token") == 1


async def test_types_of_login_do_not_mix(site: Site) -> None:
    response = await login(site.admin, site.provider.id_token())
    assert (response.status, b"takes no bearer token" in response.body) == (400, True)
    await site.admin.make("auth-method", Name="pods", Type="jwt", Config=CONFIG)
    response = await site.post("auth-url", AuthMethod="pods", RedirectURI=REDIRECT)
    assert (response.status, b"is not of type oidc" in response.body) == (400, True)
    listed = await site.admin.request("GET", "/v1/internal/ui/oidc-auth-methods", secret="")
    assert listed.json == [{"Name": "m", "DisplayName": "Example"}]


async def test_configuration_is_validated_and_its_secret_hidden(site: Site) -> None:
    for fields, message in (
        ({"OIDCClientID": ""}, "'OIDCClientID' must be set"),
        ({"OIDCClientSecret": "secret\n"}, "must be printable"),
        ({"AllowedRedirectURIs": []}, "'AllowedRedirectURIs' must be set"),
        ({"AllowedRedirectURIs": ["kv.example"]}, "must be an http or https URL"),
        ({"BoundIssuer": "me"}, "'BoundIssuer' must not be set"),
    ):
        assert message in (await site.configure(**fields)).body.decode()
    as_go_sends_it = {"JWKSURL": "", "ClockSkewLeeway": 0, "OIDCClientUsePKCE": True}
    assert (await site.configure(**as_go_sends_it)).status == 200
    reader = await secret_for(site.admin, 'acl = "read"')
    method = (await site.admin.request("GET", "/v1/acl/auth-method/m", secret=reader)).json
    assert method["Config"]["OIDCClientSecret"] == "<hidden>"


async def test_backup_restores_the_method_and_the_person(site: Site, start) -> None:
    token, pending = await site.sign_in(), await site.begin()
    archive = (await site.admin.request("GET", "/v1/snapshot")).body
    new = Site(await start_with_acls(start), site.provider)
    assert (await new.admin.request("PUT", "/v1/snapshot", archive)).status == 200
    own = await new.admin.request("GET", "/v1/acl/token/self", secret=token["SecretID"])
    assert own.json["Person"] == token["Person"]
    assert own.json["Hash"] == token["Hash"]  # it covers the recorded claims
    assert (await new.post("callback", **pending)).status == 200


@pytest.mark.integration
async def test_consul_restores_a_backup_with_an_oidc_method(site: Site, consul: Wire) -> None:
    await site.admin.request("PUT", "/v1/kv/shop/a", b"1", (await site.sign_in())["SecretID"])
    archive = (await site.admin.request("GET", "/v1/snapshot")).body
    try:
        assert (await consul("PUT", "/v1/snapshot", archive)).status == 200
        assert (await consul("GET", "/v1/kv/shop/a?raw")).body == b"1"
    finally:
        await consul.close()
