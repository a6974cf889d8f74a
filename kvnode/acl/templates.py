"""Templated policies: built-in policies with a name as their variable, such as ``builtin/service``.

A token or role links a template and supplies the name. ``builtin/workload-identity`` is omitted,
because kvnode has no resource that it could protect.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from kvnode import limits
from kvnode.acl.rules import Rule, parse_rules
from kvnode.gocompat.go_text import quote

NAME: Final = "{{.Name}}"
"""The placeholder for the name, as in Consul's templates."""


class Template(NamedTuple):
    """A templated policy."""

    description: str
    text: str
    """The rules, which may contain the placeholder ``NAME``."""

    @property
    def is_named(self) -> bool:
        """Whether the template requires a name."""
        return NAME in self.text


def _rules(*rules: str) -> str:
    """Format rules, each given as ``resource name level`` or ``resource level``, in Consul's HCL style."""
    lines = []
    for rule in rules:
        resource, *name, level = rule.split(" ")
        label = "" if name == ["*"] else "".join(name)
        block = f'{resource} "{label}" {{\n\tpolicy = "{level}"\n}}'
        lines.append(block if name else f'{resource} = "{level}"')
    return "\n".join(lines)


_DISCOVERY_RULES: Final = ("node_prefix * read", "service_prefix * read")
TEMPLATES: Final = {
    "builtin/service": Template(
        "Allows registering one service and its sidecar proxy, and discovering all services.",
        _rules(f"service {NAME} write", f"service {NAME}-sidecar-proxy write", *_DISCOVERY_RULES),
    ),
    "builtin/node": Template(
        "Allows registering one node, and discovering all services.",
        _rules(f"node {NAME} write", "service_prefix * read"),
    ),
    "builtin/dns": Template(
        "Allows DNS lookups for nodes, services and prepared queries.",
        _rules(*_DISCOVERY_RULES, "query_prefix * read"),
    ),
    "builtin/api-gateway": Template(
        "Allows registering one API gateway, and discovering all services.",
        _rules("mesh read", *_DISCOVERY_RULES, f"service {NAME} write"),
    ),
    "builtin/nomad-server": Template(
        "Grants the permissions of a Nomad server, including token management.",
        _rules("acl write", "agent_prefix * read", "node_prefix * read", "service_prefix * write"),
    ),
    "builtin/nomad-client": Template(
        "Grants the permissions of a Nomad client.",
        _rules("agent_prefix * read", "node_prefix * read", "service_prefix * write"),
    ),
}


ALLOWED_CHARACTERS: Final = "Only alphanumeric characters, '-' and '_' are allowed"
_IDENTITY_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9\-_]*[a-z0-9])?")


def is_identity_name(name: str) -> bool:
    """Whether a name is valid for a service identity, a node identity or a template variable."""
    return len(name) <= limits.ACL_NAME.maximum and _IDENTITY_NAME.fullmatch(name) is not None


def template_variable(template: str, name: str) -> str:
    """Return the variable to store with a template, which is empty if the template has none.

    Raises:
        ValueError: The template does not exist, or the name is not valid for it.
    """
    found = TEMPLATES.get(template)
    if found is None:
        raise ValueError(f"no such ACL templated policy with Name {quote(template[:256])}")
    if found.is_named and not is_identity_name(name):
        problem = f"the variable Name is missing or invalid. {ALLOWED_CHARACTERS}"
        raise ValueError(f"validation error for templated policy {quote(template)}: {problem}")
    return name if found.is_named else ""


def rules_for(template: str, name: str) -> Iterator[Rule]:
    """Yield the rules of a template for a name. An unknown template has no rules."""
    for rule in _parsed(template):
        yield rule._replace(name=rule.name.replace(NAME, name))


@lru_cache(maxsize=len(TEMPLATES))
def _parsed(template: str) -> tuple[Rule, ...]:
    # The name is substituted after parsing, so that it cannot inject rules.
    return parse_rules(TEMPLATES[template].text) if template in TEMPLATES else ()
