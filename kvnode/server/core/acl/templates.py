"""Templated policies: rules with a name as their variable, such as ``key_prefix "teams/{{.Name}}/"``.

A token or role links a template and supplies the name. Operators define templates beside the built-in ones.
``builtin/workload-identity`` is omitted, because kvnode has no resource that it could protect.

A name cannot widen a rule, for three reasons: it is substituted after parsing, it consists of a few plain
characters, and in a prefix it is followed by a character that no name contains.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from kvnode.common import limits
from kvnode.common.gocompat.go_text import quote
from kvnode.server.core.acl.models import Template
from kvnode.server.core.acl.rules import Rule

NAME: Final = "{{.Name}}"
"""The placeholder for the name, as in Consul's templates."""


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
_BUILT_IN: Final = (
    Template(
        "builtin/service",
        "Allows registering one service and its sidecar proxy, and discovering all services.",
        _rules(f"service {NAME} write", f"service {NAME}-sidecar-proxy write", *_DISCOVERY_RULES),
    ),
    Template(
        "builtin/node",
        "Allows registering one node, and discovering all services.",
        _rules(f"node {NAME} write", "service_prefix * read"),
    ),
    Template(
        "builtin/dns",
        "Allows DNS lookups for nodes, services and prepared queries.",
        _rules(*_DISCOVERY_RULES, "query_prefix * read"),
    ),
    Template(
        "builtin/api-gateway",
        "Allows registering one API gateway, and discovering all services.",
        _rules("mesh read", *_DISCOVERY_RULES, f"service {NAME} write"),
    ),
    Template(
        "builtin/nomad-server",
        "Grants the permissions of a Nomad server, including token management.",
        _rules("acl write", "agent_prefix * read", "node_prefix * read", "service_prefix * write"),
    ),
    Template(
        "builtin/nomad-client",
        "Grants the permissions of a Nomad client.",
        _rules("agent_prefix * read", "node_prefix * read", "service_prefix * write"),
    ),
)
TEMPLATES: Final = {template.row_id: template for template in _BUILT_IN}
"""The built-in templates by name."""


ALLOWED_CHARACTERS: Final = "Only alphanumeric characters, '-' and '_' are allowed"
_IDENTITY_NAME: Final = re.compile(r"[a-z0-9]([a-z0-9\-_]*[a-z0-9])?")
_NAME_CHARACTER: Final = re.compile(r"[A-Za-z0-9\-_]")


def is_identity_name(name: str) -> bool:
    """Whether a name is valid for a service identity, a node identity or a template variable."""
    return len(name) <= limits.ACL_NAME.maximum and _IDENTITY_NAME.fullmatch(name) is not None


def is_built_in(template: str) -> bool:
    """Whether a template's name is reserved for Consul's templates, including those that kvnode lacks."""
    return template.startswith("builtin/")


def template_variable(template: str, name: str) -> str:
    """Return the variable to store with a template, which is empty if the template has none.

    Every template that an operator defines has the variable. The caller checks that it exists.

    Raises:
        ValueError: There is no such built-in template, or the name is not valid.
    """
    if is_built_in(template):
        if template not in TEMPLATES:
            raise ValueError(no_such_template(template))
        if NAME not in TEMPLATES[template].text:
            return ""
    if not is_identity_name(name):
        problem = f"the variable Name is missing or invalid. {ALLOWED_CHARACTERS}"
        raise ValueError(
            f"validation error for templated policy {quote(template[:256])}: {problem}"
        )
    return name


def no_such_template(template: str) -> str:
    """Return Consul's error message for an unknown template."""
    return f"no such ACL templated policy with Name {quote(template[:256])}"


def expand(rules: Iterable[Rule], name: str) -> Iterator[Rule]:
    """Substitute a name into the parsed rules of a template."""
    for rule in rules:
        yield rule._replace(name=rule.name.replace(NAME, name))


def check_template_rules(rules: Iterable[Rule]) -> None:
    """Check the parsed rules of a template that an operator defines.

    Raises:
        ValueError: No rule has the variable, a placeholder is misspelt, or the rule for one name would also
            apply to longer names.
    """
    has_variable = False
    for rule in rules:
        parts = rule.name.split(NAME)
        has_variable = has_variable or len(parts) > 1
        if any("{{" in part or "${" in part for part in parts):
            raise ValueError(f"{rule} has an unknown placeholder; the only one is {NAME}")
        for rest in parts[1:] if rule.is_prefix else ():
            if rule.resource == "key" and not rest.startswith("/"):
                raise ValueError(
                    f'{rule} needs a slash, so that "shop" cannot match the keys of "shop-eu"; '
                    f'write "/" directly after {NAME}'
                )
            if not rest or _NAME_CHARACTER.match(rest):
                exact = rule._replace(name=f"{parts[0]}{NAME}-api", is_prefix=False)
                dotted = rule._replace(name=f"{parts[0]}{NAME}.")
                raise ValueError(
                    f'{rule} would let "shop" match the {rule.resource} names of "shop{rest[:1] or "-"}eu"; '
                    f"write an exact rule for each {rule.resource}, such as {exact}, each with its own "
                    "suffix and none without one, or follow the "
                    f"variable with a character that it cannot contain, as in {dotted}"
                )
    if not has_variable:
        raise ValueError(f"no rule contains {NAME}; use a policy for rules without a variable")
