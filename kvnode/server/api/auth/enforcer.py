"""Enforces the ACLs for every request.

Reads get a store without the rows that their token may not read (``acl.filtered_store``). Commands are
authorized before they are proposed (``Declaration.permissions``). A node may learn of an ACL change a moment
late, so a command carries the ACL index at which it was authorized and has no effect if the ACLs have changed
since (``store.commands.acl.Permitted``). For the same reason a denial is final only once the node is up
to date.
"""

import time
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Final, final

from kvnode.common.limits import HIDDEN_RANGES, LimitError
from kvnode.common.net.addresses import canonical_ip
from kvnode.errors import BadRequest, NoLeader, NotNow, PermissionDenied, Reason, cannot_serve
from kvnode.server.api.auth.acl_changes import author_of, with_changes
from kvnode.server.api.auth.agent_tokens import DEFAULT, DNS, AgentTokens
from kvnode.server.api.auth.audit import AuditLog, Caller
from kvnode.server.api.auth.denials import Denials
from kvnode.server.api.auth.freshness import AclFreshness
from kvnode.server.api.auth.lockout import locks_out
from kvnode.server.api.auth.restrictions import Interface, Restrictions
from kvnode.server.api.auth.revocation import any_changed, row_versions
from kvnode.server.api.auth.scope import idempotency_scope
from kvnode.server.config import Config
from kvnode.server.core.acl.authorizer import Authorizer, with_cluster_node
from kvnode.server.core.acl.builtin import ANONYMOUS_ID, MANAGEMENT_ID
from kvnode.server.core.acl.errors import acl_not_found
from kvnode.server.core.acl.filtered_store import AclFilteredStore
from kvnode.server.core.acl.lookup import find, find_by_secret, rules_of
from kvnode.server.core.acl.models import (
    ANONYMOUS,
    Grants,
    Person,
    Role,
    Token,
    hashed,
    public_id_of,
)
from kvnode.server.core.acl.permissions import (
    authorize_ids,
    authorize_operations,
    merged_ranges,
    result_if_absent,
    with_hidden_ranges,
    writable_owners,
)
from kvnode.server.core.acl.session_protection import authorize_sessions
from kvnode.server.core.acl.shared_rules import RuleSet, SharedRules
from kvnode.server.core.store.admin_log import NOBODY, Author
from kvnode.server.core.store.commands.acl import AclWrite, Permitted, read_acl_index
from kvnode.server.core.store.commands.base import DECLARATIONS, Command, unwrap
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.commands.cluster_node import read_front_nodes
from kvnode.server.core.store.commands.idempotency import Idempotent
from kvnode.server.core.store.commands.permissions import Permission
from kvnode.server.core.store.commands.sessions import SessionCreate
from kvnode.server.core.store.commands.txn import Txn, Verb
from kvnode.server.core.store.encoding.history import AUTHOR_BYTES_MAX, NAME_BYTES_MAX
from kvnode.server.core.store.encoding.records import named
from kvnode.server.core.store.engine import RowSource
from kvnode.server.core.store.readable import ReadableStore
from kvnode.server.core.store.results import Result
from kvnode.server.replication.ports import Done
from kvnode.server.replication.replica.facade import ReplicaFacade
from kvnode.server.replication.replica.member_reports import DenialsQuery, NodeDenials

_CACHED_TOKENS_MAX: Final = 10_000
_UNVERIFIED_TOKENS_MAX: Final = 1_000
OBSERVATION_S: Final = 25.0
"""Under ``warn``, cached responses and blocking queries last this long at most, as neither reads rows."""
_DNS_CLIENTS: Final = "DNS"
"""Stands for the address of DNS clients, which all use the node's token."""


@final
class _Resolved:
    """A token, and everything that is derived from it until the token or its rules change."""

    def __init__(
        self,
        token: Token,
        authorizer: Authorizer,
        store: AclFilteredStore,
        versions: dict[tuple[str, str], int],
        rules: RuleSet,
    ) -> None:
        self.rules: Final = rules
        self.versions: Final = versions
        self.restored_index: Final = store.restored_index
        self.token: Final = token
        self.authorizer: Final = authorizer
        self.store: Final = store
        self.public_id: Final = public_id_of(token)
        self.scope: Final = idempotency_scope(token)
        """The namespace of its idempotency keys."""
        self.author: Final = self.public_id.encode()[:AUTHOR_BYTES_MAX]
        """The ID of the token in the history."""
        self.author_name: Final = (
            token.person.name.encode()[:NAME_BYTES_MAX] if token.person else b""
        )


class AccessControl:
    """The cluster's ACLs, as one node enforces them.

    The restrictions can change while the node runs. While they disable ACLs, no secret names a token, and
    ``store`` and ``allows`` restrict nothing. The other methods are for requests that ``is_enabled`` covers.
    """

    def __init__(
        self,
        replica: ReplicaFacade,
        settings: Config,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._replica = replica
        self.restrictions = Restrictions.of(settings)
        self.is_enabled = settings.acl_enabled
        self.denies = self.restrictions.denies
        self.warns = self._policy == "warn"
        self.is_known = True
        """False while the node has yet to learn its cluster's restrictions. It then serves no data."""
        self.certificates_on: frozenset[Interface] = frozenset()
        """The interfaces on which the cluster's record, and not a setting, requires a client certificate."""
        self.has_managed_server = False
        """Whether a server has, or has had, a management token in its settings."""
        self.on_restricted: list[Callable[[], None]] = []
        """Called after each change of ``restrictions`` or ``certificates_on``."""
        self._datacenter = settings.datacenter
        self._limits_stale_reads = not settings.acl_unlimited_stale_reads
        self.audit = AuditLog(settings.acl_audit, self._person)
        self._clock = clock
        self._denials = Denials(clock)
        self._observed: dict[tuple[_Resolved, str], _Resolved] = {}
        """Under ``warn``, a copy of each token for each address, which audits its default accesses."""
        self._observed_since = clock()
        self.freshness = AclFreshness(replica, clock)
        self.freshness.is_needed = self.is_enabled and self._limits_stale_reads
        self.agent_tokens = AgentTokens(settings)
        management = settings.acl_initial_management
        self._management = hashed(management) if management else ""
        self._built_in_secrets = {hashed(each): each for each in (ANONYMOUS, management) if each}
        self._token_cache: dict[str, _Resolved] = {}
        """The token cache, by secret. Every ACL change moves it to ``_unverified``."""
        self._unverified: dict[str, _Resolved] = {}
        """Recently used tokens, oldest first. Most ACL changes, such as logins, do not affect them."""
        self._rules = SharedRules()
        self._as_of = -1
        self._own_front = {settings.node_name: False} if settings.cluster_hosts else {}
        self._front_nodes: list[str] = []
        """The nodes whose rules also apply to the cluster's node."""
        self._generation = 0
        """Counts the changes that affect every token without changing the ACL index."""
        self._checked_meta: object = None
        """The store's meta record at which ``_as_of`` was read. Every change replaces that record."""

    @staticmethod
    def if_enabled(replica: ReplicaFacade, settings: Config) -> AccessControl | None:
        """Return the ACLs of a node, or None if its settings disable them."""
        return AccessControl(replica, settings) if settings.acl_enabled else None

    def restrict(
        self, restrictions: Restrictions, certificates_on: frozenset[Interface] = frozenset()
    ) -> None:
        """Enforce other restrictions, also on cached responses and on requests that are waiting."""
        if (restrictions, certificates_on) == (self.restrictions, self.certificates_on):
            return
        self.certificates_on = certificates_on
        if self._policy not in ("warn", "deny"):
            self._denials.restart()
        self.restrictions = restrictions
        self.is_enabled = restrictions.acl_enabled
        self.denies = restrictions.denies
        self.warns = self._policy == "warn"
        self.freshness.is_needed = self.is_enabled and self._limits_stale_reads
        self._forget_tokens()
        for listener in self.on_restricted:
            listener()

    @property
    def _policy(self) -> str:
        return self.restrictions.acl_default_policy if self.is_enabled else "off"

    def _forget_tokens(self) -> None:
        self._generation += 1
        self._token_cache.clear()
        self._unverified.clear()

    def require_known(self) -> None:
        """Raise ``NoLeader`` unless this node knows its restrictions."""
        if not self.is_known:
            message = cannot_serve("this node has not received the servers' ACL settings yet")
            raise NoLeader(message, reason=Reason.AWAITING_DATA)

    def require_no_certificate(self) -> None:
        """Raise ``NoLeader`` for a request that was admitted before the node knew that it may need one."""
        if self.certificates_on:
            message = cannot_serve("this node has just learned that clients need a certificate")
            raise NoLeader(message, reason=Reason.AWAITING_DATA)

    @property
    def is_bootstrap_closed(self) -> bool:
        """Whether a configured management token, here or on a server, counts as a bootstrap."""
        return bool(self._management) or self.has_managed_server

    # -- authentication -------------------------------------------------------------------------------

    def token(self, secret: str) -> Token:
        """Return the token that has this secret.

        Raises:
            PermissionDenied: The secret is unknown, or the token has expired.
        """
        return self._find(secret).token

    def author(self, secret: str) -> str:
        """Return the ID under which the history records a token's writes. Raises like ``token``."""
        return self._find(secret).author.decode("utf-8", "replace") if self.is_enabled else ""

    def find_token(self, secret: str) -> Token | None:
        """Return the token that has this secret, or None if it is unknown or may have expired."""
        try:
            return self._find(secret).token if self.is_enabled else None
        except PermissionDenied, NotNow:
            return None

    def is_replaced(self, secret: str, token: Token | None) -> bool:
        """Whether a secret now names another valid token than the one that ``find_token`` has returned.

        An updated token counts as another one, and so does one that has been loaded into the cache again.
        """
        found = self._token_cache.get(secret)
        is_checked = self._replica.store.meta is self._checked_meta
        if is_checked and found is not None and found.token is token:
            return False  # without reading the clock, because every request comes here
        current = self.find_token(secret)
        return current is not None and current is not token

    def built_in(self) -> list[Token]:
        """Return the built-in tokens, which are not stored."""
        found = [Token(ANONYMOUS_ID, hashed(ANONYMOUS), "Anonymous Token")]
        if self._management:
            grants = Grants((MANAGEMENT_ID,))
            found.append(Token(MANAGEMENT_ID, self._management, "Initial Management Token", grants))
        return found

    def secret_of(self, token: Token) -> str:
        """Return a token's secret if it is stored or in this node's settings, or else an empty string."""
        return token.secret_id or self._built_in_secrets.get(token.secret, "")

    def by_accessor(self, source: RowSource, accessor: str) -> Token | None:
        """Return the stored or built-in token with this accessor ID, even if it has expired."""
        built_in = {each.row_id: each for each in self.built_in()}
        return find(source, Token, accessor) or built_in.get(accessor)

    def default_token_id(self) -> str:
        """Return the public ID of the default token, or an empty string if it is anonymous or unknown."""
        token = self.find_token("")
        return public_id_of(token) if token and token.row_id != ANONYMOUS_ID else ""

    def agent_token_id(self, kind: str) -> str:
        """Return the public ID of the default or DNS token: empty if unset, ``unknown`` if it is invalid."""
        secret = self.agent_tokens.secrets[kind]
        if not secret or not self.is_enabled:
            return ""
        token = self.find_token(secret)
        return public_id_of(token) if token else "unknown"

    def _default_secret(self) -> str:
        """Return the secret that applies to requests without a token."""
        return self.agent_tokens.secrets[DEFAULT] or ANONYMOUS

    def _find(self, secret: str) -> _Resolved:
        store = self._replica.store
        meta = store.meta
        if meta is not self._checked_meta:
            as_of = read_acl_index(store.engine.get)
            if as_of != self._as_of:
                self._unverified.update(self._token_cache)
                self._token_cache.clear()
                for oldest in list(self._unverified)[:-_UNVERIFIED_TOKENS_MAX]:
                    del self._unverified[oldest]
            front_nodes = sorted(read_front_nodes(store.engine.get) | self._own_front)
            if front_nodes != self._front_nodes:
                self._front_nodes = front_nodes
                self._forget_tokens()
            self._as_of, self._checked_meta = as_of, meta
        secret = secret or self._default_secret()
        found = self._token_cache.get(secret)
        if found is None:
            if len(self._token_cache) >= _CACHED_TOKENS_MAX:
                self._token_cache.clear()
            found = self._unverified.pop(secret, None)
            # A restore can bring different rows with the same indexes.
            if (
                found is None
                or found.restored_index != store.restored_index
                or any_changed(store.engine, found.versions)
            ):
                found = self._resolve(hashed(secret))
                self._limit_rules()
            self._token_cache[secret] = found
        if found.token.expires and self._replica.wall_clock.judge(found.token.has_expired):
            raise acl_not_found()
        return found

    def _limit_rules(self) -> None:
        """Drop the oldest tokens until the rules of the others are within their limit."""
        if self._rules.is_full:
            self._observed.clear()
        for tokens in (self._unverified, self._token_cache):
            while tokens and self._rules.is_full:
                del tokens[next(iter(tokens))]

    def _resolve(self, key: str) -> _Resolved:
        store = self._replica.store
        token = find_by_secret(store.engine, key)
        if token is None:
            token = next((each for each in self.built_in() if each.secret == key), None)
        # A discarded store has lost the rules that restrict the anonymous token.
        if token is None or (store.is_discarded and key != self._management):
            raise acl_not_found()
        allows = self.restrictions.acl_default_policy != "deny"
        rules = rules_of(store.engine, token, self._datacenter)
        shared = self._rules.merge(
            with_cluster_node(rules, self._front_nodes, default_allow=allows)
        )
        authorizer = Authorizer(
            shared.merged,
            default_allow=allows,
            requires_list=self.restrictions.acl_enable_key_list_policy,
        )
        # The ACL index is part of the cache key, so new rules invalidate cached responses.
        viewer = f"{token.row_id}@{self._as_of}.{self._generation}"
        filtered = AclFilteredStore(store, authorizer, viewer)
        return _Resolved(token, authorizer, filtered, row_versions(store.engine, token), shared)

    def _find_at(self, secret: str, address: str) -> _Resolved:
        """Like ``_find``, but under ``warn`` its default accesses are recorded with a client's address."""
        found = self._find(secret)
        if not self.warns:
            return found
        now = self._clock()
        if now - self._observed_since > OBSERVATION_S or len(self._observed) >= _CACHED_TOKENS_MAX:
            self._observed.clear()
            self._observed_since = now
        observed = self._observed.get((found, address))
        if observed is None:
            note = partial(self._allowed_by_default, found.public_id, canonical_ip(address))
            authorizer = found.authorizer.audited(note)
            viewer = f"{found.store.viewer} {address} {self._observed_since}"
            store = AclFilteredStore(self._replica.store, authorizer, viewer)
            observed = _Resolved(found.token, authorizer, store, found.versions, found.rules)
            self._observed[found, address] = observed
        return observed

    def _allowed_by_default(self, accessor: str, address: str, permission: Permission) -> None:
        if self._denials.add(accessor, address, permission):
            self.audit.allowed_by_default(address, accessor, permission)

    def is_current(self, secret: str) -> bool:
        """Whether the local ACLs may authorize a stale read with this secret.

        The token in the node's own settings cannot have been deleted, so it needs no confirmation.
        """
        if not self._limits_stale_reads or self.freshness.is_fresh:
            return True
        return hashed(secret or self._default_secret()) == self._management

    def is_management(self, secret: str) -> bool:
        """Whether a token has the global-management policy in the local ACLs, directly or by a role."""
        token = self.find_token(secret)
        if token is None:
            return False
        roles = [find(self._replica.store.engine, Role, role_id) for role_id in token.roles]
        return any(MANAGEMENT_ID in each.grants.policies for each in (token, *roles) if each)

    # -- authorization --------------------------------------------------------------------------------

    def store(self, secret: str, address: str) -> ReadableStore:
        """Return the store, filtered by the ACLs of the token with this secret, for a client's address."""
        return self._find_at(secret, address).store if self.is_enabled else self._replica.store

    def dns_store(self) -> ReadableStore:
        """Return the store, filtered by the ACLs of the DNS token or else the default token."""
        self.require_known()
        if "dns" in self.certificates_on:
            raise NoLeader(
                cannot_serve("the cluster requires client certificates, and DNS has none")
            )
        return self.store(self.agent_tokens.secrets[DNS], _DNS_CLIENTS)

    def check(
        self, caller: Caller, needs: Iterable[Permission], *, is_audited: bool = True
    ) -> None:
        """Authorize the permissions that a route declares, and log them if ``is_audited``.

        Raises:
            PermissionDenied: A permission is missing.
        """
        required = []
        for permission in needs:  # one at a time: a route may parse the body to find the next one
            self._find_at(caller.secret, caller.address).authorizer.require(permission)
            required.append(permission)
        if required and is_audited:
            self.audit.granted(caller, self._find(caller.secret).public_id, required)

    def allows(self, secret: str, need: Permission, address: str = "") -> bool:
        """Whether a token has a permission. Raises ``PermissionDenied`` if the token is unknown.

        ``address`` is that of a client whose request would fail without the permission.
        """
        if not self.is_enabled:
            return True
        found = self._find_at(secret, address) if address else self._find(secret)
        return found.authorizer.grants(need)

    def permit(
        self, caller: Caller, command: Command, *, is_caught_up: bool
    ) -> tuple[Command, Authorizer]:
        """Authorize a command, and return the command to propose with the authorizer that allowed it.

        ``is_caught_up`` means that this node has just caught up with the leader. Without it, a command whose
        authorization depends on more than the ACLs is denied, so that the caller catches up and tries again.

        Raises:
            OperationsDenied: Some operations of a transaction are not allowed.
            PermissionDenied: The command is not allowed.
            BadRequest: A transaction reads trees that the token's rules split into too many ranges.
        """
        found = self._find_at(caller.secret, caller.address)
        idempotent = command if isinstance(command, Idempotent) else None
        declared = DECLARATIONS[type(inner := unwrap(command))]
        if declared.permissions is None:
            raise PermissionDenied
        fresh = declared.needs_fresh_rows
        store = self._replica.store
        if not is_caught_up and (fresh(inner, store.engine) if callable(fresh) else fresh):
            raise PermissionDenied
        if isinstance(inner, Txn):
            used = authorize_operations(found.authorizer, inner, store)
            inner = _with_hidden_ranges(found.authorizer, inner)
        else:
            used = list(declared.permissions(inner, store.engine))
            for permission in used:
                found.authorizer.require(permission)
            if isinstance(inner, Register):
                used += authorize_ids(found.authorizer, inner, store)
            elif isinstance(inner, SessionCreate) and inner.via:
                # The route cannot do this, because a node may learn of a new token only by catching up.
                inner = inner._replace(accessor=found.public_id)
        owners: tuple[tuple[str, bytes], ...] = ()
        if declared.registrations:
            owners = writable_owners(used)
        write_bounds: tuple[bytes, ...] = ()
        protects_sessions = self.restrictions.acl_protect_sessions
        if protects_sessions and declared.uses_sessions and declared.uses_sessions(inner):
            write_bounds = authorize_sessions(found.authorizer, inner, store.engine)
        if self.audit.logs_all_writes or declared.audit:
            granted = [found.authorizer.as_granted(permission) for permission in used]
            self.audit.granted(caller, found.public_id, granted)
        if idempotent is not None:
            inner = idempotent._replace(command=inner, scope=found.scope)
        author, name = found.author, found.author_name
        # Without ACL rows, nothing can have changed.
        if self._as_of or author or write_bounds:
            inner = named(Permitted, (self._as_of, inner, author, name, write_bounds, owners))
        return inner, found.authorizer

    def result_if_absent(self, secret: str, command: Command) -> Result | None:
        """Return the result of a denied command whose target does not exist; see ``acl.permissions``."""
        try:
            authorizer = self._find(secret).authorizer
        except PermissionDenied:
            return None
        store = self._replica.store
        value = result_if_absent(authorizer, command, store)
        return None if value is None else Result(value, store.data_index)

    def locks_out(self, secret: str, change: AclWrite) -> bool:
        """Whether a caller's change takes away the last management token; see ``lockout``."""
        engine = self._replica.store.engine
        return locks_out(engine, change, self.token(secret), self.built_in(), self._datacenter)

    # -- the audit log --------------------------------------------------------------------------------

    def accessor(self, secret: str) -> str:
        """Return the accessor ID of a token, or an empty string if it is unknown or must not be shown."""
        try:
            return self._find(secret).public_id
        except PermissionDenied, NotNow:
            return ""

    def _person(self, secret: str) -> Person | None:
        token = self.find_token(secret)
        return None if token is None else token.person

    def propose(self, caller: Caller, command: Command, done: Done[Result]) -> None:
        """Replicate an authorized command, and log the objects that it changes."""
        done = self.audited(caller, command, done)
        if isinstance(command, AclWrite):
            command = self.described(caller, command)
        self._replica.write(command, done)

    def audited(self, caller: Caller, command: Command, done: Done[Result]) -> Done[Result]:
        """Wrap the callback of a write, so that it logs the objects that the command changes."""
        audit = DECLARATIONS[type(inner := unwrap(command))].audit
        if audit is None:
            return done
        accessor, engine = self.accessor(caller.secret), self._replica.store.engine
        return self.audit.on_outcome(caller, accessor, audit(inner, engine), engine, done)

    def described(self, caller: Caller, command: AclWrite) -> AclWrite:
        """Attach a command's entries for the record of administrative changes."""
        return with_changes(command, self._replica.store.engine, requester(self, caller.secret))

    def refused(self, caller: Caller, denied: PermissionDenied) -> None:
        """Record a final denial, and write it to the audit log."""
        accessor = self.accessor(caller.secret)
        if denied.reason != Reason.ALREADY_BOOTSTRAPPED:
            self._denials.add(
                accessor, canonical_ip(caller.address), denied.lacks or "a known token"
            )
        self.audit.denied(caller, accessor, denied.lacks)

    def denials(self, query: DenialsQuery) -> NodeDenials:
        """Report the clients that lack a permission, except for those that their token has gained."""
        rules_under_deny = cache(self._rules_under_deny)

        def has_rule(accessor: str, permission: Permission) -> bool:
            rules = rules_under_deny(accessor)
            if permission.any_name:
                return rules.grants(permission)
            # A list may omit the keys that a longer rule denies.
            granted = rules.rule_for(permission)
            return granted is not None and granted >= permission.access

        report = self._denials.report(query.since_s, query.limit, has_rule)
        return report._replace(policy=self._policy)

    def _rules_under_deny(self, accessor: str) -> Authorizer:
        engine = self._replica.store.engine
        token = self.by_accessor(engine, accessor)
        try:
            rules = () if token is None else rules_of(engine, token, self._datacenter)
            merged = with_cluster_node(rules, self._front_nodes, default_allow=False)
        except PermissionDenied:  # one of its templates is missing
            merged = ()
        return Authorizer(merged, default_allow=False)


def requester(access: AccessControl | None, secret: str) -> Author:
    """Return the author under which an administrative request is recorded."""
    token = None if access is None else access.find_token(secret)
    return NOBODY if token is None else author_of(token)


def enforced(access: AccessControl | None) -> AccessControl | None:
    """Return a node's ACLs if they are enabled at the moment. Do not keep the result."""
    return access if access is not None and access.is_enabled else None


def _with_hidden_ranges(authorizer: Authorizer, command: Txn) -> Txn:
    """Add the ranges that ACLs hide to those that the route has set, as ``/plan`` does."""
    skipped = command.hidden
    command = with_hidden_ranges(authorizer, command._replace(hidden=()) if skipped else command)
    if command.hidden:
        trees = sum(op.verb == Verb.GET_TREE for op in command.ops)
        try:
            HIDDEN_RANGES.check(trees * len(command.hidden))
        except LimitError as error:
            raise BadRequest(f"{error}; read longer prefixes") from error
    if skipped:
        return command._replace(hidden=merged_ranges([*skipped, *command.hidden]))
    return command
