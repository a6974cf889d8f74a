"""The protocols for sessions, mutexes and semaphores.

The keys, their flags and the semaphore's document are those of Consul's Go client and ``consul lock``,
so kvnode's and Consul's clients exclude each other.

The guarantee is that of a lease: ``lost`` returns before another client can acquire the lock, provided
that the clocks of this process and of the leader run at the same rate. A paused process cannot notice a
loss, so the protected resource should check a fencing token
(``docs/concepts/sessions-and-locks.md``).
"""

import json
import math
import os
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Literal

from kvnode.client.concurrency import runtime
from kvnode.client.durations import Duration, positive_seconds
from kvnode.client.keys import Keys
from kvnode.client.origin import number_in
from kvnode.client.results import LOCK_FLAGS as LOCK_FLAGS
from kvnode.client.results import SEMAPHORE_FLAGS as SEMAPHORE_FLAGS
from kvnode.client.results import KVPair, parse_boolean, parse_pairs, parse_session
from kvnode.client.routes import Query, Reply, blocking_query, kv_path, make_query, milliseconds
from kvnode.client.transactions import Transaction
from kvnode.common.limits import QUEUED_VALUE
from kvnode.common.net.error_texts import session_ttl_limits
from kvnode.errors import (
    BadRequest,
    KvnodeError,
    NotNow,
    Reason,
    RemoteProtocolError,
    TransactionFailed,
)

LOCK_KEY: Final = ".lock"
WAIT_S: Final = 15.0
"""The wait time of one blocking query."""
QUEUE_WAIT_S: Final = 5.0
"""The wait time of one request in a lock's queue, which limits the delay if a wake-up is lost."""
SHORTEST_WAIT_S: Final = 0.01
"""A wait of 0 would mean the default to the server, and no limit to aiohttp."""
LOCK_DELAY_PAUSE_S: Final = 1.0
"""The retry interval while a key is free but cannot be acquired because of its lock-delay."""
_RELEASE_TRY_S: Final = 4.0
"""How long a release waits for one of several nodes. A second attempt still fits into ``CLEAN_UP_S``."""
_WATCHING: Final[set[Lease]] = set()
"""The leases with a pending read, each of which uses a connection."""
_Outcome = Literal["held", "taken", "queued", "written", "refused", "failed"]


class Lease:
    """A session that lives as long as this process renews it."""

    def __init__(
        self, client: Keys, *, name: str, ttl_s: Duration, delete: bool, lock_delay_s: Duration
    ) -> None:
        """Prepare the session without creating it.

        Args:
            client: The client.
            name: A human-readable name for the session.
            ttl_s: The session expires if it is not renewed within this time.
            delete: Delete the session's keys when it ends, instead of releasing them.
            lock_delay_s: How long the session's keys cannot be locked after it is invalidated.
        """
        self.client = client
        self.ttl_s = positive_seconds("ttl_s", ttl_s)
        self._document: dict[str, Any] = {
            "Name": name,
            "TTL": milliseconds(self.ttl_s),
            "Behavior": "delete" if delete else "release",
            "LockDelay": milliseconds(lock_delay_s, "lock_delay_s"),
            "NodeChecks": [],
        }
        self.valid_until = 0.0
        """Until this time of the monotonic clock, the session cannot have expired."""
        self.on_renewed: Callable[[float], None] = lambda _valid_until: None
        """Called with ``valid_until`` after each renewal."""
        self.may_renew: Callable[[], bool] = lambda: True
        """Called before each periodic renewal. False skips it."""
        self.session_id = ""
        self.may_have_released = False
        """Whether an attempt of ``send_release`` has failed with an unknown outcome."""
        self._destroyed_id = ""

    async def begin(self, deadline: float = math.inf) -> None:
        """Create the session, by the deadline and within the client's timeout."""
        began, requester = time.monotonic(), self.client.requester
        limit_s = min(deadline - began, requester.timeout_s)
        try:
            # A retry may create a second session, which holds nothing and expires.
            reply = await requester.request(
                "PUT", "/v1/session/create", body=json.dumps(self._document).encode(), safe=True,
                deadline=began + limit_s, try_s=limit_s / 2,
            )  # fmt: skip
        except BadRequest as error:
            limits = session_ttl_limits(str(error))
            if error.reason != Reason.INVALID_SESSION_TTL or limits is None:
                raise
            raise BadRequest(
                f"Invalid Session TTL: {self.ttl_s:g}s is not between {limits[0]} and {limits[1]}; "
                "the servers' session_ttl_min_s sets the minimum",
                reason=error.reason,
            ) from None
        self.session_id = parse_session(reply.body)
        self.valid_until = began + self.ttl_s
        with suppress(KvnodeError):
            await self.refresh()  # retries may have used up much of the TTL

    async def refresh(self, *, force: bool = False) -> bool:
        """Renew the session if a quarter of its TTL has passed. Return False if it no longer exists."""
        now = time.monotonic()
        if not force and self.valid_until - now > self.ttl_s * 3 / 4:
            return True
        return await self._renew(now + self.ttl_s)

    async def _renew(self, deadline: float) -> bool:
        """Renew the session for another TTL. Return False if it no longer exists."""
        sent_at = time.monotonic()
        reply = await self.client.requester.request(
            "PUT",
            f"/v1/session/renew/{self.session_id}",
            safe=True,
            allow_missing=True,
            deadline=deadline,
            try_s=self.ttl_s / 4,
        )
        if reply.status == 404:
            return False
        self.valid_until = sent_at + self.ttl_s
        self.on_renewed(self.valid_until)
        return True

    async def lost(self) -> str:
        """Keep renewing the session. Return the reason once it has ended or may have expired."""
        while True:
            await runtime.sleep(min(self.ttl_s / 3, max(0.0, self.valid_until - time.monotonic())))
            if time.monotonic() > self.valid_until - SHORTEST_WAIT_S:
                return f"the session could not be renewed for {self.ttl_s:g} s"
            with suppress(KvnodeError):  # a failed request does not mean that the session has ended
                if self.may_renew() and not await self._renew(self.valid_until):
                    return "the session has ended"

    async def ended(self) -> str:
        """Wait until the cluster reports that the session has ended, and return the reason."""

        def loss_reason(reply: Reply) -> str:
            return "the session has ended" if reply.body.strip() in (b"[]", b"null") else ""

        return await self.first_reason(f"/v1/session/info/{self.session_id}", loss_reason)

    async def first_reason(
        self, path: str, why_lost: Callable[[Reply], str], query: Query = ()
    ) -> str:
        """Watch a route with blocking queries until ``why_lost`` returns a reason, and return it.

        Errors are retried, because they do not prove a loss. ``lost`` limits how long an outage can
        last. Blocking queries use at most half of the process's file descriptors, so that renewals can
        still connect. Further leases poll.
        """
        index: int | None = None
        while True:
            files_max = os.sysconf("SC_OPEN_MAX") if hasattr(os, "sysconf") else 0
            if index and 0 < files_max <= 2 * len(_WATCHING):
                await runtime.sleep(min(WAIT_S, self.ttl_s / 3))
                index = None
            _WATCHING.add(self)
            try:
                reply = await self._watch(path, index, query)
                reason = why_lost(reply)
            except KvnodeError:
                await runtime.sleep(LOCK_DELAY_PAUSE_S)
                continue
            finally:
                _WATCHING.discard(self)
            if reason:
                return reason
            index = number_in(reply.headers, "X-Consul-Index")

    async def _watch(self, path: str, index: int | None, query: Query) -> Reply:
        """Read a route, as a blocking query if ``index`` is given.

        The deadline is short enough to fail over from a hung node and learn of a loss before another
        client can acquire the lock.
        """
        blocking, wait_s = blocking_query(index, min(WAIT_S, self.ttl_s / 2))
        return await self.client.requester.request(
            "GET", path, [*query, *blocking], safe=True, wait_s=wait_s, allow_missing=True,
            is_watch=True, deadline=time.monotonic() + wait_s * 17 / 16 + self.ttl_s / 4,
        )  # fmt: skip

    async def end(self, *, retry: bool = True) -> None:
        """Destroy the session and release what it holds. See ``send_release`` for ``retry``."""
        if self.session_id not in ("", self._destroyed_id):
            await self.send_release("PUT", f"/v1/session/destroy/{self.session_id}", retry=retry)

    async def commit_release(self, body: bytes) -> None:
        """Send the transaction that releases a lock. kvnode destroys the session in the same commit.

        Each address gets one attempt, because further retries would keep a blocked release from its fallback.
        A repetition is safe, because the transaction fails once the session no longer holds the key.
        """
        query = [("then-destroy", self.session_id)]  # other servers ignore it
        reply = await self.send_release("PUT", "/v1/txn", query, body=body, retry=False)
        if reply.headers.get("X-Kvnode-Session-Destroyed") == "true":
            self._destroyed_id = self.session_id

    async def send_release(
        self,
        method: str,
        path: str,
        query: Query = (),
        *,
        body: bytes | None = None,
        retry: bool = True,
    ) -> Reply:
        """Send an idempotent request of a release, and fail over while the caller still waits for it.

        Each address gets one attempt. ``retry`` allows more after that.
        """
        requester = self.client.requester

        async def send(*, retry: bool, try_s: float = math.inf) -> Reply:
            try:
                return await requester.request(
                    method, path, query, body=body, safe=True, allow_missing=method == "GET",
                    retry=retry, try_s=try_s,
                )  # fmt: skip
            except NotNow as error:
                self.may_have_released |= error.took_effect == "unknown"
                raise

        for _ in requester.bases[1:]:
            with suppress(NotNow):
                return await send(retry=False, try_s=_RELEASE_TRY_S)
        return await send(retry=retry)


def lock_key(name: str) -> str:
    """Return the key of the mutex with this name: ``<name>/.lock``."""
    return f"{name.strip('/')}/{LOCK_KEY}"


class Held(ABC):
    """A lock that a session can hold: a ``Mutex`` or a ``Semaphore``."""

    def __init__(self, lease: Lease, value: bytes, watched: str, query: Query) -> None:
        """``value`` identifies the holder to other clients. ``watched`` and ``query`` select the keys."""
        self._client, self._lease, self._value = lease.client, lease, value
        self._watched, self._query = watched, [*query, ("consistent", "")]
        self.index = 0
        """The log index at which the session locked ``key``, or 0 before the lock is acquired."""
        self.missed_loss = ""
        """Why the session no longer held the lock when ``release`` began, if that call has found out."""

    @property
    def key(self) -> str:
        """The key that the session locks."""
        return self._watched

    async def acquire(self, wait_s: float | None = None) -> bool:
        """Wait for the lock, for at most ``wait_s`` if given. Return whether it was acquired.

        Raises:
            BadRequest: The keys are used for something else.
        """
        deadline, index = math.inf if wait_s is None else time.monotonic() + wait_s, None
        watch_s, found, pairs = WAIT_S, 0, self._assumed_pairs()
        while True:
            try:
                if pairs is None:
                    pairs, found = await self._list(
                        index, min(watch_s, deadline - time.monotonic())
                    )
                outcome = await self._step(pairs, deadline)
            except NotNow:
                if time.monotonic() >= deadline:
                    raise
                outcome = "failed"
            if outcome in ("queued", "refused") and not found:  # the assumption may be wrong
                outcome = "written"
            left_s, pairs = deadline - time.monotonic(), None
            if outcome == "refused" and left_s <= 0 and not self._why_lost((await self._list())[0]):
                outcome = "written"  # only the retry of a successful attempt was refused
            if outcome == "held" or (outcome != "written" and left_s <= 0):
                return outcome == "held"
            if outcome == "failed":
                await runtime.sleep(min(LOCK_DELAY_PAUSE_S, left_s))
            # A refusal means a lost race, which has changed the key, or a lock-delay, whose end will not.
            watch_s = LOCK_DELAY_PAUSE_S if outcome == "refused" else WAIT_S
            index = found if outcome in ("taken", "refused") else None

    async def lost(self) -> str:
        """Wait until the lock is lost, and return the reason."""
        return await self._lease.first_reason(
            kv_path(self._watched),
            lambda reply: self._why_lost(parse_pairs(reply.items)),
            self._query,
        )

    @abstractmethod
    async def release(self) -> None:
        """Release the lock; the last holder removes its keys."""

    def _assumed_pairs(self) -> Sequence[KVPair] | None:
        """Return the keys that the first step can safely assume, or None if it must read them."""
        return None

    @abstractmethod
    async def _step(self, pairs: Sequence[KVPair], deadline: float) -> _Outcome:
        """Send the next write towards holding the lock, if its current keys allow one."""

    @abstractmethod
    def _why_lost(self, pairs: Sequence[KVPair]) -> str:
        """Return the reason why the session does not hold the lock, or an empty string."""

    async def _list(
        self, index: int | None = None, left_s: float = 0
    ) -> tuple[Sequence[KVPair], int]:
        blocking, wait_s = blocking_query(index, min(WAIT_S, max(left_s, SHORTEST_WAIT_S)))
        reply = await self._client._read(self._watched, [*self._query, *blocking], wait_s)
        return parse_pairs(reply.items), number_in(reply.headers, "X-Consul-Index")

    async def _put(self, key: str, value: bytes, flags: int, **conditions: str) -> bool:
        query = [("flags", str(flags)), *conditions.items()]
        reply = await self._client.requester.request("PUT", kv_path(key), query, body=value)
        return parse_boolean(reply.body)


class Mutex(Held):
    """A lock with one holder at a time, on the key ``<prefix>/.lock``.

    Waiters are served in order if the server has queues (decision 0023). Otherwise they race for the key.
    """

    def __init__(self, prefix: str, lease: Lease, value: bytes = b"") -> None:
        super().__init__(lease, value, lock_key(prefix), ())
        self._place: Literal["untried", "granted", "denied", "unsupported"] = "untried"
        """The result of the latest request for a place in the queue."""

    @property
    def _may_queue(self) -> bool:
        """Whether to request a place. Consul would ignore the condition that such a request relies on."""
        return self._client.requester.has_seen_kvnode and len(self._value) <= QUEUED_VALUE.maximum

    def _assumed_pairs(self) -> Sequence[KVPair] | None:
        return () if self._may_queue and self._place == "untried" else None

    async def _step(self, pairs: Sequence[KVPair], deadline: float) -> _Outcome:
        if pairs and pairs[0].flags != LOCK_FLAGS:
            raise BadRequest(
                f"{self.key} is not used as a lock: its flags are {pairs[0].flags}, not {LOCK_FLAGS}"
            )
        if not self._why_lost(pairs):
            self.index = pairs[0].modify_index
            return "held"
        if pairs and pairs[0].session:
            if self._place == "denied":
                self._place = "untried"  # after one wait, there may be a place
                return "taken"
            if self._place == "unsupported" or not self._may_queue:
                return "taken"
            return await self._acquire_in_turn(0, deadline)  # a release usually deletes the key
        if self._may_queue:
            return await self._acquire_in_turn(pairs[0].modify_index if pairs else 0, deadline)
        is_written = await self._put(
            self.key, self._value, LOCK_FLAGS, acquire=self._lease.session_id
        )
        return "written" if is_written else "refused"  # the next read returns the fencing token

    async def _acquire_in_turn(self, if_index: int, deadline: float) -> _Outcome:
        """Wait in the queue, and acquire the key unless it has changed, for example into a semaphore's."""
        send = partial(
            self._client.requester.request, "PUT", kv_path(self.key), body=self._value, safe=True
        )
        query = make_query(flags=LOCK_FLAGS, acquire=self._lease.session_id)
        query.append(("if-index", str(if_index)))
        wait_s = min(QUEUE_WAIT_S, max(0.0, deadline - time.monotonic()))
        reply = await send([*query, *make_query(queue=milliseconds(wait_s))], wait_s=wait_s)
        queue_status = reply.headers.get("X-Kvnode-Queue")
        if queue_status is None:
            self._place = "unsupported"
        else:
            self._place = "denied" if queue_status == "none" else "granted"
        if queue_status == "waiting":
            return "queued"
        if queue_status == "turn":
            reply = await send(query)
        if parse_boolean(reply.body):
            self.index = int(reply.headers.get("X-Kvnode-Index", 0))
            return "held" if self.index else "written"
        # A retry fails if the first attempt succeeded, so only a read shows who holds the key.
        return "written" if self._place == "granted" else "refused"

    def _why_lost(self, pairs: Sequence[KVPair]) -> str:
        session = pairs[0].session if pairs else None
        holder = f"session {session}" if session else "no session"
        return "" if session == self._lease.session_id else f"{self.key} is held by {holder}"

    async def release(self) -> None:
        """Unlock the key, and delete it unless another session has locked it."""
        transaction = Transaction(self._lease.commit_release)
        try:
            await (
                transaction.check_session(self.key, self._lease.session_id)
                .delete(self.key)
                .commit()
            )
        except TransactionFailed:
            if self.index:  # a waiter has no key to remove
                await self._release_without_transaction()
        except KvnodeError:  # a transaction cannot name every key, and a proxy may not pass it
            await self._release_without_transaction()

    async def _release_without_transaction(self) -> None:
        was_held = await self._put(
            self.key, self._value, LOCK_FLAGS, release=self._lease.session_id
        )
        if not (was_held or self._lease.may_have_released):
            self.missed_loss = f"{self.key} was no longer held by this session at its release"
        pair = await self._client.get(self.key)
        if pair is not None and not pair.session and pair.flags == LOCK_FLAGS:
            await self._client.delete(self.key, cas=pair.modify_index)


class Semaphore(Held):
    """A lock with at most ``limit`` holders at a time. All holders must use the same ``limit``."""

    def __init__(self, prefix: str, lease: Lease, limit: int, value: bytes) -> None:
        self._prefix, self._limit = prefix.strip("/") + "/", limit
        super().__init__(lease, value, self._prefix, [("recurse", "")])

    @property
    def key(self) -> str:
        """The contender key of this session, ``<prefix>/<session ID>``."""
        return self._prefix + self._lease.session_id

    async def _step(self, pairs: Sequence[KVPair], deadline: float) -> _Outcome:
        (lock, holders), session_id = self._read(pairs), self._lease.session_id
        own = next((pair for pair in pairs if pair.key == self.key and pair.session), None)
        if own is None:
            if not await self._put(self.key, self._value, SEMAPHORE_FLAGS, acquire=session_id):
                raise RemoteProtocolError(
                    f"{self.key} cannot be locked, although only this session uses it"
                )
        elif session_id in holders:
            self.index = own.modify_index
            return "held"
        elif len(holders) >= self._limit:
            return "taken"
        else:
            await self._write(lock, [*holders, session_id])
        return "written"

    def _why_lost(self, pairs: Sequence[KVPair]) -> str:
        try:
            is_holder = self._lease.session_id in self._read(pairs)[1]
        except BadRequest as error:  # another client has overwritten the key
            return str(error)
        return "" if is_holder else f"{self._prefix}{LOCK_KEY} no longer lists this holder"

    async def release(self) -> None:
        """Remove this session from the holders. The last one deletes the semaphore's key."""
        while True:
            reply = await self._lease.send_release("GET", kv_path(self._prefix), self._query)
            pairs: Sequence[KVPair] = parse_pairs(reply.items)
            self.missed_loss = self._why_lost(pairs)
            lock, holders = self._read(pairs)
            rest = [holder for holder in holders if holder != self._lease.session_id]
            if len(rest) == len(holders) or await self._write(lock, rest):
                break
        await self._client.delete(self.key)
        pairs, _ = await self._list()
        if len(pairs) == 1 and pairs[0].key == self._prefix + LOCK_KEY and not rest:
            await self._client.delete(pairs[0].key, cas=pairs[0].modify_index)

    def _read(self, pairs: Sequence[KVPair]) -> tuple[KVPair | None, list[str]]:
        """Return the semaphore's pair, and its holders whose sessions are still alive."""
        alive = {pair.session for pair in pairs if pair.session}
        lock = next((pair for pair in pairs if pair.key == self._prefix + LOCK_KEY), None)
        if lock is None:
            return None, []
        try:
            document = json.loads(lock.value)
            limit, holders = int(document["Limit"]), list(document["Holders"] or {})
        except (ValueError, KeyError, TypeError) as error:
            raise BadRequest(f"{lock.key} is not used as a semaphore") from error
        if lock.flags != SEMAPHORE_FLAGS:
            raise BadRequest(f"{lock.key} is not used as a semaphore")
        if limit != self._limit:
            raise BadRequest(f"{lock.key} has the limit {limit}, not {self._limit}")
        return lock, [holder for holder in holders if holder in alive]

    async def _write(self, lock: KVPair | None, holders: list[str]) -> bool:
        document = {"Limit": self._limit, "Holders": dict.fromkeys(holders, True)}
        value = json.dumps(document, separators=(",", ":")).encode()
        cas = 0 if lock is None else lock.modify_index
        return await self._put(self._prefix + LOCK_KEY, value, SEMAPHORE_FLAGS, cas=str(cas))


def make_lock(name: str, lease: Lease, limit: int, value: bytes) -> Held:
    """Return a mutex if ``limit`` is 1, and otherwise a semaphore. No request is sent.

    Raises:
        BadRequest: The name is empty, or the limit is below 1.
    """
    if not name.strip("/"):
        raise BadRequest("a lock needs a name")
    if limit < 1:
        raise BadRequest(f"the limit of a lock must be at least 1, not {limit}")
    return Mutex(name, lease, value) if limit == 1 else Semaphore(name, lease, limit, value)


def describe(lease: Lease, held: Held | None) -> str:
    """Name a lock, or without one its session, for a message."""
    return f"the session {lease.session_id}" if held is None else f"the lock {held.key}"
