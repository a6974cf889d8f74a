"""Finds tokens, policies and roles, and what they allow, in the rows of the store."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final, TypeVar

from kvnode.acl.documents import (
    KINDS,
    MANAGEMENT_ID,
    SECRET,
    AuthMethod,
    BindingRule,
    Grants,
    Policy,
    Role,
    Token,
    from_row,
)
from kvnode.acl.rules import INTENTION, NAMED, WHOLE, Access, Rule, parse_rules
from kvnode.acl.templates import rules_for
from kvnode.store.acl import read_acl_row, read_acl_rows
from kvnode.store.engine import Source

D = TypeVar("D", Token, Policy, Role, AuthMethod, BindingRule)
N = TypeVar("N", Policy, Role)

MANAGEMENT: Final = Policy(
    MANAGEMENT_ID,
    "global-management",
    "Builtin Policy that grants unlimited access",
    "".join(
        [
            f'{resource}_prefix "" {{\n\tpolicy = "write"\n'
            + ('\tintentions = "write"\n' if resource == "service" else "")
            + "}\n"
            for resource in NAMED
        ]
        + [f'{resource} = "write"\n' for resource in WHOLE]
    ),
)
"""The policy that is there without a row."""
_FIND: Final = (
    Rule("node", "", True, Access.READ),
    Rule("service", "", True, Access.READ),
)
"""What identities may do: find all services."""
_PLAIN_SECRET: Final = re.compile(rb'"secret":"(\w+)"')


_SHORT_MAX: Final = 16 * 1024
"""Characters. Rules are remembered, since each login makes a node read everybody's anew: those of many short
texts, and of a few long ones."""


def _parse(text: str) -> tuple[Rule, ...] | str:
    """Return the rules of a text, or what is wrong with it."""
    try:
        return parse_rules(text)
    except ValueError as error:
        return str(error)


_parse_short = lru_cache(maxsize=256)(_parse)
_parse_long = lru_cache(maxsize=8)(_parse)


def read_rules(text: str) -> tuple[Rule, ...]:
    """Do as ``parse_rules``, and remember the outcome. Any thread may do it."""
    found = _parse_short(text) if len(text) <= _SHORT_MAX else _parse_long(text)
    if isinstance(found, str):
        raise ValueError(found)  # noqa: TRY004  # the text's mistake
    return found


def rules_of(source: Source, token: Token, datacenter: str) -> Iterator[Rule]:
    """Yield all rules that a token has in a datacenter, directly and by its roles."""
    yield from _granted(source, token.grants, datacenter)
    for role_id in token.roles:
        role = find(source, Role, role_id)
        if role is not None:  # it may have been deleted
            yield from _granted(source, role.grants, datacenter)


def _granted(source: Source, grants: Grants, datacenter: str) -> Iterator[Rule]:
    for policy_id in grants.policies:
        policy = find_policy(source, policy_id)
        if policy is not None and datacenter in (policy.datacenters or (datacenter,)):
            yield from read_rules(policy.rules)
    for name, *datacenters in grants.services:
        if datacenter not in (datacenters or (datacenter,)):
            continue
        yield from _FIND
        for service in (name, f"{name}-sidecar-proxy"):
            yield Rule("service", service, False, Access.WRITE)
            yield Rule(INTENTION, service, False, Access.READ)
    for name, where in grants.nodes:
        if where == datacenter:
            yield Rule("service", "", True, Access.READ)
            yield Rule("node", name, False, Access.WRITE)
    for template, name, *datacenters in grants.templates:
        if datacenter in (datacenters or (datacenter,)):
            yield from rules_for(template, name)


def find(source: Source, kind: type[D], row_id: str) -> D | None:
    """Return a token by its accessor, a policy or a role by its id."""
    row = read_acl_row(source.get, KINDS[kind], row_id)
    return None if row is None else from_row(kind, row)


def find_policy(source: Source, policy_id: str) -> Policy | None:
    """Return a policy, the built-in one included."""
    return MANAGEMENT if policy_id == MANAGEMENT_ID else find(source, Policy, policy_id)


def find_all(source: Source, kind: type[D], since: str = "") -> Iterator[D]:
    """Yield all of a kind in the order of their ids; ``since``: from this one on."""
    for row in read_acl_rows(source, KINDS[kind], since):
        yield from_row(kind, row)


def find_named(source: Source, kind: type[N], name: str) -> N | None:
    """Return the policy or role with a name, the built-in one included. All are looked at."""
    if name == MANAGEMENT.name and isinstance(MANAGEMENT, kind):
        return MANAGEMENT
    mark = json.dumps(name).encode()  # only those that mention it are read in full
    for row in read_acl_rows(source, KINDS[kind]):
        if mark in row.document and (found := from_row(kind, row)).name == name:
            return found
    return None


def find_by_secret(source: Source, secret: str) -> Token | None:
    """Return the token with this secret, which is ``hashed``: how long it takes says nothing about any."""
    row = read_acl_row(source.get, SECRET, secret)
    token = None if row is None else find(source, Token, row.document.decode())
    # A restore may bring the former secret of a token that was made anew.
    return token if token is not None and token.secret == secret else None


def each_logged_in(source: Source, method: str) -> Iterator[tuple[str, str] | None]:
    """Yield accessor and secret of the tokens that an auth method gave, and None for each other token.

    There may be thousands, so they are not decoded: ``to_document`` has one spelling, and within a text each
    quote is escaped.
    """
    mark = b'"auth_method":' + json.dumps(method).encode()
    for row in read_acl_rows(source, KINDS[Token]):
        if mark in row.document:
            plain = _PLAIN_SECRET.search(row.document)
            yield row.row_id, plain[1].decode() if plain else from_row(Token, row).secret
        else:
            yield None


def has_rules(source: Source) -> bool:
    """Whether there is anything but tokens for management."""
    kinds: tuple[type[Policy | Role | AuthMethod | BindingRule], ...]
    kinds = (Policy, Role, AuthMethod, BindingRule)
    return any(next(read_acl_rows(source, KINDS[kind]), None) is not None for kind in kinds) or any(
        token.grants != Grants((MANAGEMENT_ID,)) or token.roles for token in find_all(source, Token)
    )
