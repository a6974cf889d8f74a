"""Critical checks that take the place of configured checks that cannot run.

If such a check were dropped, its service would be passing although nothing checks it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvnode.catalog.definitions import truncate_output
from kvnode.catalog.field_rules import normalize_name
from kvnode.config import Definition
from kvnode.store.commands.catalog import Register
from kvnode.store.encoding.catalog import Check, CheckDefinition

TYPE: Final = "invalid"
"""The type of a placeholder. It is neither probed nor updated through the API."""
_UNSUPPORTED: Final = {
    "dockercontainerid": "Docker",
    "osservice": "OS service",
    **dict.fromkeys(("script", "scriptargs", "args"), "script"),
}
_MARK: Final = "\0placeholder:"
"""Precedes the reason in the notes of a check, from ``_stub`` until ``_from_stub``."""

Build = Callable[[Definition], Register]


def replace_unsupported(definition: Definition, build: Build) -> Register:
    """Build the command of a definition, with a placeholder for each check of an unsupported type."""
    body = definition.body
    if definition.kind == "check":
        body = _stub_if_unsupported(body)
    elif isinstance(body, dict):
        body = {
            name: _stub_if_unsupported(value) if name.lower() in ("check", "checks") else value
            for name, value in body.items()
        }
    command = build(definition._replace(body=body))
    return command._replace(checks=tuple(map(_from_stub, command.checks)))


def replace_invalid(definition: Definition, reason: str) -> Definition | None:
    """Return a placeholder's definition for an invalid check of a service, and None for anything else.

    A node's check gets none, because a typo would take all services of the node out of use.
    """
    fields = _fields(definition.body)
    if definition.kind != "check" or not fields.get("serviceid"):
        return None
    name = fields.get("name") or f"Service '{fields['serviceid']}' check"
    return definition._replace(body=_stub(fields | {"name": name}, reason))


def placeholders_in(command: Register) -> tuple[Check, ...]:
    """Return the placeholders that a command registers."""
    return tuple(check for check in command.checks if check.type == TYPE)


def _fields(body: Any) -> dict[str, Any]:
    return {normalize_name(k): v for k, v in body.items()} if isinstance(body, dict) else {}


def _stub_if_unsupported(body: Any) -> Any:
    if isinstance(body, list):
        return [_stub_if_unsupported(item) for item in body]
    fields = _fields(body)
    for field, kind in _UNSUPPORTED.items():
        if fields.get(field):
            advice = "use an HTTP, TCP or gRPC check, or update a TTL check from the script"
            return _stub(fields, f"{kind} checks are not supported; {advice}")
    return body


def _stub(fields: dict[str, Any], reason: str) -> dict[str, Any]:
    """Return a valid check, so that the parser gives it the ID and name that the original would have."""
    identity = {name: fields.get(name) for name in ("id", "checkid", "name", "serviceid")}
    return identity | {"ttl": "1s", "notes": _MARK + truncate_output(reason)}


def _from_stub(check: Check) -> Check:
    if not check.notes.startswith(_MARK):
        return check
    reason = check.notes.removeprefix(_MARK)
    return check._replace(type=TYPE, definition=CheckDefinition(), notes="", output=reason)
