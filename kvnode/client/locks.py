"""The protocols for sessions, mutexes and semaphores.

The keys, their flags and the semaphore's document are those of Consul's Go client and ``consul lock``,
so kvnode's and Consul's clients exclude each other.

The guarantee is that of a lease: ``lost`` returns before another client can acquire the lock, provided
that the clocks of this process and of the leader run at the same rate. A paused process cannot notice a
loss, so the protected resource should check a fencing token
(``docs/concepts/sessions-and-locks.md``).
"""

from __future__ import annotations

import asyncio
import json
import math
import re
import time
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, Final, Protocol

from kvnode.client import runtime
from kvnode.client.keys import Keys
from kvnode.client.origin import number_in
from kvnode.client.results import KVPair, parse_boolean, parse_pairs, parse_session
from kvnode.client.routes import Query, Reply, kv_path
from kvnode.errors import BadRequest, KvnodeError, NotNow, RemoteProtocolError

LOCK_FLAGS: Final = 3304740253564472344
SEMAPHORE_FLAGS: Final = 16210313421097356768
LOCK_KEY: Final = ".lock"
WAIT_S: Final = 15.0
"""The wait time of one blocking query."""
SHORTEST_WAIT_S: Final = 0.01
"""A wait of 0 would mean the default to the server, and no limit to aiohttp."""
LOCK_DELAY_PAUSE_S: Final = 1.0
"""The retry interval while a key is free but cannot be acquired because of its lock-delay."""
_TTL_LIMITS: Final = re.compile(r"Invalid Session TTL .* between \[(.+)=(.+)\]")


class Lease:
    """A session that lives as long as this process renews it."""

    def __init__(
        self, client: Keys, *, name: str, ttl_s: float, delete: bool, lock_delay_s: float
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
        self._document: dict[str, Any] = {
            "Name": name,
            "TTL": f"{round(ttl_s * 1000)}ms",
            "Behavior": "delete" if delete else "release",
            "LockDelay": f"{round(lock_delay_s * 1000)}ms",
            "NodeChecks": [],
        }
        self.ttl_s = ttl_s
        self.valid_until = 0.0
        """Until this time of the monotonic clock, the session cannot have expired."""
        self.on_renewed: Callable[[float], None] | None = None
        """Called with ``valid_until`` after each renewal."""
        self.session_id = ""

    async def begin(self) -> None:
        """Create the session."""
        began = time.monotonic()
        body = json.dumps(self._document).encode()
        try:
            # A retry may create a second session, which holds nothing and expires.
            reply = await self.client.requester.request(
                "PUT", "/v1/session/create", body=body, safe=True
            )
        except BadRequest as error:
            if (limits := _TTL_LIMITS.search(str(error))) is None:
                raise
            raise BadRequest(
                f"Invalid Session TTL: {self.ttl_s:g}s is not between {limits[1]} and {limits[2]}; "
                "the servers' session_ttl_min_s sets the minimum"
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
        if self.on_renewed is not None:
            self.on_renewed(self.valid_until)
        return True

    async def lost(self) -> str:
        """Keep renewing the session. Return the reason once it has ended or may have expired."""
        while True:
            await runtime.sleep(min(self.ttl_s / 3, max(0.0, self.valid_until - time.monotonic())))
            if time.monotonic() > self.valid_until - SHORTEST_WAIT_S:
                return f"the session could not be renewed for {self.ttl_s:g} s"
            with suppress(KvnodeError):  # a failed request does not mean that the session has ended
                if not await self._renew(self.valid_until):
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
        last.
        """
        index: int | None = None
        while True:
            try:
                reply = await self._watch(path, index, query)
                reason = why_lost(reply)
            except KvnodeError:
                await runtime.sleep(LOCK_DELAY_PAUSE_S)
                continue
            if reason:
                return reason
            index = number_in(reply.headers, "X-Consul-Index")

    async def _watch(self, path: str, index: int | None, query: Query) -> Reply:
        """Read a route, as a blocking query if ``index`` is given.

        The deadline is short enough to fail over from a hung node and learn of a loss before another
        client can acquire the lock.
        """
        wait_s = 0.0 if index is None else min(WAIT_S, self.ttl_s / 2)
        if index is not None:
            query = [*query, ("index", str(index)), ("wait", f"{round(wait_s * 1000)}ms")]
        return await self.client.requester.request(
            "GET", path, query, safe=True, wait_s=wait_s, allow_missing=True,
            deadline=time.monotonic() + wait_s * 17 / 16 + self.ttl_s / 4,
        )  # fmt: skip

    async def end(self) -> None:
        """Destroy the session and release what it holds."""
        if self.session_id:
            await self.client.requester.request(
                "PUT", f"/v1/session/destroy/{self.session_id}", safe=True
            )


class Held(Protocol):
    """The interface of ``Mutex`` and ``Semaphore``."""

    index: int
    """The log index at which the session locked ``key``, or 0 before the lock is acquired."""

    @property
    def key(self) -> str:
        """The key that the session locks."""
        ...

    async def acquire(self, wait_s: float | None = None) -> bool:
        """Wait for the lock, for at most ``wait_s`` if given. Return whether it was acquired.

        Raises:
            BadRequest: The keys are used for something else.
        """
        ...

    async def lost(self) -> str:
        """Wait until the lock is lost, and return the reason."""
        ...

    async def release(self) -> None:
        """Release the lock; the last holder removes its keys."""
        ...


class _Deadline:
    """The deadline for acquiring a lock."""

    def __init__(self, wait_s: float | None) -> None:
        """Start the clock. None means no deadline."""
        self._end = math.inf if wait_s is None else time.monotonic() + wait_s

    @property
    def left_s(self) -> float:
        return self._end - time.monotonic()

    async def pause(self) -> bool:
        """Sleep before a retry. Return False if the deadline has passed."""
        left_s = self.left_s
        if left_s <= 0:
            return False
        await runtime.sleep(min(LOCK_DELAY_PAUSE_S, left_s))
        return True


def lock_key(name: str) -> str:
    """Return the key of the mutex with this name: ``<name>/.lock``."""
    return f"{name.strip('/')}/{LOCK_KEY}"


class Mutex:
    """A lock with one holder at a time."""

    def __init__(self, prefix: str, lease: Lease, value: bytes = b"") -> None:
        """Use the key ``<prefix>/.lock``. ``value`` identifies the holder to other clients."""
        self._client = lease.client
        self.key = lock_key(prefix)
        self.index = 0
        self._lease = lease
        self._value = value

    async def acquire(self, wait_s: float | None = None) -> bool:
        """Wait until this session holds the key. See ``Held.acquire``."""
        wait_limit = _Deadline(wait_s)
        index: int | None = None
        while True:
            try:
                response = await self._client.read(
                    self.key,
                    consistency="consistent",
                    index=index,
                    wait_s=min(WAIT_S, max(wait_limit.left_s, SHORTEST_WAIT_S)),
                )
                pair = response.value
                index = None
                if pair is not None and pair.flags != LOCK_FLAGS:
                    raise BadRequest(f"{self.key} is not used as a lock")
                if pair is not None and pair.session == self._lease.session_id:
                    self.index = pair.modify_index
                    return True
                if pair is not None and pair.session:
                    if wait_limit.left_s <= 0:
                        return False
                    index = response.index
                    continue
                if await _put(
                    self._client, self.key, self._value, acquire=self._lease.session_id,
                    flags=LOCK_FLAGS,
                ):  # fmt: skip
                    continue  # read the key again to learn the fencing token
                if not await wait_limit.pause():
                    return False
            except NotNow:
                index = None
                if not await wait_limit.pause():
                    raise

    async def lost(self) -> str:
        """Wait until this session no longer holds the key, and return the reason."""

        def loss_reason(reply: Reply) -> str:
            pair = next(iter(parse_pairs(reply.items)), None)
            is_ours = pair is not None and pair.session == self._lease.session_id
            return "" if is_ours else f"{self.key} is held by {_holder(pair)}"

        return await self._lease.first_reason(kv_path(self.key), loss_reason, [("consistent", "")])

    async def release(self) -> None:
        """Unlock the key, and delete it unless another session has locked it."""
        await _put(
            self._client, self.key, self._value, release=self._lease.session_id, flags=LOCK_FLAGS
        )
        pair = await self._client.get(self.key)
        if pair is not None and not pair.session and pair.flags == LOCK_FLAGS:
            await self._client.delete(self.key, cas=pair.modify_index)


class Semaphore:
    """A lock with at most ``limit`` holders at a time."""

    def __init__(self, prefix: str, lease: Lease, limit: int, value: bytes) -> None:
        """Use the keys under ``prefix``. All holders must use the same ``limit``."""
        self._client = lease.client
        self._prefix = prefix.strip("/") + "/"
        self._lease = lease
        self._limit = limit
        self._value = value
        self.index = 0

    @property
    def key(self) -> str:
        """The contender key of this session, ``<prefix>/<session ID>``."""
        return self._prefix + self._lease.session_id

    async def acquire(self, wait_s: float | None = None) -> bool:
        """Wait until this session is listed as a holder. See ``Held.acquire``."""
        wait_limit = _Deadline(wait_s)
        index: int | None = None
        while True:
            try:
                pairs, found = await self._list(index, wait_limit.left_s)
                index = None
                lock, holders = self._read(pairs)
                if not any(pair.key == self.key and pair.session for pair in pairs):
                    await self._contend()
                    continue
                if self._lease.session_id in holders:
                    self.index = next(pair.modify_index for pair in pairs if pair.key == self.key)
                    return True
                if len(holders) >= self._limit:
                    if wait_limit.left_s <= 0:
                        return False
                    index = found
                    continue
                await self._write(lock, [*holders, self._lease.session_id])
            except NotNow:
                index = None
                if not await wait_limit.pause():
                    raise

    async def _contend(self) -> None:
        session_id = self._lease.session_id
        if not await _put(
            self._client, self.key, self._value, acquire=session_id, flags=SEMAPHORE_FLAGS
        ):
            raise RemoteProtocolError(
                f"{self.key} cannot be locked, although only this session uses it"
            )

    async def lost(self) -> str:
        """Wait until this session is no longer listed as a holder, and return the reason."""

        def loss_reason(reply: Reply) -> str:
            pairs = parse_pairs(reply.items)
            try:
                _, holders = self._read(pairs)
            except BadRequest as error:  # another client has overwritten the key
                return str(error)
            if self._lease.session_id in holders:
                return ""
            return f"{self._prefix}{LOCK_KEY} no longer lists this holder"

        query = [("recurse", ""), ("consistent", "")]
        return await self._lease.first_reason(kv_path(self._prefix), loss_reason, query)

    async def release(self) -> None:
        """Remove this session from the holders. The last one deletes the semaphore's key."""
        while True:
            pairs, _ = await self._list(None)
            lock, holders = self._read(pairs)
            rest = [holder for holder in holders if holder != self._lease.session_id]
            if len(rest) == len(holders) or await self._write(lock, rest):
                break
        await self._client.delete(self.key)
        pairs, _ = await self._list(None)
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
        return await _put(
            self._client, self._prefix + LOCK_KEY, value, cas=str(cas), flags=SEMAPHORE_FLAGS
        )

    async def _list(
        self, index: int | None, left_s: float = WAIT_S
    ) -> tuple[tuple[KVPair, ...], int]:
        query = [("recurse", ""), ("consistent", "")]
        if index is not None:
            wait_s = min(WAIT_S, max(left_s, SHORTEST_WAIT_S))
            query += [("index", str(index)), ("wait", f"{round(wait_s * 1000)}ms")]
        reply = await self._client.requester.request(
            "GET", kv_path(self._prefix), query, safe=True, wait_s=WAIT_S,
            allow_missing=True,
        )  # fmt: skip
        pairs = parse_pairs(reply.items)
        return pairs, int(reply.headers.get("X-Consul-Index", "0"))


def make_lock(name: str, lease: Lease, limit: int, value: bytes) -> Held:
    """Return a mutex if ``limit`` is 1, and otherwise a semaphore. No request is sent.

    Raises:
        BadRequest: The name is empty, or the limit is below 1.
    """
    if not name.strip("/"):
        raise BadRequest("a lock needs a name")
    if limit < 1:
        raise BadRequest(f"the limit of a lock must be at least 1, not {limit}")
    if limit == 1:
        return Mutex(name, lease, value)
    return Semaphore(name, lease, limit, value)


async def first_loss(*losses: Callable[[], Coroutine[Any, Any, str]]) -> str:
    """Run the watchers concurrently, and return the reason from the first one that finishes."""
    tasks = [asyncio.create_task(loss()) for loss in losses]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        reasons = [_reason(task) for task in done]
        return reasons[0]
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _reason(task: asyncio.Task[str]) -> str:
    error = task.exception()
    if error is None:
        return task.result()
    if isinstance(error, KvnodeError):
        return str(error)
    raise error


async def _put(client: Keys, key: str, value: bytes, *, flags: int, **conditions: str) -> bool:
    query = [("flags", str(flags)), *conditions.items()]
    reply = await client.requester.request("PUT", kv_path(key), query, body=value)
    return parse_boolean(reply.body)


def _holder(pair: KVPair | None) -> str:
    return "no session" if pair is None or not pair.session else f"session {pair.session}"
