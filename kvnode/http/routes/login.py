"""``/v1/acl/login``: tokens for whoever can prove its identity, and the rules by which they get them.

An auth method says whom it trusts (``http.acl.identities``), and binding rules say what those may do whom a
selector fits, such as ``serviceaccount.namespace==shop``.
"""

from __future__ import annotations

import json
import re
import uuid
from collections.abc import Coroutine
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final

from kvnode.acl.directory import find, find_all, find_named
from kvnode.acl.documents import (
    KINDS,
    AuthMethod,
    BindingRule,
    Grants,
    Role,
    Token,
    token_rows,
)
from kvnode.auth.key_sets import KeySets
from kvnode.errors import BadRequest, PermissionDenied
from kvnode.go_text import INT64_MAX, parse_duration_ns, quote
from kvnode.http.access import AccessControl
from kvnode.http.acl import bodies
from kvnode.http.acl.identities import (
    Identity,
    check_config,
    fetch_keys,
    identify,
    selectable,
    variables_of,
)
from kvnode.http.acl.rows import (
    AclRows,
    Change,
    at,
    ended,
    new_token,
    replacing,
    rows_of,
    without_method,
)
from kvnode.http.acl.shown import binding_rule_json, method_json, token_json
from kvnode.http.completion import catch_up, wait_for
from kvnode.http.context import HttpSettings
from kvnode.http.messages import Refusal, Response, json_answer
from kvnode.http.needs import ACL_READ, ACL_WRITE, anybody
from kvnode.http.operations import Read, Request
from kvnode.http.parameters import BLOCKING, DC, PRETTY, Parameter
from kvnode.http.registry.filters import parse_filter
from kvnode.http.router import Route
from kvnode.replica.facade import ReplicaFacade
from kvnode.store.acl import AclWrite, read_acl_index
from kvnode.store.engine import Engine
from kvnode.store.results import Refused

_WRITE: Final = (PRETTY, DC)
_OF_METHOD: Final = Parameter("authmethod", "Only rules of this method.")
_VARIABLE: Final = re.compile(r"\$\{([^}]*)\}")
_TEMPLATED: Final = "templated-policy"
_BIND_TYPES: Final = ("service", "role", "node", _TEMPLATED)


class LoginRoutes:
    """The handlers."""

    def __init__(
        self, replica: ReplicaFacade, access: AccessControl, settings: HttpSettings
    ) -> None:
        self._replica = replica
        self._rows = AclRows(replica)
        self._access = access
        self._key_sets = KeySets(fetch_keys)
        self._datacenter = settings.datacenter

    def routes(self) -> tuple[Route, ...]:
        """Declare them."""
        method, rule = "/v1/acl/auth-method", "/v1/acl/binding-rule"
        return (
            Route("POST", "/v1/acl/login", self.login, _WRITE, needs=anybody),
            Route("POST", "/v1/acl/logout", self.logout, _WRITE, needs=anybody),
            Route("GET", method + "s", self.methods, BLOCKING, needs=ACL_READ),
            Route("PUT", method, self.write_method, _WRITE, needs=ACL_WRITE),
            Route("GET", method + "/", self.method, BLOCKING, needs=ACL_READ),
            Route("PUT", method + "/", self.write_method, _WRITE, needs=ACL_WRITE),
            Route("DELETE", method + "/", self.delete_method, _WRITE, needs=ACL_WRITE),
            Route("GET", rule + "s", self.rules, (_OF_METHOD, *BLOCKING), needs=ACL_READ),
            Route("PUT", rule, self.write_rule, _WRITE, needs=ACL_WRITE),
            Route("GET", rule + "/", self.rule, BLOCKING, needs=ACL_READ),
            Route("PUT", rule + "/", self.write_rule, _WRITE, needs=ACL_WRITE),
            Route("DELETE", rule + "/", self.delete_rule, _WRITE, needs=ACL_WRITE),
        )

    # -- logging in -----------------------------------------------------------------------------------

    async def login(self, request: Request) -> Response:
        """Get a token for an identity."""
        members = bodies.read_members(request.body, "Login")
        try:
            name, bearer = members.text("AuthMethod"), members.text("BearerToken")
            meta = members.typed("Meta", dict, "map[string]string") or {}
        except ValueError as error:
            raise bodies.failed("Login", error) from error
        try:
            return await self._log_in(request, name, bearer, meta)
        except (PermissionDenied, Refusal) as error:
            self._access.audit.login_failed(request.caller, name, error)
            raise

    async def _log_in(
        self, request: Request, name: str, bearer: str, meta: dict[str, Any]
    ) -> Response:
        await catch_up(self._replica)
        method = find(self._replica.store.engine, AuthMethod, name)
        if method is None:
            raise PermissionDenied("ACL not found", lacks="an auth method of this name")
        identity = await identify(method, bearer, self._key_sets)
        secret = str(uuid.uuid4())
        while True:
            engine = self._replica.store.engine
            if find(engine, AuthMethod, name) != method:
                return await self._log_in(request, name, bearer, meta)  # it changed meanwhile
            token = self._grant(new_token(secret), method, identity, meta)
            removals = tuple(ended(engine, datetime.now(UTC), token.row_id))
            command = AclWrite(read_acl_index(engine.get), tuple(token_rows(token)), removals)
            result = await wait_for(partial(self._replica.write, command))
            if not isinstance(result.value, Refused):
                self._access.audit.logged_in(request.caller, token.row_id, name, identity.variables)
                shown = token_json(engine, at(token, result.index), secret)
                return json_answer(shown)
            await catch_up(self._replica)

    def _grant(
        self, token: Token, method: AuthMethod, identity: Identity, meta: dict[str, Any]
    ) -> Token:
        """Give a token what the binding rules say.

        Raises:
            PermissionDenied: They say nothing.
        """
        engine = self._replica.store.engine
        found: dict[str, list[str]] = {kind: [] for kind in _BIND_TYPES}
        templates = []
        for rule in find_all(engine, BindingRule):
            if rule.method == method.row_id and _selects(rule, method, identity):
                _check_variables(rule, method)  # the method may have changed
                is_templated = rule.bind_type == _TEMPLATED
                computed = rule.bind_variable if is_templated else rule.bind_name
                name = _VARIABLE.sub(lambda each: identity.variables[each[1]], computed)
                if is_templated:
                    templates.append(
                        (rule.bind_name, bodies.checked_variable(rule.bind_name, name))
                    )
                elif not bodies.is_identity(name) and rule.bind_type != "role":
                    what = f"computed {quote(rule.bind_type)} bind name for bind target is invalid"
                    raise Refusal(500, f"{what}: {quote(name)}")
                found[rule.bind_type].append(name)
        named = [find_named(engine, Role, name) for name in dict.fromkeys(found["role"])]
        roles = sorted([role.row_id for role in named if role is not None])
        if not (roles or found["service"] or found["node"] or templates):
            raise PermissionDenied(lacks="a binding rule")
        description = "token created via login"
        if meta:
            description += ": " + json.dumps(meta, separators=(",", ":"), sort_keys=True)
        expires = ""
        if method.token_ttl_ns:
            lasts = timedelta(microseconds=method.token_ttl_ns / 1000)
            expires = bodies.stamp(datetime.now(UTC) + lasts)
        return token._replace(
            description=description,
            grants=Grants(
                services=tuple([(name,) for name in dict.fromkeys(found["service"])]),
                nodes=tuple([(name, self._datacenter) for name in dict.fromkeys(found["node"])]),
                templates=tuple(dict.fromkeys(templates)),
            ),
            roles=tuple(roles),
            local=True,
            auth_method=method.row_id,
            expires=expires,
        )

    def logout(self, request: Request) -> Read:
        """Delete the token that the request shows, if it came from a login."""
        if not request.secret:
            raise PermissionDenied("ACL not found")

        def plan(_: Engine) -> Change:
            token = self._access.token(request.secret)
            if not token.auth_method:
                raise PermissionDenied(lacks="a token from a login")
            return Change((), rows_of(token), lambda _: True)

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
        """Read an auth method."""
        name = bodies.wanted_name(request, "auth method name")
        return self._rows.read(
            request,
            lambda engine: find(engine, AuthMethod, name),
            lambda _, method: method_json(method),
            Refusal(404, ""),
        )

    def write_method(self, request: Request) -> Read:
        """Make an auth method, or change one."""
        members = bodies.read_members(request.body, "AuthMethod")
        try:
            name = request.name or members.text("Name")
            kind, description = members.text("Type"), members.text("Description")
            ttl, locality = members.get("MaxTokenTTL"), members.text("TokenLocality")
            ttl_ns = (
                ttl if type(ttl) is int else parse_duration_ns(members.text("MaxTokenTTL") or "0")
            )
        except ValueError as error:
            raise bodies.failed("AuthMethod", error) from error
        if not 0 <= ttl_ns <= INT64_MAX:  # 0 would be for ever
            raise Refusal(500, "Invalid Auth Method: MaxTokenTTL is not a possible duration")
        bodies.check_name("Auth Method", name)
        if kind not in ("jwt", "kubernetes"):
            raise Refusal(500, "Invalid Auth Method: Type should be one of: [jwt kubernetes]")
        config = members.get("Config") or {}
        made = AuthMethod(
            name, kind, description, ttl_ns, locality, json.dumps(config, sort_keys=True)
        )

        def plan(engine: Engine) -> Change:
            former = find(engine, AuthMethod, name)
            if former is not None and former.type != kind:
                raise Refusal(500, "the Type field of an Auth Method is immutable")
            try:
                check_config(kind, config)
            except ValueError as error:
                raise Refusal(500, f"Invalid Auth Method: {error}") from error
            return replacing(former, made, method_json)

        return self._rows.change(plan)

    def delete_method(self, request: Request) -> Coroutine[Any, Any, Response]:
        """Delete an auth method, its binding rules, and the tokens that it gave."""
        name = bodies.wanted_name(request, "auth method name")
        return self._rows.change_in_turns(request, partial(without_method, name))

    # -- binding rules --------------------------------------------------------------------------------

    def rules(self, request: Request) -> Read:
        """List the binding rules."""
        method = request.options.first(_OF_METHOD.name)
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
        row_id = bodies.wanted_id(request, "binding rule")
        return self._rows.read(
            request,
            lambda engine: find(engine, BindingRule, row_id),
            lambda _, rule: binding_rule_json(rule),
            Refusal(404, ""),
        )

    def write_rule(self, request: Request) -> Read:
        """Make a binding rule, or change one."""
        members = bodies.read_members(request.body, "BindingRule")
        row_id, is_new = bodies.row_id(members, request, "BindingRule", "binding rule")
        try:
            made = BindingRule(
                row_id,
                members.text("AuthMethod"),
                members.text("BindType"),
                members.text("BindName"),
                members.text("Selector"),
                members.text("Description"),
                bodies.variable_of(members, "BindVars"),
            )
        except ValueError as error:
            raise bodies.failed("BindingRule", error) from error

        def plan(engine: Engine) -> Change:
            former = find(engine, BindingRule, row_id)
            if former is None and not is_new:
                raise Refusal(500, f"cannot find binding rule {row_id}")
            _check_rule(engine, made)
            return replacing(former, made, binding_rule_json)

        return self._rows.change(plan)

    def delete_rule(self, request: Request) -> Read:
        """Delete a binding rule; tokens that it gave rights to keep them."""
        row_id = bodies.wanted_id(request, "binding rule")
        return self._rows.change(
            lambda _: Change((), [(KINDS[BindingRule], row_id)], lambda _: True)
        )


def _selects(rule: BindingRule, method: AuthMethod, identity: Identity) -> bool:
    return not rule.selector or parse_filter(rule.selector, selectable(method))(identity.fields)


def _check_rule(engine: Engine, rule: BindingRule) -> None:
    """Refuse a rule that could never work."""
    if not rule.method:
        raise Refusal(500, "Invalid Binding Rule: no AuthMethod is set")
    method = find(engine, AuthMethod, rule.method)
    if method is None:
        raise Refusal(500, f"cannot find auth method with name {quote(rule.method)}")
    if rule.selector:
        try:
            parse_filter(rule.selector, selectable(method))
        except BadRequest as error:
            raise Refusal(500, f"invalid Binding Rule: Selector is invalid: {error}") from error
    if rule.bind_type not in _BIND_TYPES:
        raise Refusal(500, f"Invalid Binding Rule: unknown BindType {quote(rule.bind_type)}")
    if not rule.bind_name:
        raise Refusal(500, "Invalid Binding Rule: no BindName is set")
    if rule.bind_type == _TEMPLATED:
        # Whatever stands in ${…} is judged when somebody logs in.
        bodies.checked_variable(rule.bind_name, _VARIABLE.sub("x", rule.bind_variable))
    _check_variables(rule, method)


def _check_variables(rule: BindingRule, method: AuthMethod) -> None:
    known = variables_of(method)
    for name in _VARIABLE.findall(rule.bind_name + rule.bind_variable):
        if name not in known:
            what = "Invalid Binding Rule: invalid BindName"
            raise Refusal(500, f"{what}: unknown variable accessed: {name}")
