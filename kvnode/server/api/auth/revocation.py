"""Notifies long-lived requests when their token is deleted, expires or gets other rules.

An idle blocking query or stream runs no code, so it cannot notice that by itself. While any are waiting, a
timer compares the rows behind each of their tokens with the last known versions. Most ACL changes, such as
logins, concern other tokens and wake no request.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from kvnode.server.core.acl.lookup import roles_of
from kvnode.server.core.acl.models import KINDS, SECRET, Policy, Role, Template, Token
from kvnode.server.core.store.commands.acl import read_acl_index, read_acl_row
from kvnode.server.core.store.engine import Engine
from kvnode.server.replication.ports import Scheduler, Timer
from kvnode.server.replication.replica.facade import ReplicaFacade

INTERVAL_S: Final = 1.0
"""A request is notified at most this long after the change has reached the node."""
_ROWS_PER_STEP: Final = 200
"""After about this many rows, a check yields to the event loop."""

Callback = Callable[[], None]


@dataclass(slots=True)
class _WatchedToken:
    """The subscribers of one secret, and the state of its token when it was last checked."""

    callbacks: dict[object, Callback] = field(default_factory=dict)
    as_of: int = -1
    token: Token | None = None
    """None if the secret is not valid."""
    versions: dict[tuple[str, str], int] = field(default_factory=dict)
    """The modify index of each row that the token's permissions depend on, by kind and ID."""


class Revocations:
    """Watches the tokens of waiting requests."""

    def __init__(
        self, replica: ReplicaFacade, resolve: Callable[[str], Token | None], loop: Scheduler
    ) -> None:
        """``resolve`` returns the token of a secret, or None if the secret is not valid."""
        self._replica = replica
        self._resolve = resolve
        self._loop = loop
        self._watched: dict[str, _WatchedToken] = {}
        self._timer: Timer | None = None

    def subscribe(self, secret: str, subscriber: object, callback: Callback) -> None:
        """Call ``callback`` after each later change of the token's permissions, until ``unsubscribe``."""
        watched = self._watched[secret] = self._watched.get(secret) or _WatchedToken()
        self._check(secret, watched)  # an earlier change concerns only the earlier subscribers
        watched.callbacks[subscriber] = callback
        if self._timer is None:
            self._timer = self._loop.call_later(INTERVAL_S, self._check_all)

    def unsubscribe(self, secret: str, subscriber: object) -> None:
        """Stop notifying a subscriber. Idempotent."""
        watched = self._watched.get(secret)
        if watched is not None:
            watched.callbacks.pop(subscriber, None)

    def invalidate(self) -> None:
        """Notify every subscriber at the next check, because the node's restrictions have changed."""
        for watched in self._watched.values():
            watched.as_of, watched.token = -1, None

    def _check_all(self) -> None:
        self._check_some(list(self._watched))

    def _check_some(self, secrets: list[str]) -> None:
        rows = 0
        while secrets and rows < _ROWS_PER_STEP:
            secret = secrets.pop()
            watched = self._watched[secret]
            if watched.callbacks:
                rows += 1 + len(watched.versions)
                self._check(secret, watched)
            else:
                del self._watched[secret]
        if secrets:
            self._loop.call_soon(self._check_some, secrets)
        else:
            is_needed = bool(self._watched)
            self._timer = self._loop.call_later(INTERVAL_S, self._check_all) if is_needed else None

    def _check(self, secret: str, watched: _WatchedToken) -> None:
        """Bring a token up to date, and notify its subscribers if its permissions may have changed."""
        if self._replica.store.is_discarded:
            return
        engine, token = self._replica.store.engine, watched.token
        as_of = read_acl_index(engine.get)
        has_changed = as_of != watched.as_of and (
            token is None or any_changed(engine, watched.versions)
        )
        if not secret and self._resolve("") != token:  # the node's default token was replaced
            has_changed = True
        watched.as_of = as_of
        if has_changed or (
            token is not None
            and token.expires
            and token.has_expired(self._replica.wall_clock.now())
        ):
            watched.token = self._resolve(secret)
            watched.versions = {} if watched.token is None else row_versions(engine, watched.token)
            for callback in list(watched.callbacks.values()):
                callback()


def any_changed(engine: Engine, versions: dict[tuple[str, str], int]) -> bool:
    """Whether a row has changed since ``row_versions`` returned ``versions``."""
    return any(_version(engine, *row) != index for row, index in versions.items())


def row_versions(engine: Engine, token: Token) -> dict[tuple[str, str], int]:
    """Return the modify index of each row that a token's permissions depend on, by kind and ID."""
    rows = {(KINDS[Token], token.row_id), (SECRET, token.secret)}
    rows.update([(KINDS[Role], role_id) for role_id in token.roles])
    for grants in (token.grants, *[role.grants for role in roles_of(engine, token)]):
        rows.update([(KINDS[Policy], policy_id) for policy_id in grants.policies])
        rows.update([(KINDS[Template], link[0]) for link in grants.templates])
    return {row: _version(engine, *row) for row in rows}


def _version(engine: Engine, kind: str, row_id: str) -> int:
    row = read_acl_row(engine.get, kind, row_id)
    return 0 if row is None else row.modify_index
