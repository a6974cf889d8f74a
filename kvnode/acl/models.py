"""Tokens, policies and roles, and how they are kept: JSON in rows of ``kvnode.store.commands.acl``."""

from __future__ import annotations

import json
from datetime import datetime
from hashlib import sha256
from typing import Any, Final, NamedTuple, TypeVar

from kvnode.errors import CorruptLog
from kvnode.store.commands.acl import AclPut, AclRow

D = TypeVar("D", "Token", "Policy", "Role", "AuthMethod", "BindingRule")

MANAGEMENT_ID: Final = "00000000-0000-0000-0000-000000000001"
"""Id of the policy that allows everything."""
ANONYMOUS_ID: Final = "00000000-0000-0000-0000-000000000002"
"""Accessor of the token that holds for requests without one."""
ANONYMOUS: Final = "anonymous"
"""Its secret."""
RESERVED: Final = "00000000-0000-0000-0000-0000000000"
"""Ids that begin so are nobody's to choose."""
HIDDEN: Final = "<hidden>"
"""Shown instead of a secret: only its hash is kept."""


class Policy(NamedTuple):
    """Rules with a name."""

    row_id: str
    name: str
    description: str = ""
    rules: str = ""
    datacenters: tuple[str, ...] = ()
    create_index: int = 0
    modify_index: int = 0


class Grants(NamedTuple):
    """Where a token or a role gets its rules from."""

    policies: tuple[str, ...] = ()
    """Ids."""
    services: tuple[tuple[str, ...], ...] = ()
    """Services that it is: it may register them, and find everything. Each a name, and the datacenters that
    it was written with."""
    nodes: tuple[tuple[str, str], ...] = ()
    """Name and datacenter of nodes that it is."""
    templates: tuple[tuple[str, ...], ...] = ()
    """Templated policies (``templates``): each a template, the name that it is for, and datacenters."""


class Role(NamedTuple):
    """What several tokens have in common."""

    row_id: str
    name: str
    description: str = ""
    grants: Grants = Grants()
    create_index: int = 0
    modify_index: int = 0


class Token(NamedTuple):
    """Who somebody is. Its id is the accessor, which may be seen; the secret is known to its owner alone."""

    row_id: str
    secret: str
    """``hashed``."""
    description: str = ""
    grants: Grants = Grants()
    roles: tuple[str, ...] = ()
    """Ids."""
    local: bool = False
    created: str = ""
    """A time, as Consul writes it."""
    expires: str = ""
    auth_method: str = ""
    """Which method made it by a login; empty: none did."""
    create_index: int = 0
    modify_index: int = 0

    def is_over(self, now: datetime) -> bool:
        """Whether its time has passed, by the clock of whoever asks."""
        return bool(self.expires) and datetime.fromisoformat(self.expires) <= now


class AuthMethod(NamedTuple):
    """How somebody may prove who it is, to get a token. Its id is its name."""

    row_id: str
    type: str
    """``jwt`` or ``kubernetes``."""
    description: str = ""
    token_ttl_ns: int = 0
    """How long its tokens live; 0: until they log out."""
    locality: str = ""
    """``global`` makes ``Local`` false in its tokens. There is one datacenter, so nothing else changes."""
    config: str = "{}"
    """JSON, as it came."""
    create_index: int = 0
    modify_index: int = 0
    display_name: str = ""


TEMPLATED: Final = "templated-policy"
BIND_TYPES: Final = ("service", "role", "node", "policy", TEMPLATED)


class BindingRule(NamedTuple):
    """What whoever logs in by a method gets, if the rule selects it."""

    row_id: str
    method: str
    bind_type: str
    """One of ``BIND_TYPES``."""
    bind_name: str
    """With ``${…}`` for what is known of who logs in."""
    selector: str = ""
    """A filter expression; empty: everybody."""
    description: str = ""
    bind_variable: str = ""
    """The name that a templated policy is for, with ``${…}``."""
    create_index: int = 0
    modify_index: int = 0


Document = Policy | Role | Token | AuthMethod | BindingRule
KINDS: Final[dict[type[Document], str]] = {
    Policy: "policy",
    Role: "role",
    Token: "token",
    AuthMethod: "auth-method",
    BindingRule: "binding-rule",
}
SECRET: Final = "secret"
"""Rows by the hash of a secret, which hold the token's accessor."""
BOOTSTRAP: Final = ("bootstrap", "done")
"""The row that says that the first token was made."""


def hashed(secret: str) -> str:
    """Return what is kept of a secret. They are random, so there is nothing to guess and no salt."""
    return sha256(secret.encode("utf-8", "surrogateescape")).hexdigest()


def to_document(value: Document) -> bytes:
    """Return what is kept of a value, beside its id and indexes."""
    members = value._asdict()
    for name in ("row_id", "create_index", "modify_index"):
        del members[name]
    if "grants" in members:
        members["grants"] = value.grants._asdict()  # type: ignore[union-attr]  # it has that member
    said = {name: member for name, member in members.items() if member}
    return json.dumps(said, separators=(",", ":"), sort_keys=True).encode()


def from_row(kind: type[D], row: AclRow) -> D:
    """Return the value in a row; members that this version does not know are left out.

    Raises:
        CorruptLog: It cannot be read.
    """
    try:
        members = json.loads(row.document)
        known: dict[str, Any] = {
            name: tuple(member) if isinstance(member, list) else member
            for name, member in members.items()
            if name in kind._fields
        }
        if "grants" in known:
            grants: dict[str, Any] = {
                name: tuple([tuple(link) if isinstance(link, list) else link for link in links])
                for name, links in known["grants"].items()
                if name in Grants._fields
            }
            known["grants"] = Grants(**grants)
        return kind(
            row_id=row.row_id,
            create_index=row.create_index,
            modify_index=row.modify_index,
            **known,
        )
    except (ValueError, TypeError, AttributeError) as error:
        raise CorruptLog(f"the {KINDS[kind]} {row.row_id} is not readable") from error


def put(value: Document) -> AclPut:
    """Return the row of a value."""
    return AclPut(KINDS[type(value)], value.row_id, to_document(value))


def token_rows(token: Token) -> list[AclPut]:
    """Return the rows of a token: its own, and one by which its secret is found."""
    return [put(token), AclPut(SECRET, token.secret, token.row_id.encode())]
