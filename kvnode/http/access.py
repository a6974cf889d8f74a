"""Asks the access rules for every request: what it may see, and what it may write.

Whatever a token may not see is not in the store that its reads are given (``kvnode.acl.seen``), and every
command is judged before it is proposed (``kvnode.acl.commands``). A node may know the newest rules a moment
late. So a command names the rules by which it was judged, and has no effect if they have changed by then
(``store.acl.Permitted``); and nobody is refused before this node is known to be up to date.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from datetime import UTC, datetime
from functools import partial
from itertools import compress
from typing import Final, NamedTuple

import structlog

from kvnode.acl.authorizer import Authorizer
from kvnode.acl.commands import NEEDS, Need, judge_operations, rests_on_records, to_read
from kvnode.acl.directory import find_by_secret, rules_of
from kvnode.acl.documents import ANONYMOUS, ANONYMOUS_ID, MANAGEMENT_ID, Grants, Token, hashed
from kvnode.acl.rules import Access
from kvnode.acl.seen import SeenStore
from kvnode.errors import KvnodeError, PermissionDenied
from kvnode.http.context import HttpSettings
from kvnode.http.operations import ChangedSince, Listing, Watch
from kvnode.http.query import parse_options
from kvnode.ports import Done
from kvnode.replica.facade import Consistency, ReadView, ReplicaFacade
from kvnode.store.acl import Permitted, read_acl_index
from kvnode.store.commands import Command
from kvnode.store.idempotency import Idempotent
from kvnode.store.results import TxnOutcome
from kvnode.store.store import Store
from kvnode.store.txn import Txn

_LOG = structlog.get_logger("kvnode.audit")
_CALLERS_MAX: Final = 10_000
"""So many are remembered at a time."""
RULES_AGE_S: Final = 30.0
"""For how long ``?stale`` reads go by rules of which no leader has confirmed that they are the newest."""


def secret_of(query: bytes, in_headers: str) -> str:
    """Return the secret that a request shows: in its query before those in its headers, as in Consul."""
    return (parse_options(query).first("token") if b"token=" in query else "") or in_headers


class _Caller(NamedTuple):
    """Whoever shows a secret."""

    token: Token
    authorizer: Authorizer
    store: SeenStore
    """As it may be seen."""


def visible(authorizer: Authorizer, outcome: TxnOutcome) -> TxnOutcome:
    """Leave out what may not be seen of what a transaction found: in trees, or since it was judged."""
    is_seen = authorizer.are_readable([pair.key for pair in outcome.pairs])
    records = [
        found._replace(position=is_seen.count(1, 0, found.position))
        for found in outcome.records
        if to_read(found.record.one).is_met(authorizer)
    ]
    return outcome._replace(pairs=tuple(compress(outcome.pairs, is_seen)), records=tuple(records))


class AccessControl:
    """The rules of a cluster, as one node applies them."""

    def __init__(self, replica: ReplicaFacade, settings: HttpSettings) -> None:
        """Know nobody yet."""
        self._replica = replica
        self._default_policy = settings.acl_default_policy
        self._datacenter = settings.datacenter
        self._lists_keys = settings.acl_enable_key_list_policy
        self._audits_writes = settings.acl_audit == "writes"
        self._audits = settings.acl_audit != "off"
        self._without = settings.acl_default_token or ANONYMOUS
        """The secret of whoever shows none."""
        management = settings.acl_initial_management
        self._management = hashed(management) if management else ""
        self._callers: dict[str, _Caller] = {}
        """By their secrets, until any rule changes."""
        self._as_of = -1
        self._noted: dict[tuple[str, str], None] = {}
        self._time = time.monotonic
        self._confirmed_at = float("-inf")
        """When this node last asked whether it has everything, and it had."""

    # -- who asks -------------------------------------------------------------------------------------

    def token(self, secret: str) -> Token:
        """Return whose secret it is.

        Raises:
            PermissionDenied: Nobody's.
        """
        return self._find(secret).token

    def built_in(self) -> list[Token]:
        """Return the tokens that are there without a row."""
        found = [Token(ANONYMOUS_ID, hashed(ANONYMOUS), "Anonymous Token")]
        if self._management:
            grants = Grants((MANAGEMENT_ID,))
            found.append(Token(MANAGEMENT_ID, self._management, "Initial Management Token", grants))
        return found

    def _find(self, secret: str) -> _Caller:
        as_of = read_acl_index(self._replica.store.engine.get)
        if as_of != self._as_of or len(self._callers) >= _CALLERS_MAX:
            self._callers.clear()
            self._as_of = as_of
        found = self._callers.get(secret)
        if found is None:
            found = self._callers[secret] = self._meet(hashed(secret or self._without))
        if found.token.expires and found.token.is_over(datetime.now(UTC)):
            raise PermissionDenied("ACL not found")
        return found

    def _meet(self, key: str) -> _Caller:
        store = self._replica.store
        token = find_by_secret(store.engine, key)
        if token is None:
            token = next((each for each in self.built_in() if each.secret == key), None)
        if token is None:
            raise PermissionDenied("ACL not found")
        note = partial(self._note, token) if self._default_policy == "warn" else None
        default_allow = self._default_policy != "deny"
        rules = rules_of(store.engine, token, self._datacenter)
        authorizer = Authorizer(rules, default_allow=default_allow, note=note)
        # Answers outlive the rules that they were made by, so whoever looks is another one after a change.
        viewer = f"{token.row_id}@{self._as_of}"
        return _Caller(token, authorizer, SeenStore(store, authorizer, viewer))

    def is_current(self, secret: str) -> bool:
        """Whether a stale read may go by the rules that this node knows.

        The token in this node's own settings cannot have been deleted: with it the data can be saved even
        when there will be no leader any more.
        """
        is_recent = self._time() - self._confirmed_at <= RULES_AGE_S
        return is_recent or hashed(secret or self._without) == self._management

    def confirm(self, done: Done[ReadView]) -> None:
        """Make sure that this node knows the newest rules; an error when there is no leader."""
        asked_at = self._time()

        def answered(view: ReadView | None, error: KvnodeError | None) -> None:
            if error is None:
                self._confirmed_at = max(self._confirmed_at, asked_at)
            done(view, error)

        self._replica.read(Consistency.CONSISTENT, answered)

    # -- what it may do -------------------------------------------------------------------------------

    def store(self, secret: str) -> Store:
        """Return the store as the owner of a secret may see it."""
        return self._find(secret).store

    def watch(self, secret: str, watch: Watch) -> Watch:
        """Return a watch that is woken by everything, and sees only what its owner may see."""

        def has_news(_whole: Store, changed_since: ChangedSince) -> bool | Listing:
            store = self._find(secret).store

            def seen_since(index: int, prefix: bytes) -> bool | None:
                """Know nothing where a key is hidden: its changes would count."""
                return changed_since(index, prefix) if store.sees_below(prefix) else None

            return watch.has_news(store, seen_since)

        return watch._replace(has_news=has_news, patient=True)

    def check(self, secret: str, needs: Iterable[Need]) -> None:
        """Judge what is not in the store's rows.

        Raises:
            PermissionDenied: Something is not allowed.
        """
        for need in needs:
            caller = self._find(secret)
            need.judge(caller.authorizer)
            if self._audits and need.access is Access.WRITE:
                _LOG.info("access_granted", accessor=caller.token.row_id, to=str(need))

    def allows(self, secret: str, need: Need) -> bool:
        """Whether the owner of a secret may do something; raises as ``token``."""
        return need.is_met(self._find(secret).authorizer)

    def check_list(self, secret: str, prefix: bytes) -> None:
        """Judge a list of keys, where listing needs a permission of its own; raises as ``check``."""
        if self._lists_keys:
            Need("key", Access.LIST, prefix).judge(self._find(secret).authorizer)

    def permit(self, secret: str, command: Command, *, is_sure: bool) -> tuple[Command, Authorizer]:
        """Judge a command, and return it with a note of the rules that allowed it, and these rules.

        ``is_sure``: this node is known to be up to date, so what is registered has the names that it finds.

        Raises:
            OperationsDenied: It is a transaction, and some operations are not allowed.
            PermissionDenied: It is not allowed.
        """
        caller = self._find(secret)
        inner = command.command if isinstance(command, Idempotent) else command
        store = self._replica.store
        if not is_sure and rests_on_records(inner, store):
            raise PermissionDenied
        if isinstance(inner, Txn):
            judge_operations(caller.authorizer, inner, store)
        else:
            for need in NEEDS[type(inner)](inner, store):
                need.judge(caller.authorizer)
                if self._audits_writes:
                    _LOG.info("access_granted", accessor=caller.token.row_id, to=str(need))
        # While there are no rows, none can change; and a cluster on its way from version 0.1.0 has none.
        permitted = Permitted(self._as_of, command) if self._as_of else command
        return permitted, caller.authorizer

    # -- what is said of it ---------------------------------------------------------------------------

    def refused(self, secret: str, denied: PermissionDenied) -> None:
        """Write down that a request was refused for good."""
        if self._audits:
            try:
                accessor = self.token(secret).row_id
            except PermissionDenied:
                accessor = ""
            _LOG.warning("access_refused", accessor=accessor, lacks=denied.lacks or "a known token")

    def _note(self, token: Token, resource: str, access: Access, name: bytes) -> None:
        """Say once what would be refused if the default were to deny."""
        need = Need(resource, access, name)
        kind = (token.row_id, f"{resource}:{access.name}")
        if kind not in self._noted:
            if len(self._noted) >= _CALLERS_MAX:
                self._noted.clear()
            self._noted[kind] = None
            _LOG.warning("access_would_be_refused", accessor=token.row_id, lacks=str(need))
