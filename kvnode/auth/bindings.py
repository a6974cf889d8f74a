"""Computes the roles, policies and identities that binding rules grant to a login."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from kvnode import limits
from kvnode.acl.lookup import READ_ONLY, NameIndex, find_template
from kvnode.acl.models import BIND_TYPES, TEMPLATED, BindingRule, Grants, Policy, Role
from kvnode.acl.templates import is_identity_name, no_such_template, template_variable
from kvnode.auth.identity import Identity, LoginError
from kvnode.auth.method_config import JwtConfig, MethodConfig
from kvnode.auth.token_review import ACCOUNT_FIELDS
from kvnode.gocompat.go_text import quote
from kvnode.store.engine import RowSource

_VARIABLE: Final = re.compile(r"\$\{([^{}]*)\}")
_is_link_name: Final = re.compile(r"[A-Za-z0-9\-_]{1,256}").fullmatch


class Binding(NamedTuple):
    """The result of one binding rule."""

    bind_type: str
    name: str
    """The name of the role, policy, service, node or template."""
    variable: str = ""
    """The variable of a templated policy."""


def check_rule(rule: BindingRule, config: MethodConfig) -> None:
    """Check that a rule can produce a valid name.

    Raises:
        ValueError: It uses an unknown variable, or is invalid whatever its variables contain.
    """
    if isinstance(config, JwtConfig):
        names = [f"value.{name}" for name in config.claim_mappings.values()]
        if len(lists := list_variables(rule)) > 1:
            raise ValueError("BindVars can contain only one list claim")
        names += lists & {f"list.{name}" for name in config.list_claim_mappings.values()}
    else:
        names = [f"serviceaccount.{name}" for name in ACCOUNT_FIELDS]
    _bind(rule, dict.fromkeys(names, "x"))


def list_variables(rule: BindingRule) -> set[str]:
    """Return the list claims in a rule's ``BindVars``, such as ``list.groups``."""
    names = [name.strip() for name in _VARIABLE.findall(rule.bind_variable)]
    return {name for name in names if name.startswith("list.")}


def bind(rules: Iterable[BindingRule], identity: Identity) -> list[Binding]:
    """Compute the bindings of the rules that selected an identity, without duplicates.

    A rule of an unknown type is skipped, as in Consul.

    Raises:
        LoginError: A name is invalid. The rule is not skipped, because its role might contain a deny.
    """
    bindings: dict[Binding, None] = {}
    try:
        for rule in rules:
            if rule.bind_type == TEMPLATED and (lists := list_variables(rule)):
                claim = min(lists)
                items = identity.fields.get("list", {}).get(claim.removeprefix("list."), ())
                bindings |= dict.fromkeys(_bind_each(rule, identity.variables, claim, items))
                limits.ACL_LINKS.check(len(bindings))
            elif rule.bind_type in BIND_TYPES:
                bindings[_bind(rule, identity.variables)] = None
    except ValueError as error:
        raise LoginError(str(error)) from error
    return list(bindings)


def _bind_each(
    rule: BindingRule, variables: Mapping[str, str], claim: str, items: Sequence[str]
) -> list[Binding]:
    """Bind a template once for each item of a list claim.

    Items that give no valid name are skipped, because a directory also lists groups such as "Domain Users".
    """
    names = [
        _interpolate(rule.bind_variable, {**variables, claim: item}, lower=True) for item in items
    ]
    return [Binding(TEMPLATED, rule.bind_name, name) for name in names if is_identity_name(name)]


def resolve(
    source: RowSource, bindings: list[Binding], datacenter: str
) -> tuple[Grants, tuple[str, ...]]:
    """Return the grants and role IDs of a new token. Unknown roles and policies are left out.

    Raises:
        LoginError: A template does not exist, so the token would be denied.
    """

    def of_type(bind_type: str) -> list[Binding]:
        return [binding for binding in bindings if binding.bind_type == bind_type]

    def ids(bind_type: str, names: NameIndex) -> tuple[str, ...]:
        found = {
            names.find(each.name) or names.find_any_case(each.name) for each in of_type(bind_type)
        }
        return tuple(sorted(found - {""}))

    for template in dict.fromkeys([each.name for each in of_type(TEMPLATED)]):
        if find_template(source, template) is None:
            raise LoginError(no_such_template(template))
    grants = Grants(
        ids("policy", NameIndex(source, Policy)),
        tuple([(each.name,) for each in of_type("service")]),
        tuple([(each.name, datacenter) for each in of_type("node")]),
        tuple([(each.name, each.variable) for each in of_type(TEMPLATED)]),
    )
    return grants, ids("role", NameIndex(source, Role))


def _bind(rule: BindingRule, variables: Mapping[str, str]) -> Binding:
    """Compute one binding. As in Consul, the case of a variable's value does not matter."""
    if rule.bind_type == TEMPLATED:
        variable = _interpolate(rule.bind_variable, variables, lower=True)
        return Binding(TEMPLATED, rule.bind_name, template_variable(rule.bind_name, variable))
    is_link = rule.bind_type in ("role", "policy")
    name = _interpolate(rule.bind_name, variables, lower=not is_link)
    # Only the rule itself can name the built-in policy: a claim must not select it.
    is_built_in = (rule.bind_type, rule.bind_name) == ("policy", READ_ONLY.name)
    if not (is_built_in or (_is_link_name(name) if is_link else is_identity_name(name))):
        problem = f"computed {quote(rule.bind_type)} bind name for bind target is invalid"
        raise ValueError(f"{problem}: {quote(name[:300])}")
    return Binding(rule.bind_type, name)


def _interpolate(template: str, variables: Mapping[str, str], *, lower: bool) -> str:
    def value_of(match: re.Match[str]) -> str:
        name = match[1].strip()
        if name not in variables:
            raise ValueError(f"unknown variable accessed: {name}")
        value = variables[name]
        # Only ASCII is folded: the Kelvin sign, for example, must not become "k".
        return value.lower() if lower and value.isascii() else value

    return _VARIABLE.sub(value_of, template)
