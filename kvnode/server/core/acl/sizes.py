"""Limits the total size of the policies, templates and roles that one token links.

A node parses and merges all of them when it first sees the token, so the sum matters, not only each part. The
sum can also grow when one of them is updated.
"""

import json
import re
from functools import lru_cache
from typing import Final

from kvnode.common import limits
from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.acl.lookup import BY_NAME, find, templates_of
from kvnode.server.core.acl.models import (
    KINDS,
    Grants,
    Policy,
    Role,
    Template,
    Token,
    from_row,
    to_document,
)
from kvnode.server.core.acl.templates import NAME, is_built_in
from kvnode.server.core.store.acl_indexes import IndexedRows, Indexing, Summary
from kvnode.server.core.store.commands.acl import AclRow, read_acl_row, read_acl_rows
from kvnode.server.core.store.engine import RowSource

_IDENTITY_BYTES: Final = 200
"""An identity or templated policy counts as a policy of this size, since it expands to several rules."""
_LINKS: Final = re.compile(
    rb'"(?:policies|roles)":\[(?:"(?:[^"\\]|\\.)*"|,)*\]|"templates":(?:"(?:[^"\\]|\\.)*"|[^"}])*'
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


def check_update(source: IndexedRows, former: Linked | None, update: Linked) -> Steps[None]:
    """Check the tokens that link an updated policy, template or role, one step per row.

    Raises:
        LimitError: The update would take a token over the limit. The message names the token.
    """
    if not isinstance(update, Template) and (  # tokens can link a template that is recreated
        former is None or (_size(update) <= _size(former) and _links(update) <= _links(former))
    ):
        return
    policies = yield from source.indexing(BY_NAME[Policy])
    roles = yield from source.indexing(_ROLES_BY_LINK)
    has_templates = isinstance(update, Template) or any(read_acl_rows(source, KINDS[Template]))
    total = _size(update) + policies.size + roles.size
    if total <= limits.TOKEN_RULES.maximum and not has_templates:
        return  # not even a token that links everything is over the limit
    tokens = yield from source.indexing(_TOKENS_BY_LINK)
    checked: set[bytes] = set()
    for affected in (update.row_id, *roles.ids(update.row_id)):
        for accessor in tokens.ids(affected):
            row = read_acl_row(source.get, KINDS[Token], accessor)
            if row is not None and (links := _encoded_links(row)) not in checked:
                checked.add(links)
                try:
                    check_token(source, from_row(Token, row), update)
                except limits.LimitError as error:
                    raise limits.LimitError(f"for the token {accessor}, {error}") from error
            yield
        yield


def _summarize_role(row: AclRow) -> Summary:
    role = from_row(Role, row)
    return Summary(tuple(set(_linked_ids(role.grants))), _size(role))


def _encoded_links(token: AclRow) -> bytes:
    return b",".join(_LINKS.findall(token.document))


@lru_cache(maxsize=64)
def _summarize_links(encoded: bytes) -> Summary:
    """Return the IDs that a token links. The tokens of logins mostly share one result."""
    links = json.loads(b"{%b}" % encoded)
    templates = [link[0] for link in links.get("templates", ())]
    return Summary(tuple({*links.get("policies", ()), *links.get("roles", ()), *templates}))


_ROLES_BY_LINK: Final = Indexing(KINDS[Role], _summarize_role)
_TOKENS_BY_LINK: Final = Indexing(KINDS[Token], lambda row: _summarize_links(_encoded_links(row)))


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
