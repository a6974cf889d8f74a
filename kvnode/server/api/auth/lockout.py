"""Detects an ACL change after which no token could manage the ACLs.

Any token with ``acl:write`` can regain every other permission, so it counts as a management token. One that
expires does not last, unless it is the caller's and comes from a login, which can be repeated.
"""

from collections.abc import Callable, Sequence
from functools import cache

from kvnode.errors import PermissionDenied
from kvnode.server.core.acl.authorizer import Authorizer
from kvnode.server.core.acl.lookup import find, find_all, find_by_secret, rules_of
from kvnode.server.core.acl.models import Grants, Token
from kvnode.server.core.acl.rules import Access
from kvnode.server.core.store.commands.acl import AclWrite, encode_acl_row, raw_acl_key
from kvnode.server.core.store.engine import Rows, RowSource


class _Changed:
    """The ACL rows after a change. A scan still yields the rows from before it."""

    def __init__(self, source: RowSource, change: AclWrite) -> None:
        self._source = source
        self._rows: dict[bytes, bytes | None] = {
            **{raw_acl_key(*row): None for row in change.removals},
            **dict([encode_acl_row(row, 0, 0) for row in change.puts]),
        }

    @property
    def get(self) -> Callable[[bytes], bytes | None]:
        return lambda raw: self._rows[raw] if raw in self._rows else self._source.get(raw)

    def scan(self, start: bytes, stop: bytes) -> Rows:
        return self._source.scan(start, stop)


class _Managers:
    """Finds the management tokens in one state of the ACLs."""

    def __init__(self, source: RowSource, configured: Sequence[Token], datacenter: str) -> None:
        self._source = source
        self._configured = configured
        self._datacenter = datacenter
        self._grants_management = cache(self._evaluate)

    def includes(self, accessor: str) -> bool:
        token = find(self._source, Token, accessor)
        return token is not None and self._grants_management(token.grants, token.roles)

    def has_lasting(self) -> bool:
        return any(
            self._grants_management(token.grants, token.roles)
            for token in self._configured
            if find_by_secret(self._source, token.secret) is None
        ) or any(
            self.includes(token.row_id)
            for token in find_all(self._source, Token)
            if not token.expires
        )

    def _evaluate(self, grants: Grants, roles: tuple[str, ...]) -> bool:
        rules = rules_of(self._source, Token("", "", grants=grants, roles=roles), self._datacenter)
        try:
            return Authorizer(rules, default_allow=False).allows("acl", Access.WRITE)
        except PermissionDenied:  # one of its templates is missing
            return False


def locks_out(
    source: RowSource, change: AclWrite, caller: Token, configured: Sequence[Token], datacenter: str
) -> bool:
    """Whether a change takes away the last management token. ``configured`` are those without a row.

    The other tokens are read only if the caller's own does not remain a lasting management token.
    """
    after = _Managers(_Changed(source, change), configured, datacenter)
    stays = after.includes(caller.row_id)
    if (stays and (caller.auth_method or not caller.expires)) or after.has_lasting():
        return False
    return not stays or _Managers(source, configured, datacenter).has_lasting()
