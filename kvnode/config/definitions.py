"""Service and check definitions in configuration files, in Consul's format.

They are not settings. This module only collects them, and ``kvnode.agent.configured_services``
registers them.
"""

from __future__ import annotations

from typing import Any, Final, Literal, NamedTuple

KINDS_BY_KEY: Final[dict[str, Literal["service", "check"]]] = {
    "service": "service",
    "services": "service",
    "check": "check",
    "checks": "check",
}


class Definition(NamedTuple):
    """The definition of one service or check."""

    kind: Literal["service", "check"]
    body: Any
    """The body of the equivalent registration request; not validated yet."""
    where: str
    """The name of the file, for error messages."""


def take_definitions(document: dict[str, Any], where: str) -> list[Definition]:
    """Remove the definitions from a parsed file and return them."""
    found = []
    for name in [name for name in document if name.lower() in KINDS_BY_KEY]:
        kind = KINDS_BY_KEY[name.lower()]
        bodies = _as_list(document.pop(name))
        found += [Definition(kind, _with_list_of_checks(body), where) for body in bodies]
    return found


def _with_list_of_checks(body: Any) -> Any:
    if not isinstance(body, dict):
        return body
    return {
        name: _as_list(value) if name.lower() == "checks" else value for name, value in body.items()
    }


def _as_list(value: Any) -> list[Any]:
    """Normalize to a list. In HCL, a single block is an object and a repeated block is a list."""
    if value is None:
        return []
    return value if isinstance(value, list) else [value]
