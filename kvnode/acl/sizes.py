"""Limits the total size of the policies, templates and roles that one token links.

A node parses and merges all of them when it first sees the token, so the sum matters, not only each part. The
sum can also grow when one of them is updated.
"""

from __future__ import annotations

import re
from typing import Final

from kvnode import limits
from kvnode.acl.lookup import find, templates_of
from kvnode.acl.models import KINDS, Grants, Policy, Role, Template, Token, from_row, to_document
from kvnode.acl.templates import NAME, is_built_in
from kvnode.scheduling.steps import Steps
from kvnode.store.commands.acl import read_acl_row, read_acl_rows
from kvnode.store.engine import RowSource

_IDENTITY_BYTES: Final = 200
"""An identity or templated policy counts as a policy of this size, since it expands to several rules."""
_LINKS: Final = re.compile(
    rb'"(?:policies|roles)":\[[^\]]*\]|"templates":(?:"(?:[^"\\]|\\.)*"|[^"}])*'
)
"""Finds the links in a stored token without decoding it."""

Linked = Policy | Template | Role


def check_token(source: RowSource, token: Token, update: Linked | None = None) -> None:
    """Check one token. ``update`` takes the place of the stored object with its ID.

    A template that an operator defined counts once for each name, with its expanded size.

    Raises:
        LimitError: Its policies, templates and roles are too large. Counting stops at that point.
    """
    total, all_grants = 0, [token.grants]
    for role_id in token.roles:
        is_updated = isinstance(update, Role) and update.row_id == role_id
        role = update if is_updated else find(source, Role, role_id)
        if isinstance(role, Role):
            all_grants.append(role.grants)
            total += _size(role)
            limits.TOKEN_RULES.check(total)
    for policy_id in dict.fromkeys([each for grants in all_grants for each in grants.policies]):
        if isinstance(update, Policy) and update.row_id == policy_id:
            total += _size(update)
        elif row := read_acl_row(source.get, KINDS[Policy], policy_id):
            total += len(row.document)
        limits.TOKEN_RULES.check(total)
    for template_id, name, *_ in templates_of(all_grants):
        is_updated = isinstance(update, Template) and update.row_id == template_id
        template = update if is_updated else find(source, Template, template_id)
        if isinstance(template, Template):
            total += len(template.text) + template.text.count(NAME) * len(name)
            limits.TOKEN_RULES.check(total)


def check_update(source: RowSource, former: Linked | None, update: Linked) -> Steps[None]:
    """Check every token against an update of a policy, template or role, one step per row.

    Raises:
        LimitError: The update would take a token over the limit. The message names the token.
    """
    if not isinstance(update, Template) and (  # tokens can link a template that is recreated
        former is None or (_size(update) <= _size(former) and _links(update) <= _links(former))
    ):
        return
    total = _size(update)
    for row in read_acl_rows(source, KINDS[Policy]):
        total += len(row.document)
        yield
    affected = {update.row_id}
    for row in read_acl_rows(source, KINDS[Role]):
        role = from_row(Role, row)
        total += _size(role)
        if update.row_id in _linked_ids(role.grants):
            affected.add(role.row_id)
        yield
    has_templates = isinstance(update, Template) or any(read_acl_rows(source, KINDS[Template]))
    if total <= limits.TOKEN_RULES.maximum and not has_templates:
        return  # not even a token that links everything is over the limit
    checked: set[bytes] = set()
    for row in read_acl_rows(source, KINDS[Token]):
        links = b"".join(_LINKS.findall(row.document))
        if links not in checked:
            checked.add(links)
            token = from_row(Token, row)
            if not affected.isdisjoint([*_linked_ids(token.grants), *token.roles]):
                try:
                    check_token(source, token, update)
                except limits.LimitError as error:
                    raise limits.LimitError(f"for the token {token.row_id}, {error}") from error
        yield


def _linked_ids(grants: Grants) -> list[str]:
    return [*grants.policies, *[link[0] for link in grants.templates]]


def _links(value: Linked) -> set[object]:
    """Return the links of a role whose size is not part of the role's own."""
    grants = value.grants if isinstance(value, Role) else Grants()
    return {*grants.policies, *[link for link in grants.templates if not is_built_in(link[0])]}


def _size(value: Linked) -> int:
    size = len(to_document(value))
    if isinstance(value, Role):
        grants = value.grants
        size += _IDENTITY_BYTES * (len(grants.services) + len(grants.nodes) + len(grants.templates))
    return size
