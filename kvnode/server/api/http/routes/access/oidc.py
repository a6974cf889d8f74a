"""``/v1/acl/oidc/…``: people sign in through an OpenID Connect provider.

A client requests the provider's URL and opens it in a browser. The provider redirects the browser back to
the client with a code, which the client sends to the callback route of any node.
"""

from collections.abc import Iterator
from typing import Final

from kvnode.common import limits
from kvnode.server.api.auth.identity import Identity, InvalidLoginRequest
from kvnode.server.api.auth.oidc_flow import OidcFlow
from kvnode.server.api.auth.users import login_accessor
from kvnode.server.api.http.messages import Response, json_response
from kvnode.server.api.http.operations import Read, Request
from kvnode.server.api.http.parameters import BLOCKING, WRITING
from kvnode.server.api.http.route_permissions import no_permission
from kvnode.server.api.http.router import Route
from kvnode.server.api.http.routes.access import acl_requests
from kvnode.server.api.http.routes.access.acl_crud import AclRows
from kvnode.server.api.http.routes.access.token_issuer import (
    TokenIssuer,
    VerifiedClient,
    login_description,
)
from kvnode.server.core.acl.lookup import find_all
from kvnode.server.core.acl.models import AuthMethod
from kvnode.server.core.store.view import View
from kvnode.server.replication.replica.facade import ReplicaFacade

_DESCRIPTION: Final = "token created via OIDC login"


class OidcRoutes:
    """The handlers of OIDC logins. None of them requires a token."""

    def __init__(self, replica: ReplicaFacade, rows: AclRows, issuer: TokenIssuer) -> None:
        self._replica = replica
        self._rows = rows
        self._issuer = issuer
        self._flow = OidcFlow(issuer.authenticator, lambda: replica.wall_clock.now().timestamp())

    def routes(self) -> tuple[Route, ...]:
        """Return the routes that this class handles."""
        methods = "/v1/internal/ui/oidc-auth-methods"
        return (
            Route("POST", "/v1/acl/oidc/auth-url", self.auth_url, WRITING, needs=no_permission),
            Route("POST", "/v1/acl/oidc/callback", self.callback, WRITING, needs=no_permission),
            Route("GET", methods, self.methods, BLOCKING, needs=no_permission),
        )

    async def auth_url(self, request: Request) -> Response:
        """Start an OIDC login, and return the URL of the provider's sign-in page."""
        fields = acl_requests.decode_body(request.body, "OIDCAuthURLParams")
        with acl_requests.decoding("OIDCAuthURLParams"):
            name = acl_requests.limited_text(fields, "AuthMethod", limits.ACL_NAME)
            redirect_uri = acl_requests.limited_text(fields, "RedirectURI", limits.OIDC_PARAMETER)
            client_nonce = acl_requests.limited_text(fields, "ClientNonce", limits.OIDC_PARAMETER)
            description = login_description(fields, _DESCRIPTION, limits.OIDC_META)
        with self._issuer.reporting_failures(request, name):
            method = await self._issuer.find_method(name)
            url = await self._flow.start(method, redirect_uri, client_nonce, description)
        return json_response({"AuthURL": url})

    async def callback(self, request: Request) -> Response:
        """Finish an OIDC login: exchange the provider's code for an ACL token."""
        fields = acl_requests.decode_body(request.body, "OIDCCallbackParams")
        with acl_requests.decoding("OIDCCallbackParams"):
            name = acl_requests.limited_text(fields, "AuthMethod", limits.ACL_NAME)
            state, code, client_nonce = [
                acl_requests.limited_text(fields, field, limits.OIDC_PARAMETER)
                for field in ("State", "Code", "ClientNonce")
            ]
        redeemed: dict[tuple[str, str], tuple[Identity, str]] = {}

        async def verify(method: AuthMethod) -> VerifiedClient:
            """Redeem the code only once, although a change of the binding rules repeats this call."""
            if not (state and code):
                raise InvalidLoginRequest("State and Code are required")
            if (version := (method.config, method.salt)) not in redeemed:
                if redeemed:
                    raise InvalidLoginRequest(
                        "the auth method has just been changed; sign in again"
                    )
                redeemed[version] = await self._flow.finish(method, state, code, client_nonce)
            identity, description = redeemed[version]
            assert identity.person is not None
            accessor = login_accessor(identity.person.subject, description)
            return VerifiedClient(identity, accessor, description)

        return await self._issuer.issue(request, name, verify)

    def methods(self, request: Request) -> Read:
        """List the names of the auth methods of type oidc, for a sign-in screen."""
        return self._rows.list(request, "oidc auth methods", _oidc_methods)


def _oidc_methods(view: View) -> Iterator[dict[str, str] | None]:
    for method in find_all(view, AuthMethod):
        is_listed = method.type == "oidc"
        yield {"Name": method.row_id, "DisplayName": method.display_name} if is_listed else None
