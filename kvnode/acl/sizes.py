"""Limits the total size of the policies and roles that one token links.

A node parses and merges all of them when it first sees the token, so the sum matters, not only each part. The
sum can also grow when a policy or role is updated.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from kvnode import limits
from kvnode.acl.lookup import find
from kvnode.acl.models import KINDS, Policy, Role, Token, from_row, to_document
from kvnode.scheduling.steps import Steps
from kvnode.store.commands.acl import read_acl_row, read_acl_rows
from kvnode.store.engine import RowSource

_IDENTITY_BYTES: Final = 200
"""An identity or templated policy counts as a policy of this size, since it expands to several rules."""
_LINKS: Final = re.compile(rb'"(?:policies|roles)":\[[^\]]*\]')
"""Finds the links in a stored token without decoding it."""


def check_token(source: RowSource, token: Token, update: Policy | Role | None = None) -> None:
    """Check one token. ``update`` takes the place of the stored policy or role with its ID.

    Raises:
        LimitError: Its policies and roles are too large. Counting stops at that point.
    """
    total, policy_ids = 0, dict.fromkeys(token.grants.policies)
    for role_id in token.roles:
        is_updated = isinstance(update, Role) and update.row_id == role_id
        role = update if is_updated else find(source, Role, role_id)
        if isinstance(role, Role):
            policy_ids.update(dict.fromkeys(role.grants.policies))
            total += _size(role)
            limits.TOKEN_RULES.check(total)
    for policy_id in policy_ids:
        if isinstance(update, Policy) and update.row_id == policy_id:
            total += _size(update)
        elif row := read_acl_row(source.get, KINDS[Policy], policy_id):
            total += len(row.document)
        limits.TOKEN_RULES.check(total)


def check_update(source: RowSource, former: Policy | Role, update: Policy | Role) -> Steps[None]:
    """Check every token against an update of a policy or role, one step per row.

    Raises:
        LimitError: The update would take a token over the limit. The message names the token.
    """
    if _size(update) <= _size(former) and set(_policies(update)) <= set(_policies(former)):
        return
    total = _size(update)
    for row in read_acl_rows(source, KINDS[Policy]):
        total += len(row.document)
        yield
    affected = {update.row_id}
    for row in read_acl_rows(source, KINDS[Role]):
        role = from_row(Role, row)
        total += _size(role)
        if update.row_id in role.grants.policies:
            affected.add(role.row_id)
        yield
    if total <= limits.TOKEN_RULES.maximum:
        return  # not even a token that links everything is over the limit
    checked: set[bytes] = set()
    for row in read_acl_rows(source, KINDS[Token]):
        links = b"".join(_LINKS.findall(row.document))
        if links not in checked:
            checked.add(links)
            token = from_row(Token, row)
            if not affected.isdisjoint(token.grants.policies + token.roles):
                try:
                    check_token(source, token, update)
                except limits.LimitError as error:
                    raise limits.LimitError(f"for the token {token.row_id}, {error}") from error
        yield


def _policies(value: Policy | Role) -> Iterable[str]:
    return value.grants.policies if isinstance(value, Role) else ()


def _size(value: Policy | Role) -> int:
    size = len(to_document(value))
    if isinstance(value, Role):
        grants = value.grants
        size += _IDENTITY_BYTES * (len(grants.services) + len(grants.nodes) + len(grants.templates))
    return size
