"""Bodies that describe tokens, policies and roles, read and judged as Consul does."""

from __future__ import annotations

import re
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final, TypeVar

from kvnode.acl.directory import find, find_named, find_policy, read_rules
from kvnode.acl.documents import Grants, Policy, Role, Token
from kvnode.acl.templates import TEMPLATES
from kvnode.go_json import Members, load
from kvnode.go_text import format_duration, parse_duration_ns, quote
from kvnode.http.messages import Refusal
from kvnode.http.operations import Request
from kvnode.store.engine import Engine

D = TypeVar("D", Policy, Role)

_is_name: Final = re.compile(r"[A-Za-z0-9\-_]{1,128}").fullmatch
is_id: Final = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}").fullmatch
is_identity: Final = re.compile(r"[a-z0-9]([a-z0-9\-_]*[a-z0-9])?").fullmatch
_ALLOWED: Final = "Only alphanumeric characters, '-' and '_' are allowed"
_TTL_MIN: Final = timedelta(minutes=1)
_TTL_MAX: Final = timedelta(hours=24)

_KEPT: Final = frozenset(
    ["hash", "createindex", "modifyindex", "createtime", "namespace", "partition", "authmethod"]
)
"""Members that clients send back as they got them."""
_LINKS: Final = frozenset(
    ["policies", "roles", "serviceidentities", "nodeidentities", "templatedpolicies"]
)
_MEMBERS: Final = {
    "Policy": _KEPT | frozenset(["id", "name", "description", "rules", "datacenters"]),
    "Role": _KEPT | _LINKS - {"roles"} | frozenset(["id", "name", "description"]),
    "Token": _KEPT
    | _LINKS
    | frozenset(
        ["accessorid", "secretid", "description", "local", "expirationtime", "expirationttl"]
    ),
    "AuthMethod": _KEPT
    | frozenset(
        {"name", "type", "displayname", "description", "maxtokenttl", "tokenlocality", "config"}
    ),
    "BindingRule": _KEPT
    | frozenset({"id", "description", "selector", "bindtype", "bindname", "bindvars"}),
    "TemplatedPolicyVariables": frozenset({"name"}),
    "Login": frozenset({"authmethod", "bearertoken", "meta", "namespace", "partition"}),
}


def read_members(body: bytes, what: str) -> Members:
    """Read the members of a ``Policy``, ``Role`` or ``Token``.

    Raises:
        Refusal: It cannot be read, or there is an unknown member: it might have been a limit.
    """
    try:
        value = load(body)
        members = Members(value, "", f"structs.ACL{what}")
    except ValueError as error:
        raise failed(what, error) from error
    for name in value or ():
        if name.lower() not in _MEMBERS[what]:
            raise failed(what, ValueError(f"json: unknown field {quote(name)}"))
    return members


def failed(what: str, error: ValueError) -> Refusal:
    """Return the refusal of a body that cannot be read."""
    return Refusal(400, f"Bad request: {what} decoding failed: {error}")


def read_ahead(members: Members) -> None:
    """Read the rules in the body of a policy, in any thread: ``read_policy`` then knows them, or what is
    wrong with them.
    """
    with suppress(ValueError):
        read_rules(members.text("Rules"))


def read_policy(members: Members, engine: Engine, row_id: str) -> Policy:
    """Build a policy from a body.

    Raises:
        Refusal: It cannot be one.
    """
    name = _name(members, engine, Policy, row_id)
    try:
        rules, description = members.text("Rules"), members.text("Description")
        datacenters = members.texts("Datacenters", "string")
    except ValueError as error:
        raise failed("Policy", error) from error
    try:
        problems = read_rules(rules).problems
    except ValueError as error:
        raise Refusal(500, str(error)) from error
    if problems:
        raise Refusal(500, problems[0])
    return Policy(row_id, name, description, rules, datacenters)


def read_role(members: Members, engine: Engine, row_id: str, datacenter: str) -> Role:
    """Build a role from a body; raises as ``read_policy``."""
    name = _name(members, engine, Role, row_id)
    try:
        return Role(row_id, name, members.text("Description"), _grants(members, engine, datacenter))
    except ValueError as error:
        raise failed("Role", error) from error


def check_name(what: str, name: str) -> None:
    """Refuse what cannot be a name of a policy, a role or an auth method."""
    if not name:
        raise Refusal(500, f"Invalid {what}: no Name is set")
    if not _is_name(name):
        raise Refusal(500, f"Invalid {what}: invalid Name. {_ALLOWED}")


def _name(members: Members, engine: Engine, kind: type[D], row_id: str) -> str:
    """Return the name of a policy or a role; no other one may have it."""
    what = kind.__name__
    try:
        name = members.text("Name")
    except ValueError as error:
        raise failed(what, error) from error
    check_name(what, name)
    other = find_named(engine, kind, name)
    if other is not None and other.row_id != row_id:
        raise Refusal(500, f"Invalid {what}: A {what} with Name {quote(name)} already exists")
    return name


def read_token(members: Members, engine: Engine, former: Token, datacenter: str) -> Token:
    """Build a token from a body: ``former`` with what the body says of its rights.

    Raises:
        Refusal: It cannot be one.
    """
    try:
        roles = [
            _linked(link, "role", partial(find, engine, Role), partial(find_named, engine, Role))
            for link in _objects(members, "Roles")
        ]
        return former._replace(
            description=members.text("Description"),
            grants=_grants(members, engine, datacenter),
            roles=tuple(dict.fromkeys(roles)),
            local=members.boolean("Local"),
        )
    except ValueError as error:
        raise failed("Token", error) from error


def read_expiry(members: Members, now: datetime) -> str:
    """Return when a new token ends, as it is stored; empty: never.

    Raises:
        Refusal: It would be too soon or too late.
    """
    try:
        ttl, at = members.get("ExpirationTTL"), members.text("ExpirationTime")
        if isinstance(ttl, int | float) and not isinstance(ttl, bool):
            lasts = timedelta(microseconds=ttl / 1000)
        else:
            lasts = timedelta(
                microseconds=parse_duration_ns(members.text("ExpirationTTL") or "0") / 1000
            )
        if at and not at.startswith("0001-"):
            if lasts:
                raise Refusal(500, "Token Expiration TTL and Expiration Time cannot both be set")
            lasts = datetime.fromisoformat(at) - now
    except (ValueError, TypeError, OverflowError) as error:
        raise failed("Token", ValueError(str(error))) from error
    if not lasts:
        return ""
    for bound, is_bad, word in (
        (_TTL_MIN, lasts < _TTL_MIN, "less"),
        (_TTL_MAX, lasts > _TTL_MAX, "more"),
    ):
        if is_bad:
            limit = format_duration(int(bound.total_seconds()) * 10**9)
            shown = format_duration(int(lasts.total_seconds() * 10**9))
            message = f"ExpirationTime cannot be {word} than {limit} in the future (was {shown})"
            raise Refusal(500, message)
    return stamp(now + lasts)


def stamp(at: datetime) -> str:
    """Write a time as Go does."""
    return at.astimezone(UTC).isoformat().replace("+00:00", "Z")


def _objects(members: Members, name: str) -> Iterator[Members]:
    for item in members.typed(name, list, f"[]structs.ACL{name}") or ():
        yield Members(item, f".{name}", f"structs.ACL{name}")


def _grants(members: Members, engine: Engine, datacenter: str) -> Grants:
    policies = [
        _linked(
            link,
            "policy",
            partial(find_policy, engine),
            partial(find_named, engine, Policy),
        )
        for link in _objects(members, "Policies")
    ]
    services = []
    for item in _objects(members, "ServiceIdentities"):
        name = item.text("ServiceName")
        if not name:
            raise Refusal(500, "Service identity is missing the service name field on this token")
        if not is_identity(name):
            raise Refusal(500, f"Service identity {quote(name)} has an invalid name. {_ALLOWED}")
        services.append((name, *item.texts("Datacenters", "string")))
    nodes = []
    for item in _objects(members, "NodeIdentities"):
        name, where = item.text("NodeName"), item.text("Datacenter")
        if not name:
            raise Refusal(500, "Node identity is missing the node name field on this token")
        if not is_identity(name):
            raise Refusal(500, f"Node identity has an invalid name. {_ALLOWED}")
        if not where:
            raise Refusal(500, "Node identity is missing the datacenter field on this token")
        nodes.append((name, where))
    templates = [
        (
            item.text("TemplateName"),
            checked_variable(item.text("TemplateName"), variable_of(item, "TemplateVariables")),
            *item.texts("Datacenters", "string"),
        )
        for item in _objects(members, "TemplatedPolicies")
    ]
    return Grants(
        tuple(dict.fromkeys(policies)),
        tuple(services),
        tuple(nodes),
        tuple(dict.fromkeys(templates)),
    )


def variable_of(members: Members, name: str) -> str:
    """Return the name that a templated policy is for."""
    return Members(members.get(name), f".{name}", "structs.ACLTemplatedPolicyVariables").text(
        "Name"
    )


def checked_variable(template: str, name: str) -> str:
    """Return the name that a template is for; empty where it needs none.

    Raises:
        Refusal: There is no such template, or it cannot be for that name.
    """
    found = TEMPLATES.get(template)
    if found is None:
        raise Refusal(500, f"no such ACL templated policy with Name {quote(template)}")
    if found.is_named and not is_identity(name):
        problem = f"the variable Name is missing or invalid. {_ALLOWED}"
        raise Refusal(500, f"validation error for templated policy {quote(template)}: {problem}")
    return name if found.is_named else ""


def _linked(
    link: Members,
    kind: str,
    find_by_id: Callable[[str], Policy | Role | None],
    find_by_name: Callable[[str], Policy | Role | None],
) -> str:
    """Return the id of what a link names, by id or by name."""
    row_id, name = link.text("ID"), link.text("Name")
    if row_id:
        if find_by_id(row_id) is None:
            raise Refusal(500, f"No such ACL {kind} with ID {quote(row_id)}")
        return row_id
    found = find_by_name(name)
    if found is None:
        raise Refusal(500, f"No such ACL {kind} with name {quote(name)}")
    return found.row_id


def wanted_id(request: Request, what: str) -> str:
    """Return the id in the path."""
    found = request.name
    if not found:
        raise Refusal(400, f"Bad request: Missing {what} ID")
    if not is_id(found):
        if request.method == "DELETE" and what == "token":
            raise Refusal(500, "Accessor ID is missing or an invalid UUID")
        problem = "index error: UUID must be 36 characters"
        raise Refusal(500, f"failed acl {what} lookup: {problem}")
    return found


def wanted_name(request: Request, what: str) -> str:
    """Return the name in the path."""
    name = request.name
    if not name:
        raise Refusal(400, f"Bad request: Missing {what}")
    return name


def row_id(members: Members, request: Request, what: str, word: str) -> tuple[str, bool]:
    """Return the id of what is written, and whether it is new."""
    try:
        given = members.text("ID")
    except ValueError as error:
        raise failed(what, error) from error
    if not request.rest:
        if given:
            message = f"Bad request: Cannot specify the ID when creating a new {word}"
            raise Refusal(400, message)
        return str(uuid.uuid4()), True
    found = wanted_id(request, word)
    if given and given != found:
        raise Refusal(400, f"Bad request: {what} ID in URL and payload do not match")
    return found, False
