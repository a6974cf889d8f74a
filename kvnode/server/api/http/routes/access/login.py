"""``/v1/acl/login``, and the auth methods and binding rules that it uses.

An auth method verifies a bearer token (``auth``), and ``token_issuer`` applies its binding rules.
"""

import json
import secrets
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final

from kvnode.common import limits
from kvnode.common.gocompat.go_json import JsonFields
from kvnode.common.gocompat.go_text import format_duration, quote
from kvnode.common.net.api_error import ApiError
from kvnode.common.net.documents.acl import AuthMethodJson
from kvnode.errors import BadRequest, PermissionDenied, Reason
from kvnode.server.api.auth import bindings, token_names
from kvnode.server.api.auth.authenticator import config_of
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.auth.identity import LoginError
from kvnode.server.api.auth.method_config import (
    METHOD_TYPES,
    foreign_fields,
    load_config,
    validate_config,
    without_credentials,
)
from kvnode.server.api.auth.selectors import parse_selector
from kvnode.server.api.auth.users import login_accessor
from kvnode.server.api.http.context import HttpSettings
from kvnode.server.api.http.messages import Response
from kvnode.server.api.http.operations import Read, Request
from kvnode.server.api.http.parameters import BLOCKING, WRITING, Parameter
from kvnode.server.api.http.route_permissions import ACL_READ, ACL_WRITE, no_permission
from kvnode.server.api.http.router import Route
from kvnode.server.api.http.routes.access import acl_requests
from kvnode.server.api.http.routes.access.acl_crud import (
    CHANGING,
    AclChange,
    AclRows,
    plan_method_removal,
    plan_put,
    rows_of,
)
from kvnode.server.api.http.routes.access.login_diagnosis import LoginDiagnosisRoutes
from kvnode.server.api.http.routes.access.oidc import OidcRoutes
from kvnode.server.api.http.routes.access.token_issuer import (
    TokenIssuer,
    VerifiedClient,
    login_description,
)
from kvnode.server.core.acl.errors import acl_not_found
from kvnode.server.core.acl.lookup import binding_rule_ids, find, find_all
from kvnode.server.core.acl.models import (
    BIND_TYPES,
    TEMPLATED,
    AuthMethod,
    BindingRule,
)
from kvnode.server.core.acl.serializers import binding_rule_json, method_json
from kvnode.server.core.features import Feature
from kvnode.server.core.store.acl_indexes import IndexedRows
from kvnode.server.replication.replica.facade import ReplicaFacade

_OF_METHOD: Final = Parameter("authmethod", "Only rules of this auth method.")
_TOKEN_TTL_MIN_NS: Final = 10**9
"""The minimum ``MaxTokenTTL``. It catches a number of seconds where nanoseconds are expected."""


class LoginRoutes:
    """The handlers of logins, auth methods and binding rules."""

    def __init__(
        self, replica: ReplicaFacade, access: AccessControl, settings: HttpSettings
    ) -> None:
        self._replica = replica
        self._rows = AclRows(replica, access)
        self._access = access
        self._issuer = TokenIssuer(replica, access, settings)

    def routes(self) -> tuple[Route, ...]:
        """Return the routes that this class handles."""
        method, rule = "/v1/acl/auth-method", "/v1/acl/binding-rule"
        return (
            Route("POST", "/v1/acl/login", self.login, WRITING, needs=no_permission),
            Route("POST", "/v1/acl/logout", self.logout, WRITING, needs=no_permission),
            *LoginDiagnosisRoutes(self._replica, self._issuer).routes(),
            *OidcRoutes(self._replica, self._rows, self._issuer).routes(),
            Route("GET", method + "s", self.methods, BLOCKING, needs=ACL_READ),
            Route("PUT", method, self.write_method, WRITING, needs=ACL_WRITE),
            Route("GET", method + "/", self.method, BLOCKING, needs=ACL_READ),
            Route("PUT", method + "/", self.write_method, WRITING, needs=ACL_WRITE),
            Route("DELETE", method + "/", self.delete_method, CHANGING, needs=ACL_WRITE),
            Route("GET", rule + "s", self.rules, (_OF_METHOD, *BLOCKING), needs=ACL_READ),
            Route("PUT", rule, self.write_rule, WRITING, needs=ACL_WRITE),
            Route("GET", rule + "/", self.rule, BLOCKING, needs=ACL_READ),
            Route("PUT", rule + "/", self.write_rule, WRITING, needs=ACL_WRITE),
            Route("DELETE", rule + "/", self.delete_rule, WRITING, needs=ACL_WRITE),
        )

    # -- logging in -----------------------------------------------------------------------------------

    def login(self, request: Request) -> Coroutine[Any, Any, Response]:
        """Exchange a bearer token for an ACL token."""
        fields = acl_requests.decode_body(request.body, "Login")
        with acl_requests.decoding("Login"):
            name = acl_requests.limited_text(fields, "AuthMethod", limits.ACL_NAME)
            bearer = acl_requests.limited_text(fields, "BearerToken", limits.BEARER_TOKEN)
            description = login_description(fields, "token created via login", limits.LOGIN_META)

        async def verify(method: AuthMethod) -> VerifiedClient:
            identity = await self._issuer.authenticator.identify(method, bearer)
            return VerifiedClient(identity, login_accessor(bearer, description), description)

        return self._issuer.issue(request, name, verify)

    def logout(self, request: Request) -> Read:
        """Delete the request's token, which must have been created by a login."""
        if not request.secret:
            raise acl_not_found()

        def plan(_: IndexedRows) -> AclChange:
            token = self._access.token(request.secret)
            if not token.auth_method:
                raise PermissionDenied(lacks="a token from a login", reason=Reason.NOT_FROM_LOGIN)
            return AclChange((), rows_of(token), lambda _: True)

        return self._rows.change(plan)

    # -- auth methods ---------------------------------------------------------------------------------

    def methods(self, request: Request) -> Read:
        """List the auth methods."""
        return self._rows.list(
            request,
            "auth methods",
            lambda view: (method_json(each, config=False) for each in find_all(view, AuthMethod)),
        )

    def method(self, request: Request) -> Read:
        """Read an auth method. Its credentials are shown only to a token that may write ACLs."""
        name = acl_requests.require_name(request, "auth method name")

        def to_json(_: IndexedRows, method: AuthMethod) -> AuthMethodJson:
            document = method_json(method)
            needs = ACL_WRITE(request, self._replica.store)
            if not all(self._access.allows(request.secret, permission) for permission in needs):
                document["Config"] = without_credentials(document["Config"])
            return document

        return self._rows.read(
            request, lambda source: find(source, AuthMethod, name), to_json, ApiError(404, "")
        )

    def write_method(self, request: Request) -> Read:
        """Create or update an auth method."""
        fields = acl_requests.decode_body(request.body, "AuthMethod")

        def plan(source: IndexedRows) -> AclChange:
            method = read_method(fields, source, request.name)
            existing = find(source, AuthMethod, method.row_id)
            _require_levels(self._replica.store.level(), method, existing)
            return plan_put(existing, method, method_json)

        return self._rows.change(plan)

    def delete_method(self, request: Request) -> Coroutine[Any, Any, Response]:
        """Delete an auth method, its binding rules, and the tokens that it issued."""
        name = acl_requests.require_name(request, "auth method name")
        return self._rows.change_in_slices(request, partial(plan_method_removal, name))

    # -- binding rules --------------------------------------------------------------------------------

    def rules(self, request: Request) -> Read:
        """List the binding rules."""
        method = _OF_METHOD.text(request.options)
        return self._rows.list(
            request,
            ("binding rules", method),
            lambda view: (
                binding_rule_json(rule) if not method or rule.method == method else None
                for rule in find_all(view, BindingRule)
            ),
        )

    def rule(self, request: Request) -> Read:
        """Read a binding rule."""
        row_id = acl_requests.require_id(request, "binding rule")
        return self._rows.read(
            request,
            lambda source: find(source, BindingRule, row_id),
            lambda _, rule: binding_rule_json(rule),
            ApiError(404, ""),
        )

    def write_rule(self, request: Request) -> Read:
        """Create or update a binding rule."""
        fields = acl_requests.decode_body(request.body, "BindingRule")
        row_id, is_new = acl_requests.row_id(fields, request, "BindingRule", "binding rule")

        def plan(source: IndexedRows) -> AclChange:
            existing = find(source, BindingRule, row_id)
            if existing is None and not is_new:
                raise ApiError(500, f"cannot find binding rule {row_id}")
            rule = read_rule(fields, source, row_id)
            if existing is None or existing.method != rule.method:
                with acl_requests.decoding("BindingRule"):
                    limits.BINDING_RULES.check(len(binding_rule_ids(source, rule.method)) + 1)
            return plan_put(existing, rule, binding_rule_json)

        return self._rows.change(plan)

    def delete_rule(self, request: Request) -> Read:
        """Delete a binding rule. Existing tokens keep their permissions."""
        row_id = acl_requests.require_id(request, "binding rule")
        return self._rows.remove(BindingRule, row_id, request)


def read_method(fields: JsonFields, source: IndexedRows, name_in_path: str) -> AuthMethod:
    """Build an auth method from a body. Raise ``ApiError`` if it is invalid."""
    given, config = _method_without_config(fields, name_in_path), fields.get("Config") or {}
    existing = find(source, AuthMethod, given.row_id)
    kind = given.type or (existing.type if existing else "")
    if kind not in METHOD_TYPES:
        types = " ".join(METHOD_TYPES)
        raise ApiError(500, f"Invalid Auth Method: Type should be one of: [{types}]")
    if existing is not None and existing.type != kind:
        raise ApiError(500, "the Type field of an Auth Method is immutable")
    try:
        validate_config(kind, config)
    except limits.LimitError as error:
        raise acl_requests.failed("AuthMethod", error) from error
    except ValueError as error:
        raise ApiError(500, f"Invalid Auth Method: {error}") from error
    if kind == "kubernetes" and existing is not None:
        config = _with_stored_audiences(config, json.loads(existing.config))
    method = given._replace(type=kind, config=json.dumps(config, sort_keys=True))
    if method.name_format:
        try:
            token_names.check_format(method, load_config(kind, method.config))
        except ValueError as error:
            raise ApiError(500, f"Invalid Auth Method: invalid TokenNameFormat: {error}") from error
    if kind == "oidc":
        # An update keeps the salt, so that pending logins survive it.
        method = method._replace(salt=(existing and existing.salt) or secrets.token_hex(32))
    return method


def _require_levels(level: int, method: AuthMethod, existing: AuthMethod | None) -> None:
    """Reject what older members would ignore, or what would fail their logins."""
    if method.name_format not in ("", existing and existing.name_format):
        acl_requests.require_level(level, Feature.TOKEN_NAMES, "TokenNameFormat")
    if foreign := foreign_fields(method.type, json.loads(method.config)):
        subject = f"the empty field {foreign[0]} in a Config of type {method.type}"
        acl_requests.require_level(level, Feature.MIXED_METHOD_CONFIGS, subject)


def _with_stored_audiences(config: dict[str, Any], stored: dict[str, Any]) -> dict[str, Any]:
    """Keep a Kubernetes method's ``BoundAudiences``, which Consul's clients do not know. Null removes it."""
    field = "boundaudiences"
    kept = {name: value for name, value in stored.items() if value and name.lower() == field}
    if not kept or field not in map(str.lower, config):
        return config | kept
    return {
        name: value for name, value in config.items() if value is not None or name.lower() != field
    }


def _method_without_config(members: JsonFields, name_in_path: str) -> AuthMethod:
    with acl_requests.decoding("AuthMethod"):
        name = members.text("Name") or name_in_path
        method = AuthMethod(
            name,
            members.text("Type"),
            acl_requests.description_of(members),
            acl_requests.duration_ns(members, "MaxTokenTTL"),
            members.text("TokenLocality"),
            display_name=acl_requests.limited_text(members, "DisplayName", limits.ACL_DESCRIPTION),
            name_format=acl_requests.limited_text(members, "TokenNameFormat", limits.TOKEN_NAME),
        )
    if name_in_path not in ("", name):
        raise ApiError(400, "Bad request: AuthMethod Name in URL and payload do not match")
    acl_requests.check_name("Auth Method", name)
    if method.token_ttl_ns and method.token_ttl_ns < _TOKEN_TTL_MIN_NS:
        ttl, minimum = format_duration(method.token_ttl_ns), format_duration(_TOKEN_TTL_MIN_NS)
        raise ApiError(500, f"MaxTokenTTL {ttl} cannot be less than {minimum}")
    if method.locality not in ("", "local", "global"):
        problem = "TokenLocality should be one of 'local' or 'global'"
        raise ApiError(500, f"Invalid Auth Method: {problem}")
    return method


def read_rule(fields: JsonFields, source: IndexedRows, row_id: str) -> BindingRule:
    """Build a binding rule from a body. Raise ``ApiError`` if it is invalid, or ``LevelTooLow``."""
    with acl_requests.decoding("BindingRule"):
        given = BindingRule(
            row_id,
            acl_requests.limited_text(fields, "AuthMethod", limits.ACL_NAME),
            acl_requests.limited_text(fields, "BindType", limits.ACL_NAME),
            acl_requests.limited_text(fields, "BindName", limits.BIND_NAME),
            acl_requests.limited_text(fields, "Selector", limits.SELECTOR),
            acl_requests.description_of(fields),
            acl_requests.variable_of(fields, "BindVars"),
            bind_pattern=acl_requests.limited_text(fields, "BindPattern", limits.BIND_PATTERN),
        )
    existing = find(source, BindingRule, row_id)
    rule = given._replace(method=given.method or (existing.method if existing else ""))
    if (
        existing is not None
        and fields.get("BindPattern") is None
        and _needs_pattern(rule, existing)
    ):
        rule = rule._replace(bind_pattern=existing.bind_pattern)  # Consul's clients do not know it
    _check_rule(source, rule)
    return rule


def _needs_pattern(update: BindingRule, existing: BindingRule) -> bool:
    """Whether an update still binds a claim, or comes from a client that does not know ``BindVars``."""
    if update.bind_variable:
        return "${" in update.bind_variable
    return (update.bind_type, update.bind_name) == (existing.bind_type, existing.bind_name)


def _check_rule(source: IndexedRows, rule: BindingRule) -> None:
    """Reject a binding rule that could never work."""
    if not rule.method:
        raise ApiError(500, "Invalid Binding Rule: no AuthMethod is set")
    method = find(source, AuthMethod, rule.method)
    if method is None:
        raise ApiError(500, f"cannot find auth method with name {quote(rule.method)}")
    try:
        parse_selector(rule.selector, method.type)
    except BadRequest as error:
        raise ApiError(500, f"invalid Binding Rule: Selector is invalid: {error}") from error
    if rule.bind_type not in BIND_TYPES:
        raise ApiError(500, f"Invalid Binding Rule: unknown BindType {quote(rule.bind_type)}")
    if rule.bind_pattern:
        try:
            bindings.check_pattern(rule)
        except ValueError as error:
            raise ApiError(500, f"Invalid Binding Rule: invalid BindPattern: {error}") from error
    if not rule.bind_name:
        raise ApiError(500, "Invalid Binding Rule: no BindName is set")
    if rule.bind_variable and rule.bind_type != TEMPLATED:
        raise ApiError(500, f"Invalid Binding Rule: BindVars needs the BindType {TEMPLATED}")
    if rule.bind_type == TEMPLATED:
        acl_requests.require_template(
            source, rule.bind_name, "Invalid Binding Rule: invalid BindName: "
        )
    try:
        bindings.check_rule(rule, config_of(method))
    except ValueError as error:
        raise ApiError(500, f"Invalid Binding Rule: invalid BindName: {error}") from error
    except LoginError as error:
        raise ApiError(500, str(error)) from error
