"""How real identity providers behave, according to the cited sources. None of the products is run."""

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True)
class Profile:
    """One provider. Its pattern and ``Config`` come from the manual's table of providers."""

    row: str
    """The provider's name in that table."""
    source: str
    member: dict[str, list[str]]
    """The claims of a person who must get the team ``shop`` and no other."""
    behavior: dict[str, Any] = field(default_factory=dict)
    """Settings of ``oidc_provider.cjs``."""
    config: dict[str, Any] = field(default_factory=dict)
    """Further fields of the auth method."""
    error: str = ""
    """The message that the person gets, if the login must fail."""
    logged: str = ""
    """The provider's reason for that failure."""


_DEX = "https://github.com/dexidp/website/blob/main/content/docs/connectors/"
_AD_FS = "https://github.com/DuendeArchive/identity-model-oidc-client-js/issues/1077"
_IN_TOKEN = {"claimsInIdToken": True}
_OWN_SCOPE = {"groupsScope": "groups"}
_NO_USERINFO = _IN_TOKEN | {
    "userinfoChallenge": 'Bearer error="invalid_token", error_description="MSIS9921: wrong audience"'
}
_OPTIONAL_CLAIM = {"ClaimMappings": {"department": "department"}}

PROFILES = {
    "keycloak": Profile(
        "Keycloak",
        "https://github.com/keycloak/keycloak, GroupMembershipMapper.java",
        {"groups": ["/shop", "/bank/interns", "/Everyone"]},
        _IN_TOKEN,
    ),
    "entra": Profile(
        "Entra ID",
        "https://learn.microsoft.com/en-us/security/zero-trust/develop/"
        "configure-tokens-group-claims-app-roles",
        {"roles": ["team.shop"], "groups": ["0760b6cf-170e-4a14-91b3-4b78e0739963"]},
        _IN_TOKEN,
    ),
    "google": Profile(
        "Google through Dex",
        _DEX + "google.md",
        {"groups": ["shop@example.com", "bank@example.com.test"]},
        _IN_TOKEN | _OWN_SCOPE,
    ),
    "okta": Profile(
        "Okta",
        "https://developer.okta.com/docs/guides/customize-tokens-dynamic/dynamic-allowlist-org-as/",
        {"groups": ["Everyone", "team-shop"]},
        _OWN_SCOPE,
    ),
    "gitlab": Profile(
        "GitLab",
        "https://docs.gitlab.com/integration/openid_connect_provider",
        {
            "groups_direct": ["acme", "acme/shop", "other/bank"],
            "groups": ["acme/shop", "acme/bank"],
        },
        _IN_TOKEN,
    ),
    "github": Profile(
        "GitHub through Dex",
        _DEX + "github.md",
        {"groups": ["acme:shop", "other:bank"]},
        _IN_TOKEN | _OWN_SCOPE,
    ),
    "ad-fs": Profile(
        "AD FS", _AD_FS, {"groups": ["Domain Users", "team-shop"]}, _NO_USERINFO, _OPTIONAL_CLAIM
    ),
    "ad-fs-with-userinfo": Profile(
        "AD FS",
        _AD_FS,
        {"groups": ["team-shop"]},
        _NO_USERINFO,
        _OPTIONAL_CLAIM | {"OIDCSkipUserInfo": False},
        error="set OIDCSkipUserInfo",
        logged="MSIS9921",
    ),
    "client-secret-post": Profile(
        "Keycloak",
        "https://github.com/golang/oauth2, RetrieveToken in internal/token.go",
        {"groups": ["/shop"]},
        {"postOnly": True},
    ),
    "access-denied": Profile(
        "Keycloak",
        "https://github.com/auth0/express-openid-connect/issues/363",
        {"groups": ["/shop"]},
        {"postOnly": True},
        {"OIDCClientSecret": "wrong"},
        error="rejected the login (access_denied)",
        logged="Unauthorized",
    ),
    "expired-secret": Profile(
        "Entra ID",
        "https://github.com/Azure-Samples/ms-identity-python-webapp/issues/67",
        {"roles": ["team.shop"]},
        {"secretHasExpired": True},
        error="may have expired",
        logged="secret is expired",
    ),
}
