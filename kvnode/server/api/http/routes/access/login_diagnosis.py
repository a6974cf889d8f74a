"""``/v1/acl/login/…``: shows an operator why logins succeed or fail. Nothing is stored."""

import json
from functools import partial

from kvnode.common import limits
from kvnode.common.gocompat.go_json import JsonFields
from kvnode.common.gocompat.go_text import quote
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.documents.acl import LoginExplanationJson, LoginVerdictJson, RuleOutcomeJson
from kvnode.errors import PermissionDenied
from kvnode.server.api.auth import bindings, jwts
from kvnode.server.api.auth.authenticator import config_of
from kvnode.server.api.auth.fetch import FetchError
from kvnode.server.api.auth.identity import Identity, LoginError
from kvnode.server.api.auth.method_config import (
    METHOD_TYPES,
    JwtConfig,
    load_config,
    validate_config,
)
from kvnode.server.api.http.messages import Response, json_response
from kvnode.server.api.http.operations import Request
from kvnode.server.api.http.parameters import WRITING
from kvnode.server.api.http.route_permissions import ACL_READ, ACL_WRITE
from kvnode.server.api.http.router import Route
from kvnode.server.api.http.routes.access import acl_requests
from kvnode.server.api.http.routes.access.token_issuer import EvaluatedLogin, TokenIssuer
from kvnode.server.core.acl.lookup import find
from kvnode.server.core.acl.models import AuthMethod, Token
from kvnode.server.core.acl.serializers import binding_rule_json
from kvnode.server.replication.replica.facade import ReplicaFacade
from kvnode.server.replication.replica.futures import catch_up


class LoginDiagnosisRoutes:
    """The handlers that run parts of a login without issuing a token."""

    def __init__(self, replica: ReplicaFacade, issuer: TokenIssuer) -> None:
        self._replica = replica
        self._issuer = issuer

    def routes(self) -> tuple[Route, ...]:
        """Return the routes that this class handles."""
        return (
            Route("POST", "/v1/acl/login/explain", self.explain, WRITING, needs=ACL_READ),
            # The caller chooses a URL that the node requests, as when it writes an auth method.
            Route("POST", "/v1/acl/login/check-provider", self.check, WRITING, needs=ACL_WRITE),
        )

    async def check(self, request: Request) -> Response:
        """Check that this node can use the provider of the auth method in the body."""
        fields = acl_requests.decode_body(request.body, "AuthMethod")
        with acl_requests.decoding("AuthMethod"):
            method_type = fields.text("Type")
            if method_type not in METHOD_TYPES:
                raise ValueError(f"Type must be one of {', '.join(METHOD_TYPES)}")
            validate_config(method_type, fields.get("Config"))
            config = load_config(method_type, json.dumps(fields.get("Config")))
        try:
            await self._issuer.authenticator.check_provider(config)
        except (FetchError, LoginError) as error:
            return json_response({"Error": str(error)})
        return json_response({"Error": ""})

    async def explain(self, request: Request) -> Response:
        """Show which binding rules match a login or a set of claims, and why the others do not."""
        with acl_requests.decoding("LoginExplanation"):
            limits.LOGIN_BODY.check(len(request.body))
        fields = acl_requests.decode_body(request.body, "LoginExplanation")
        while True:
            await catch_up(self._replica)
            try:
                method, identity = await self._identify(fields)
            except (LoginError, FetchError) as error:
                raise ApiError(400, f"Bad request: {error}") from error
            login = await self._issuer.evaluate(method, identity)
            if (verdict := self._verdict(login)) is not None:
                break
        rules = await self._issuer.authenticator.compute(partial(_rules_json, login))
        explanation: LoginExplanationJson = {
            "AuthMethod": method.row_id,
            "Identity": identity.fields,
            "Rules": rules,
            **verdict,
        }
        return json_response(explanation)

    async def _identify(self, fields: JsonFields) -> tuple[AuthMethod, Identity]:
        with acl_requests.decoding("LoginExplanation"):
            name = acl_requests.limited_text(fields, "AuthMethod", limits.ACL_NAME)
            accessor = acl_requests.limited_text(fields, "AccessorID", limits.ACL_NAME)
            bearer = acl_requests.limited_text(fields, "BearerToken", limits.BEARER_TOKEN)
            claims = fields.typed("Claims", dict, "map[string]interface {}")
        if [bool(accessor), bool(bearer), claims is not None].count(True) != 1:
            raise LoginError("exactly one of AccessorID, BearerToken and Claims is required")
        if accessor:
            return self._recorded(accessor, name)
        method = self._method(name)
        authenticator = self._issuer.authenticator
        if claims is None:
            return method, await authenticator.identify(method, bearer)
        return method, await authenticator.compute(
            partial(jwts.identity_in, _jwt_config(method), claims)
        )

    def _recorded(self, accessor: str, name: str) -> tuple[AuthMethod, Identity]:
        token = find(self._replica.store.engine, Token, accessor)
        if token is None:
            raise LoginError("no token has this accessor ID; it may have expired")
        if not token.claims:
            raise LoginError(
                "this token has no record of claims; pass the claims or a bearer token"
            )
        if name not in ("", token.auth_method):
            raise LoginError(f"this token is from the auth method {quote(token.auth_method)}")
        method = self._method(token.auth_method)
        return method, jwts.mapped_identity(_jwt_config(method), json.loads(token.claims))

    def _method(self, name: str) -> AuthMethod:
        method = find(self._replica.store.engine, AuthMethod, name)
        if method is None:
            raise LoginError(f"cannot find auth method with name {quote(name)}")
        return method

    def _verdict(self, login: EvaluatedLogin) -> LoginVerdictJson | None:
        """Return the result of the whole login, or None if its method or rules have just changed."""
        rows = self._replica.store.acl_rows
        missing = [each.name for each in bindings.missing_links(rows, login.bindings)]
        verdict: LoginVerdictJson = {"Missing": missing, "WritablePrefixes": [], "Error": ""}
        try:
            token = self._issuer.grant(Token("", ""), login, rows)
            if token is None:
                return None
            return verdict | {"WritablePrefixes": self._issuer.writable_prefixes(token)}
        except (PermissionDenied, LoginError, limits.LimitError) as error:
            return verdict | {"Error": str(error)}


def _jwt_config(method: AuthMethod) -> JwtConfig:
    config = config_of(method)
    if isinstance(config, JwtConfig):
        return config
    raise LoginError(f"an auth method of type {method.type} has no claims; pass a bearer token")


def _rules_json(login: EvaluatedLogin) -> list[RuleOutcomeJson]:
    return [
        {
            **binding_rule_json(outcome.rule),
            "Bound": [each.variable or each.name for each in outcome.bindings],
            "Reason": outcome.reason,
            "Skipped": [
                {"Value": each.value[:256], "Reason": each.reason} for each in outcome.skipped
            ],
        }
        for outcome in login.outcomes
    ]
