"""Service and check definitions in configuration files, in Consul's format.

They are not settings. This module only collects them, and ``kvnode.server.agent.tasks.configured_services``
registers them.
"""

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
        found += [Definition(kind, _as_request(body), where) for body in bodies]
    return found


def _as_request(body: Any) -> Any:
    """Apply the rules in which a file differs from a request."""
    if not isinstance(body, dict):
        return body
    request = dict(body)
    for name, value in body.items():
        is_block = isinstance(value, dict) and any(value.values())
        if name.lower() == "checks" or (name.lower() == "ports" and is_block):
            request[name] = _as_list(value)
        elif name.lower() == "weights" and isinstance(value, dict):
            # A missing weight is 1 in a file, but 0 in a request.
            weights = {key.lower(): weight for key, weight in value.items() if weight is not None}
            request[name] = {"passing": 1, "warning": 1} | weights
    return request


def _as_list(value: Any) -> list[Any]:
    """Normalize to a list. In HCL, a single block is an object and a repeated block is a list."""
    if value is None:
        return []
    return value if isinstance(value, list) else [value]
