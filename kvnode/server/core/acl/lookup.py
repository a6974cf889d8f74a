"""Looks up tokens, policies and roles in the store, and resolves a token's rules."""

import json
import re
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from threading import Lock
from typing import Final

from kvnode.common.gocompat.go_text import quote
from kvnode.common.scheduling.steps import finish
from kvnode.errors import PermissionDenied
from kvnode.server.core.acl.builtin import MANAGEMENT_ID, READ_ONLY_ID
from kvnode.server.core.acl.models import (
    KINDS,
    SECRET,
    AuthMethod,
    BindingRule,
    Document,
    Grants,
    Policy,
    Role,
    Template,
    Token,
    from_row,
    public_id_of,
)
from kvnode.server.core.acl.rules import (
    INTENTION,
    NAMED,
    UNNAMED,
    Access,
    ParsedRules,
    Rule,
    parse_stored_rules,
)
from kvnode.server.core.acl.templates import TEMPLATES, expand, is_built_in, is_identity_name
from kvnode.server.core.store.acl_indexes import IndexedRows, Indexing, Summary
from kvnode.server.core.store.commands.acl import AclRow, read_acl_row, read_acl_rows
from kvnode.server.core.store.engine import RowSource


def _rules_for_everything(access: str) -> str:
    return "".join(
        [
            f'{resource}_prefix "" {{\n\tpolicy = "{access}"\n'
            + (f'\tintentions = "{access}"\n' if resource == "service" else "")
            + "}\n"
            for resource in NAMED
        ]
        + [f'{resource} = "{access}"\n' for resource in UNNAMED]
    )


MANAGEMENT: Final = Policy(
    MANAGEMENT_ID,
    "global-management",
    "Builtin Policy that grants unlimited access",
    _rules_for_everything("write"),
)
READ_ONLY: Final = Policy(
    READ_ONLY_ID,
    "builtin/global-read-only",
    "Builtin Policy that grants unlimited read-only access to all components",
    _rules_for_everything("read"),
)
_DISCOVERY_RULES: Final = (
    Rule("node", "", True, Access.READ),
    Rule("service", "", True, Access.READ),
)
"""The rules that let a service identity discover all nodes and services."""
_NAME: Final = re.compile(rb'"name":("(?:[^"\\]|\\.)*")')
_EXACT: Final = "="
_ANY_CASE: Final = "~"
"""The prefixes of a name's two labels in ``BY_NAME``."""
_PLAIN_SECRET: Final = re.compile(rb'"secret":"(\w+)"')


class _RuleCache:
    """An LRU cache of parsed policies, limited by the length of their texts. It is thread-safe.

    Every login is an ACL change, after which a node resolves all tokens again.
    """

    _CHARACTERS_MAX: Final = 8 << 20
    _ENTRY_COST: Final = 256
    """Added to the length of each text, which limits the number of short ones."""

    def __init__(self) -> None:
        self._entries: OrderedDict[str, ParsedRules | str] = OrderedDict()
        self._size = 0
        self._lock = Lock()

    def parse(self, text: str) -> ParsedRules | str:
        """Return the parsed text, or the message of its syntax error."""
        with self._lock:
            if text in self._entries:
                self._entries.move_to_end(text)
                return self._entries[text]
        parsed: ParsedRules | str
        try:
            parsed = parse_stored_rules(text)
        except ValueError as error:
            parsed = str(error)
        with self._lock:
            if text not in self._entries:
                self._entries[text] = parsed
                self._size += len(text) + self._ENTRY_COST
            while self._size > self._CHARACTERS_MAX:
                self._size -= len(self._entries.popitem(last=False)[0]) + self._ENTRY_COST
        return parsed


_CACHE: Final = _RuleCache()


def read_rules(text: str) -> ParsedRules:
    """Call ``parse_stored_rules`` through a cache. Any thread may call this."""
    parsed = _CACHE.parse(text)
    if isinstance(parsed, str):
        raise ValueError(parsed)  # noqa: TRY004  # the text is invalid, not its type
    return parsed


def rules_of(source: RowSource, token: Token, datacenter: str) -> Iterator[Rule]:
    """Yield all rules that a token has in a datacenter, directly and through its roles.

    Raises:
        PermissionDenied: One of its templates is missing or one of its policies cannot be parsed, so its
            denies are unknown. Only a restore can store such a policy.
    """
    all_grants = [token.grants, *[role.grants for role in roles_of(source, token)]]
    for policy in policies_of(source, all_grants):
        if _applies_in(datacenter, policy.datacenters):
            try:
                yield from read_rules(policy.rules).rules
            except ValueError as error:
                problem = f"the token's policy {quote(policy.name)} has a syntax error; update it"
                raise _unusable_token(token, problem) from error
    for grants in all_grants:
        yield from _identity_rules(grants, datacenter)
    for template, name, *datacenters in templates_of(all_grants):
        if _applies_in(datacenter, datacenters):
            yield from _template_rules(source, token, template, name)


def _unusable_token(token: Token, problem: str) -> PermissionDenied:
    """Name the token in the error, because it cannot read itself. ``kvnode acl apply`` relies on that."""
    if accessor := public_id_of(token):
        problem += f" (AccessorID {accessor})"
    return PermissionDenied(f"Permission denied: {problem}", lacks=problem)


def _template_rules(source: RowSource, token: Token, template: str, name: str) -> Iterator[Rule]:
    """Yield the rules of a template for a name. Consul's templates that kvnode lacks have no denies."""
    found = find_template(source, template)
    subject = f"the token's templated policy {quote(template[:256])}"
    if not is_built_in(template):
        if found is None:
            raise _unusable_token(
                token, f"{subject} does not exist; create it, or use another token"
            )
        if not is_identity_name(name):  # an archive can contain any name
            raise _unusable_token(token, f"{subject} has an invalid variable; use another token")
    if found is not None:
        yield from expand(read_rules(found.text).rules, name)


def templates_of(all_grants: Iterable[Grants]) -> list[tuple[str, ...]]:
    """Return the links to templates, each of them once."""
    return list(dict.fromkeys([link for grants in all_grants for link in grants.templates]))


def roles_of(source: RowSource, token: Token) -> list[Role]:
    """Return the roles of a token that still exist."""
    found = [find(source, Role, role_id) for role_id in token.roles]
    return [role for role in found if role is not None]


def policies_of(source: RowSource, all_grants: Iterable[Grants]) -> list[Policy]:
    """Return the linked policies that still exist, each of them once."""
    ids = dict.fromkeys([policy_id for grants in all_grants for policy_id in grants.policies])
    found = [find_policy(source, policy_id) for policy_id in ids]
    return [policy for policy in found if policy is not None]


def _applies_in(datacenter: str, scope: Sequence[str]) -> bool:
    """Whether a list of datacenters is empty or has this one, in any case."""
    return not scope or datacenter.lower() in [name.lower() for name in scope]


def _identity_rules(grants: Grants, datacenter: str) -> Iterator[Rule]:
    """Yield the rules of service identities and node identities."""
    for name, *datacenters in grants.services:
        if not _applies_in(datacenter, datacenters):
            continue
        yield from _DISCOVERY_RULES
        for service in (name, f"{name}-sidecar-proxy"):
            yield Rule("service", service, False, Access.WRITE)
            yield Rule(INTENTION, service, False, Access.READ)
    for name, node_datacenter in grants.nodes:
        if _applies_in(datacenter, [node_datacenter]):
            yield Rule("service", "", True, Access.READ)
            yield Rule("node", name, False, Access.WRITE)


def find[D: Document](source: RowSource, kind: type[D], row_id: str) -> D | None:
    """Return the object of a kind with this ID, or None. A token's ID is its accessor."""
    row = read_acl_row(source.get, KINDS[kind], row_id)
    return None if row is None else from_row(kind, row)


def built_in_policies(source: RowSource) -> list[Policy]:
    """Return the policies that exist without a row. A restore from Consul stores its read-only policy."""
    is_stored = read_acl_row(source.get, KINDS[Policy], READ_ONLY_ID) is not None
    return [MANAGEMENT] if is_stored else [MANAGEMENT, READ_ONLY]


def find_policy(source: RowSource, policy_id: str) -> Policy | None:
    """Return a policy by ID, including the built-in ones."""
    if policy_id == MANAGEMENT_ID:
        return MANAGEMENT
    if policy_id == READ_ONLY_ID and READ_ONLY in built_in_policies(source):
        return READ_ONLY
    return find(source, Policy, policy_id)


def find_template(source: RowSource, name: str) -> Template | None:
    """Return a template by name, including the built-in ones."""
    return TEMPLATES.get(name) if is_built_in(name) else find(source, Template, name)


def find_all[D: Document](source: RowSource, kind: type[D], since: str = "") -> Iterator[D]:
    """Yield the objects of a kind in ID order, starting at the ID ``since``."""
    for row in read_acl_rows(source, KINDS[kind], since):
        yield from_row(kind, row)


def _summarize_name(row: AclRow) -> Summary:
    match = _NAME.search(row.document)  # avoids decoding the rules
    name: str = json.loads(match[1]) if match else ""
    return Summary((_EXACT + name, _ANY_CASE + name.lower()), len(row.document))


BY_NAME: Final = {kind: Indexing(KINDS[kind], _summarize_name) for kind in (Policy, Role)}
"""The indexes of policies and roles. Their sizes are those of the documents."""
_BY_METHOD: Final = Indexing(
    KINDS[BindingRule], lambda row: Summary((from_row(BindingRule, row).method,))
)


def find_named[N: (Policy, Role)](source: IndexedRows, kind: type[N], name: str) -> N | None:
    """Return the policy or role with a name, including the built-in policies."""
    for policy in built_in_policies(source):
        if policy.name == name and isinstance(policy, kind):
            return policy
    return find(source, kind, id_of_name(source, kind, name))


def id_of_name(
    source: IndexedRows, kind: type[Policy | Role], name: str, *, any_case: bool = False
) -> str:
    """Return the ID of the policy or role with a name, or "" if there is none.

    With ``any_case``, the exact name is preferred, and then the name in lower case.
    """
    built_in = {
        each.name: each.row_id for each in built_in_policies(source) if isinstance(each, kind)
    }
    index = finish(source.indexing(BY_NAME[kind]))
    for label in (name, name.lower()) if any_case else (name,):
        if row_id := built_in.get(label) or min(index.ids(_EXACT + label), default=""):
            return row_id
    return max(index.ids(_ANY_CASE + name.lower()), default="") if any_case else ""


def binding_rule_ids(source: IndexedRows, method: str) -> list[str]:
    """Return the IDs of an auth method's binding rules, in order."""
    return sorted(finish(source.indexing(_BY_METHOD)).ids(method))


def binding_rule_rows(source: IndexedRows, method: str) -> list[AclRow]:
    """Return the rows of an auth method's binding rules, in ID order."""
    kind = KINDS[BindingRule]
    rows = [read_acl_row(source.get, kind, row_id) for row_id in binding_rule_ids(source, method)]
    return [row for row in rows if row is not None]


def find_by_secret(source: RowSource, secret: str) -> Token | None:
    """Return the token with this ``hashed`` secret. Looking up the hash prevents timing attacks."""
    row = read_acl_row(source.get, SECRET, secret)
    token = None if row is None else find(source, Token, row.document.decode())
    # A restore can bring back the old secret of a token that has since been recreated.
    return token if token is not None and token.secret == secret else None


def each_login_token(source: RowSource, method: str) -> Iterator[tuple[str, str] | None]:
    """Yield the accessor and hashed secret of each token from an auth method, and None for other
    tokens.

    There can be thousands of tokens, so they are matched without decoding. That is safe because
    ``to_document`` has a canonical format and escapes quotes in strings.
    """
    needle = b'"auth_method":' + json.dumps(method).encode()
    for row in read_acl_rows(source, KINDS[Token]):
        if needle in row.document:
            plain = _PLAIN_SECRET.search(row.document)
            yield row.row_id, plain[1].decode() if plain else from_row(Token, row).secret
        else:
            yield None


def has_rules(source: RowSource) -> bool:
    """Whether any ACL objects other than management tokens exist."""
    kinds: tuple[type[Policy | Template | Role | AuthMethod | BindingRule], ...]
    kinds = (Policy, Template, Role, AuthMethod, BindingRule)
    return any(next(read_acl_rows(source, KINDS[kind]), None) is not None for kind in kinds) or any(
        token.grants != Grants((MANAGEMENT_ID,)) or token.roles for token in find_all(source, Token)
    )
