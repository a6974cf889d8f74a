"""Critical checks that take the place of configured checks that cannot run.

If such a check were dropped, its service would be passing although nothing checks it.
"""

from collections.abc import Callable
from typing import Any, Final

from kvnode.server.config import Definition
from kvnode.server.core.catalog.definitions import truncate_output
from kvnode.server.core.catalog.field_rules import normalize_name
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import Check, CheckDefinition

TYPE: Final = "invalid"
"""The type of a placeholder. It is neither probed nor updated through the API."""
_OTHER_TYPE: Final = "use a script, HTTP, TCP or gRPC check"
_UNSUPPORTED: Final = {
    "dockercontainerid": f"Docker checks are not supported; {_OTHER_TYPE}",
    "osservice": f"OS service checks are not supported; {_OTHER_TYPE}",
    "script": "the field script is not supported; give the program and its arguments in args",
    **dict.fromkeys(
        ("scriptargs", "args"), "script checks are disabled; set enable_local_script_checks"
    ),
}
_MARK: Final = "\0placeholder:"
"""Precedes the reason in the notes of a check, from ``stub`` until ``_from_stub``."""

Build = Callable[[Definition], Register]


def replace_unsupported(definition: Definition, build: Build) -> Register:
    """Build the command of a definition, with a placeholder for each check of an unsupported type."""
    command = build(map_checks(definition, _stub_if_unsupported))
    return command._replace(checks=tuple(map(_from_stub, command.checks)))


def replace_invalid(definition: Definition, reason: str) -> Definition | None:
    """Return a placeholder's definition for an invalid check of a service, and None for anything else.

    A node's check gets none, because a typo would take all services of the node out of use.
    """
    fields = _fields(definition.body)
    if definition.kind != "check" or not fields.get("serviceid"):
        return None
    name = fields.get("name") or f"Service '{fields['serviceid']}' check"
    return definition._replace(body=stub(fields | {"name": name}, reason))


def placeholders_in(command: Register) -> tuple[Check, ...]:
    """Return the placeholders that a command registers."""
    return tuple(check for check in command.checks if check.type == TYPE)


def _fields(body: Any) -> dict[str, Any]:
    return {normalize_name(k): v for k, v in body.items()} if isinstance(body, dict) else {}


def map_checks(
    definition: Definition, change: Callable[[dict[str, Any]], dict[str, Any] | None]
) -> Definition:
    """Replace each check of a definition. ``change`` gets its normalized fields, and may return None."""

    def replace(body: Any) -> Any:
        if isinstance(body, list):
            return [replace(item) for item in body]
        return change(_fields(body)) or body

    body = definition.body
    if definition.kind == "check":
        body = replace(body)
    elif isinstance(body, dict):
        body = {
            name: replace(value) if name.lower() in ("check", "checks") else value
            for name, value in body.items()
        }
    return definition._replace(body=body)


def _stub_if_unsupported(fields: dict[str, Any]) -> dict[str, Any] | None:
    return next((stub(fields, why) for name, why in _UNSUPPORTED.items() if fields.get(name)), None)


def stub(fields: dict[str, Any], reason: str) -> dict[str, Any]:
    """Return a valid check, so that the parser gives it the ID and name that the original would have."""
    identity = {name: fields.get(name) for name in ("id", "checkid", "name", "serviceid")}
    return identity | {"ttl": "1s", "notes": _MARK + truncate_output(reason)}


def _from_stub(check: Check) -> Check:
    if not check.notes.startswith(_MARK):
        return check
    reason = check.notes.removeprefix(_MARK)
    return check._replace(type=TYPE, definition=CheckDefinition(), notes="", output=reason)
