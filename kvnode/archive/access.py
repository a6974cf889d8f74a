"""Access rules in an archive: tokens, policies, roles, auth methods and binding rules, as Consul's records.

Consul stores the secret of a token, and kvnode only its hash. So each token is written with its hash, in a
member that Consul ignores: restored into kvnode, its secret stays valid. For Consul it has a new secret, made
from the hash: the old one does not work there; whoever manages tokens can read the new one and hand it out.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from struct import Struct
from struct import error as StructError
from typing import Final
from uuid import UUID

from kvnode.acl.directory import find, find_all, find_policy
from kvnode.acl.documents import (
    ANONYMOUS,
    ANONYMOUS_ID,
    BOOTSTRAP,
    MANAGEMENT_ID,
    AuthMethod,
    BindingRule,
    Grants,
    Policy,
    Role,
    Token,
    hashed,
    put,
    token_rows,
)
from kvnode.acl.rules import parse_rules
from kvnode.archive import state as records
from kvnode.archive.state import (
    Fields,
    as_json,
    indexes,
    number,
    raw_bytes,
    several,
    text,
    texts,
    write_record,
)
from kvnode.errors import BadArchive, BadRequest
from kvnode.store.acl import AclPut, AclWrite, read_acl_index, read_acl_row
from kvnode.store.commands import check_command
from kvnode.store.view import View

KINDS: Final = frozenset(
    {
        *(records.ACL_TOKEN, records.ACL_POLICY, records.ACL_ROLE),
        *(records.ACL_BINDING_RULE, records.ACL_AUTH_METHOD),
    }
)
BYTES_MAX: Final = 4 << 20
"""Of all rows: they are written in one step, and that has to fit into one entry of the log."""
_TABLES: Final = (
    b"acl-tokens",
    b"acl-policies",
    b"acl-roles",
    b"acl-binding-rules",
    b"acl-auth-methods",
)
_BOOTSTRAPPED: Final = b"acl-token-bootstrap"
"""Consul's index of the first token: while there is none, anybody may make one."""
_TIME: Final = Struct(">Bqih")
"""Go's binary form: version, seconds since the year 1, nanoseconds, minutes from UTC (-1: UTC itself)."""
_YEAR_1: Final = datetime(1, 1, 1, tzinfo=UTC)
_CONFIG_DEPTH_MAX: Final = 32
_is_hash: Final = re.compile("[0-9a-f]{64}").fullmatch


# --- out -----------------------------------------------------------------------------------


def access_records(view: View) -> Iterator[bytes]:
    """Yield the records of all access rules; nothing where there are none."""
    # Lists, since a view allows one walk at a time, and to look up what these refer to is another.
    for token in list(find_all(view, Token)):
        yield write_record(records.ACL_TOKEN, _token_fields(view, token))
    for policy in find_all(view, Policy):
        datacenters = list(policy.datacenters) or None
        fields = _described(policy) | {b"Rules": policy.rules, b"Datacenters": datacenters}
        yield write_record(records.ACL_POLICY, fields)
    for role in list(find_all(view, Role)):
        yield write_record(records.ACL_ROLE, _described(role) | _grants(view, role.grants))
    for rule in find_all(view, BindingRule):
        yield write_record(
            records.ACL_BINDING_RULE,
            {
                b"ID": rule.row_id,
                b"Description": rule.description,
                b"AuthMethod": rule.method,
                b"Selector": rule.selector,
                b"BindType": rule.bind_type,
                b"BindName": rule.bind_name,
                b"BindVars": {b"Name": rule.bind_variable} if rule.bind_variable else None,
                **indexes(rule),
            },
        )
    for method in find_all(view, AuthMethod):
        yield write_record(
            records.ACL_AUTH_METHOD,
            {
                b"Name": method.row_id,
                b"Type": method.type,
                b"Description": method.description,
                b"MaxTokenTTL": method.token_ttl_ns,
                b"TokenLocality": method.locality,
                b"Config": _consul_config(method.config),
                records.EXTRA: {b"JSON": method.config},
                **indexes(method),
            },
        )
    index = read_acl_index(view.get)
    if index:
        for name in _TABLES:
            yield write_record(records.TABLE_INDEX, {b"Key": name, b"Value": index})
    first = read_acl_row(view.get, *BOOTSTRAP)
    if first is not None:
        made_at = {b"Key": _BOOTSTRAPPED, b"Value": first.modify_index}
        yield write_record(records.TABLE_INDEX, made_at)


def _consul_config(config: str) -> object:
    """Decode the configuration of an auth method for Consul; kvnode restores the exact JSON instead.

    Earlier releases accepted any nesting depth. Parts that are too deep to encode or decode become null.
    """
    try:
        return _pruned(json.loads(config), _CONFIG_DEPTH_MAX)
    except RecursionError:
        return None


def _pruned(value: object, depth: int) -> object:
    if isinstance(value, dict):
        return {key: _pruned(item, depth - 1) for key, item in value.items()} if depth else None
    if isinstance(value, list):
        return [_pruned(item, depth - 1) for item in value] if depth else None
    return value


def _described(value: Policy | Role) -> Fields:
    head = {b"ID": value.row_id, b"Name": value.name, b"Description": value.description}
    return {**head, **indexes(value)}


def _token_fields(view: View, token: Token) -> Fields:
    roles = [find(view, Role, role_id) for role_id in token.roles]
    seed = sha256(b"Consul" + token.secret.encode()).digest()[:16]
    is_anonymous = token.row_id == ANONYMOUS_ID
    return {
        b"AccessorID": token.row_id,
        b"SecretID": ANONYMOUS if is_anonymous else str(UUID(bytes=seed, version=4)),
        b"Description": token.description,
        b"Roles": [{b"ID": role.row_id, b"Name": role.name} for role in roles if role] or None,
        b"Local": token.local,
        b"AuthMethod": token.auth_method,
        b"CreateTime": _go_time(token.created),
        b"ExpirationTime": _go_time(token.expires) if token.expires else None,
        records.EXTRA: {b"Secret": token.secret},
        **_grants(view, token.grants),
        **indexes(token),
    }


def _grants(view: View, grants: Grants) -> Fields:
    policies = [find_policy(view, policy_id) for policy_id in grants.policies]
    services = [
        {b"ServiceName": name, b"Datacenters": datacenters or None}
        for name, *datacenters in grants.services
    ]
    nodes = [{b"NodeName": name, b"Datacenter": where} for name, where in grants.nodes]
    templates = [
        {
            b"TemplateName": template,
            b"TemplateVariables": {b"Name": name} if name else None,
            b"Datacenters": datacenters or None,
        }
        for template, name, *datacenters in grants.templates
    ]
    return {
        b"Policies": [{b"ID": p.row_id, b"Name": p.name} for p in policies if p] or None,
        b"ServiceIdentities": services or None,
        b"NodeIdentities": nodes or None,
        **({b"TemplatedPolicies": templates} if templates else {}),
    }


def _go_time(stamp: str) -> bytes:
    since = datetime.fromisoformat(stamp) - _YEAR_1 if stamp else timedelta()
    return _TIME.pack(1, since.days * 86_400 + since.seconds, since.microseconds * 1000, -1)


# --- in ------------------------------------------------------------------------------------


class AccessRows:
    """Gathers the access rules of an archive."""

    def __init__(self) -> None:
        self.skipped: Counter[int] = Counter()
        """What cannot be used here: tokens from before Consul 1.4, rules and methods of unknown kinds."""
        self._puts: list[tuple[int, list[AclPut]]] = []
        self._rules: list[BindingRule] = []
        self._methods: set[str] = set()
        self._bytes = 0

    def add_index(self, fields: Fields) -> None:
        """Look whether the first token was made, after which nobody may make another one so."""
        if raw_bytes(fields, b"Key") == _BOOTSTRAPPED and number(fields, b"Value"):
            self._puts.append((records.TABLE_INDEX, [AclPut(*BOOTSTRAP, b"")]))

    def add(self, kind: int, fields: Fields) -> None:
        """Take a record.

        Raises:
            BadArchive: It is not possible.
        """
        if kind == records.ACL_POLICY and text(fields, b"ID") == MANAGEMENT_ID:
            return  # it is built in
        if kind == records.ACL_BINDING_RULE:
            self._rules.append(_binding_rule(fields))
            return
        if kind == records.ACL_AUTH_METHOD:
            rows = _auth_method(fields)
            self._methods.update(row.row_id for row in rows)
        else:
            rows = _READERS[kind](fields)
        self._take(kind, rows)

    def _take(self, kind: int, rows: list[AclPut]) -> None:
        try:
            check_command(AclWrite(0, tuple(rows)))
        except BadRequest as error:
            raise BadArchive(f"an access rule of the archive is not sound: {error}") from error
        self._bytes += sum(len(row.row_id) + len(row.document) for row in rows)
        if not rows or self._bytes > BYTES_MAX:
            self.skipped[kind] += 1
        else:
            self._puts.append((kind, rows))

    def finish(self) -> tuple[AclPut, ...]:
        """Return all rows; none where there are too many, since half of them could allow too much."""
        for rule in self._rules:
            self._take(
                records.ACL_BINDING_RULE, [put(rule)] if rule.method in self._methods else []
            )
        if self._bytes > BYTES_MAX:
            self.skipped.update(kind for kind, _ in self._puts if kind in KINDS)
            return ()
        return tuple(row for _, rows in self._puts for row in rows)


def _token(fields: Fields) -> list[AclPut]:
    secret, accessor = text(fields, b"SecretID"), text(fields, b"AccessorID")
    known = text(records.extra(fields), b"Secret")
    if known and not _is_hash(known):
        raise BadArchive("a token's hash is not readable")
    if not accessor or not secret or text(fields, b"Rules"):
        return []  # from before Consul 1.4
    token = Token(
        accessor,
        known or hashed(secret),
        text(fields, b"Description"),
        _read_grants(fields),
        tuple(text(link, b"ID") for link in _maps(fields, b"Roles")),
        fields.get(b"Local") is True,
        _read_time(fields, b"CreateTime"),
        _read_time(fields, b"ExpirationTime"),
        text(fields, b"AuthMethod"),
    )
    return token_rows(token)


def _policy(fields: Fields) -> list[AclPut]:
    rules, datacenters = text(fields, b"Rules"), texts(fields, b"Datacenters")
    try:
        parse_rules(rules)
    except ValueError:
        return []
    name, description = text(fields, b"Name"), text(fields, b"Description")
    return [put(Policy(text(fields, b"ID"), name, description, rules, datacenters))]


def _role(fields: Fields) -> list[AclPut]:
    name, description = text(fields, b"Name"), text(fields, b"Description")
    return [put(Role(text(fields, b"ID"), name, description, _read_grants(fields)))]


def _binding_rule(fields: Fields) -> BindingRule:
    return BindingRule(
        text(fields, b"ID"),
        text(fields, b"AuthMethod"),
        text(fields, b"BindType"),
        text(fields, b"BindName"),
        text(fields, b"Selector"),
        text(fields, b"Description"),
        _variable(fields, b"BindVars"),
    )


def _variable(fields: Fields, name: bytes) -> str:
    """Return the name that a templated policy is for."""
    variables = fields.get(name) or {}
    if not isinstance(variables, dict):
        raise BadArchive(f"{name.decode()} of an access rule is not readable")
    return text(variables, b"Name") or text(variables, b"name")


def _auth_method(fields: Fields) -> list[AclPut]:
    kind = text(fields, b"Type")
    if kind not in ("jwt", "kubernetes"):
        return []
    config = fields.get(b"Config") or {}
    if not isinstance(config, dict):
        raise BadArchive("the configuration of an auth method is no map")
    method = AuthMethod(
        text(fields, b"Name"),
        kind,
        text(fields, b"Description"),
        number(fields, b"MaxTokenTTL"),
        text(fields, b"TokenLocality"),
        as_json(config),
    )
    return [put(method)]


_READERS: Final = {
    records.ACL_TOKEN: _token,
    records.ACL_POLICY: _policy,
    records.ACL_ROLE: _role,
}


def _maps(fields: Fields, name: bytes) -> list[Fields]:
    found = several(fields, name)
    if not all(isinstance(item, dict) for item in found):
        raise BadArchive(f"{name.decode()} of an access rule is not readable")
    return found


def _read_grants(fields: Fields) -> Grants:
    return Grants(
        tuple(text(link, b"ID") for link in _maps(fields, b"Policies")),
        tuple(
            (text(each, b"ServiceName"), *texts(each, b"Datacenters"))
            for each in _maps(fields, b"ServiceIdentities")
        ),
        tuple(
            (text(each, b"NodeName"), text(each, b"Datacenter"))
            for each in _maps(fields, b"NodeIdentities")
        ),
        tuple(
            (
                text(each, b"TemplateName"),
                _variable(each, b"TemplateVariables"),
                *texts(each, b"Datacenters"),
            )
            for each in _maps(fields, b"TemplatedPolicies")
        ),
    )


def _read_time(fields: Fields, name: bytes) -> str:
    """Return a time as it is stored; empty: none. What cannot be read is no time that never comes."""
    packed = raw_bytes(fields, name)
    try:
        if not packed:
            return ""
        _, seconds, nanoseconds, _ = _TIME.unpack_from(packed)
        at = _YEAR_1 + timedelta(seconds=seconds, microseconds=nanoseconds // 1000)
    except (StructError, OverflowError) as error:
        raise BadArchive(f"{name.decode()} of a token is not readable") from error
    return at.isoformat().replace("+00:00", "Z") if seconds else ""
