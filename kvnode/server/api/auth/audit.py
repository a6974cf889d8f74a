"""The audit log: denied requests, granted writes and logins, with the client address and the route."""

import json
from collections.abc import Callable, Iterable
from functools import cache, partial
from itertools import islice
from typing import Final, NamedTuple

import structlog

from kvnode.errors import KvnodeError
from kvnode.server.api.auth.identity import Identity
from kvnode.server.core.acl.lookup import built_in_policies, find
from kvnode.server.core.acl.models import (
    BOOTSTRAP,
    KINDS,
    SECRET,
    Person,
    Policy,
    Role,
    Token,
    from_row,
    public_id_of,
)
from kvnode.server.core.acl.permissions import Permission
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.commands.acl import QUERY_KIND, AclRow
from kvnode.server.core.store.commands.base import AuditRecord
from kvnode.server.core.store.engine import RowSource
from kvnode.server.core.store.results import Refused, Result
from kvnode.server.replication.ports import Done

_LOG = structlog.get_logger("kvnode.audit")
_ADMINISTRATIVE: Final = frozenset({"acl", "agent", "keyring", "operator", "query"})
"""Writes to these resources are logged unless the audit log is off."""
_FIELD_CHARACTERS_MAX: Final = 1024
"""Longer fields are truncated, because clients control their length."""
_OBJECTS_MAX: Final = 200
"""Rows examined per command. Deleting an auth method can delete any number of tokens."""
_UNLOGGED_KINDS: Final = (SECRET, QUERY_KIND, BOOTSTRAP[0])
"""These ACL rows are internal, or their ID grants access."""
_NameOf = Callable[[str, str], str]
"""Returns the name of the policy or role with a kind and an ID."""


class Caller(NamedTuple):
    """The origin of a request."""

    secret: str = ""
    """The token's secret, or empty if the request has no token."""
    address: str = ""
    """The IP address at the other end of the connection."""
    method: str = ""
    route: str = ""
    """The route's path without the key or ID that follows it, which could be a secret."""


ANONYMOUS_CALLER: Final = Caller()
"""Stands for every request when ACLs are disabled."""


class AuditLog:
    """Writes audit events at the level of the ``acl_audit`` setting."""

    def __init__(self, level: str, person_of: Callable[[str], Person | None]) -> None:
        """``level`` is ``off``, ``refused`` or ``writes``. ``person_of`` returns the owner of a secret."""
        self._person_of = person_of
        self._is_on = level != "off"
        self.logs_all_writes: Final = level == "writes"

    def granted(self, caller: Caller, accessor: str, needs: Iterable[Permission]) -> None:
        """Log one event for each distinct write permission that a request has used."""
        for permission in dict.fromkeys(needs):
            is_logged = self.logs_all_writes or permission.resource in _ADMINISTRATIVE
            if permission.access is Access.WRITE and is_logged:
                self.performed(caller, accessor, str(permission))

    def performed(self, caller: Caller, accessor: str, action: str, **fields: str) -> None:
        """Log that a request was allowed to perform an action."""
        if self._is_on:
            person = self._person_of(caller.secret)
            _LOG.info("access_granted", **_fields(caller, accessor, person, to=action, **fields))

    def on_outcome(
        self,
        caller: Caller,
        accessor: str,
        records: Iterable[AuditRecord],
        source: RowSource,
        done: Done[Result],
    ) -> Done[Result]:
        """Wrap the callback of a write, so that its objects are logged unless it certainly had no effect."""
        if not self._is_on:
            return done
        name_of = cache(partial(_name_of, source))
        objects = [
            _describe(one, name_of)
            for one in islice(records, _OBJECTS_MAX)
            if one.kind not in _UNLOGGED_KINDS
        ]
        person = self._person_of(caller.secret)  # now, because the write may delete the token

        def log(result: Result | None, error: KvnodeError | None) -> None:
            if result is None:
                outcome = "unknown" if getattr(error, "took_effect", "") == "unknown" else ""
            else:
                outcome = (
                    "" if result.value is False or isinstance(result.value, Refused) else "applied"
                )
            for fields in objects if outcome else ():
                _LOG.info(
                    "object_changed", **_fields(caller, accessor, person, outcome=outcome, **fields)
                )
            done(result, error)

        return log

    def denied(self, caller: Caller, accessor: str, lacks: str) -> None:
        """Log a denied request. ``accessor`` is empty if the token is unknown."""
        if self._is_on:
            person = self._person_of(caller.secret)
            fields = _fields(caller, accessor, person, lacks=lacks or "a known token")
            _LOG.warning("access_refused", **fields)

    def logged_in(self, caller: Caller, accessor: str, method: str, identity: Identity) -> None:
        """Log a successful login with the new token's accessor and the identity's mapped claims."""
        if self._is_on:
            fields = {"to": "login", "auth_method": method, "identity": _claims(identity)}
            _LOG.info("access_granted", **_fields(caller, accessor, identity.person, **fields))

    def login_failed(
        self, caller: Caller, method: str, error: Exception, person: Person | None = None
    ) -> None:
        """Log a rejected login, with the person if the provider has vouched for one."""
        if self._is_on:
            lacks = getattr(error, "lacks", "") or "a valid bearer token"
            fields = {"lacks": lacks, "auth_method": method, "reason": str(error)}
            _LOG.warning("access_refused", **_fields(caller, "", person, **fields))

    def allowed_by_default(self, address: str, accessor: str, permission: Permission) -> None:
        """Warn that a default policy of deny would reject an access."""
        lacks = str(permission)[:_FIELD_CHARACTERS_MAX]
        _LOG.warning("access_would_be_refused", accessor=accessor, client=address, lacks=lacks)


def _claims(identity: Identity) -> str:
    """Format the mapped claims. Lists come last, so that truncating a long one hides no single value."""
    claims = [f"{name}={value}" for name, value in sorted(identity.variables.items())]
    for name, items in sorted(identity.fields.get("list", {}).items()):
        # JSON, because a group's name can contain commas and spaces.
        claims.append(f"list.{name}={json.dumps(items, ensure_ascii=False, separators=(',', ':'))}")
    return " ".join(claims)


def _describe(record: AuditRecord, name_of: _NameOf) -> dict[str, str]:
    fields = {"action": record.action, "kind": record.kind, "id": record.name}
    row = AclRow(record.name, record.document, 0, 0)
    if record.kind == KINDS[Policy]:
        fields["name"] = from_row(Policy, row).name
    elif record.kind == KINDS[Role]:
        fields["name"] = from_row(Role, row).name
    elif record.kind == KINDS[Token]:
        token = from_row(Token, row)
        fields["id"] = public_id_of(token)
        if record.action == "delete":
            fields |= _definition(token, name_of)
    return fields


def _definition(token: Token, name_of: _NameOf) -> dict[str, str]:
    """Return the fields that are needed to create a token again, except for its secret and empty ones."""
    grants = token.grants
    fields = {
        "description": token.description,
        "policies": " ".join(name_of(KINDS[Policy], each) for each in grants.policies),
        "roles": " ".join(name_of(KINDS[Role], each) for each in token.roles),
        "service_identities": " ".join(_scoped(name, scope) for name, *scope in grants.services),
        "node_identities": " ".join(_scoped(name, scope) for name, *scope in grants.nodes),
        "templated_policies": " ".join(
            _scoped(f"{name}({variable})", scope) for name, variable, *scope in grants.templates
        ),
        "local": "true" if token.local else "",
        "expires": token.expires,
        "auth_method": token.auth_method,
    }
    return {name: value for name, value in fields.items() if value}


def _scoped(name: str, datacenters: list[str]) -> str:
    return f"{name}:{','.join(datacenters)}" if datacenters else name


def _name_of(source: RowSource, kind: str, row_id: str) -> str:
    """Return the name of a policy or a role, or its ID if it has been deleted."""
    if kind == KINDS[Role]:
        role = find(source, Role, row_id)
        return role.name if role else row_id
    policies = (find(source, Policy, row_id), *built_in_policies(source))
    return next((each.name for each in policies if each and each.row_id == row_id), row_id)


def _fields(
    caller: Caller, accessor: str, person: Person | None, /, **fields: str
) -> dict[str, str]:
    fields = {"accessor": accessor} | fields
    if person is not None:
        fields |= {"person": person.name, "issuer": person.issuer, "subject": person.subject}
    fields |= {"client": caller.address, "route": f"{caller.method} {caller.route}"}
    return {name: value[:_FIELD_CHARACTERS_MAX] for name, value in fields.items()}
