"""Describes a write of ACL objects for the record of administrative changes, without their secrets."""

import json
from collections.abc import Iterator
from functools import cache, partial
from itertools import chain, islice
from typing import Any, Final

from kvnode.server.api.auth.method_config import without_credentials
from kvnode.server.core.acl import serializers
from kvnode.server.core.acl.models import (
    KINDS,
    AuthMethod,
    BindingRule,
    Document,
    Policy,
    Role,
    Template,
    Token,
    from_row,
    public_id_of,
    to_document,
)
from kvnode.server.core.store.admin_log import (
    BYTES_MAX,
    AdminChange,
    Author,
    as_document,
    difference,
)
from kvnode.server.core.store.commands.acl import AclRow, AclWrite, read_acl_row
from kvnode.server.core.store.engine import RowSource

_OBJECTS_MAX: Final = 200
"""Deleting an auth method can delete any number of tokens, and all are described in one step."""
_CLASSES: Final[dict[str, Any]] = {name: kind for kind, name in KINDS.items()}
_UNRECORDED: Final = ("SecretID", "Hash", "CreateIndex", "ModifyIndex", "Schema")


def author_of(token: Token) -> Author:
    """Return a token as the author of a change."""
    return Author(public_id_of(token), token.person.name if token.person else "")


def with_changes(command: AclWrite, source: RowSource, author: Author | None) -> AclWrite:
    """Attach the descriptions to a command. With no ``author``, each new token is its own, as in a login.

    The command is rejected if a row changes before it is applied, so the descriptions stay true.
    """
    changes, size = [], 0
    for change in islice(_changes(command, source, author), _OBJECTS_MAX):
        changes.append(change)
        size += len(change.name.encode(errors="replace")) + len(change.old) + len(change.new)
        if size >= BYTES_MAX:  # a ring holds no more, and the command must fit into a log entry
            break
    return command._replace(changes=tuple(changes))


def _changes(command: AclWrite, source: RowSource, author: Author | None) -> Iterator[AdminChange]:
    name_of = cache(partial(serializers.link_name, source))
    removals = ((kind, row_id, None) for kind, row_id in command.removals)
    for kind, row_id, document in chain(command.puts, removals):
        if kind not in _CLASSES:
            continue
        rows = read_acl_row(source.get, kind, row_id), document and AclRow(row_id, document, 0, 0)
        old, new = (from_row(_CLASSES[kind], row) if row else None for row in rows)
        value = new or old
        if value is None or (old and new and to_document(old) == to_document(new)):
            continue
        recorded_kind, name, object_id = _identity(value)
        if old and new and (former := _identity(old)[1]) != name:
            name = f"{name} (was {former})"
        documents = (as_document(each and _fields(source, each, name_of)) for each in (old, new))
        change = difference(recorded_kind, name, next(documents), next(documents), object_id)
        if new is None and command.puts:  # a new token's entry removes expired ones
            yield change._replace(action="expire")
        else:
            yield change._replace(author=author_of(value) if author is None else author)


def _identity(value: Document) -> tuple[str, str, str]:
    """Return the recorded kind, the name and the ID of an object."""
    match value:
        case Token():
            return "login" if value.auth_method else "token", value.description, public_id_of(value)
        case Policy() | Role():
            return KINDS[type(value)], value.name, value.row_id
        case BindingRule():
            return KINDS[BindingRule], f"{value.method}: {value.bind_name}", value.row_id
        case Template():
            return "template", value.row_id, ""
        case AuthMethod():
            return KINDS[AuthMethod], value.row_id, ""


def _fields(source: RowSource, value: Document, name_of: serializers.LinkName) -> dict[str, Any]:
    fields: dict[str, Any]
    match value:
        case Token():
            token = serializers.token_json(source, value, name_of=name_of)
            fields = {**token, "AccessorID": public_id_of(value)}
        case Policy():
            fields = {**serializers.policy_json(value)}
        case Role():
            fields = {**serializers.role_json(source, value)}
        case Template():
            fields = {**serializers.template_json(value)}
        case BindingRule():
            fields = {**serializers.binding_rule_json(value)}
        case AuthMethod():
            config = without_credentials(json.loads(value.config))
            fields = {**serializers.method_json(value, config=False), "Config": config}
    return {name: field for name, field in fields.items() if name not in _UNRECORDED}
