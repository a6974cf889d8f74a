"""Locks held by a running process: a session that is renewed, a mutex, a semaphore.

The keys, their flags and the document of the semaphore are those of Consul's own Go client and of
``consul lock``, so that both exclude each other.

What is promised is what a lease can promise: ``lost`` returns before anybody else can have got the lock, as
far as the clocks of this process and of the leader run alike. A paused process notices nothing: let the
protected resource check a fencing number (``docs/concepts/sessions-and-locks.md``).
"""

from __future__ import annotations

import asyncio
import json
import math
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from typing import Any, Final, Protocol

from kvnode.client.keys import Keys
from kvnode.client.origin import number_in
from kvnode.client.results import KVPair, parse_pairs, parse_session, parse_truth
from kvnode.client.routes import Query, Reply, kv_path
from kvnode.errors import BadRequest, KvnodeError, NotNow, RemoteProtocolError

LOCK_FLAGS: Final = 3304740253564472344
SEMAPHORE_FLAGS: Final = 16210313421097356768
LOCK_KEY: Final = ".lock"
WAIT_S: Final = 15.0
"""How long one blocking query waits."""
SHORTEST_WAIT_S: Final = 0.01
"""The server would take 0 for its own default, and aiohttp for no limit."""
LOCK_DELAY_PAUSE_S: Final = 1.0
"""Between two tries while the key is nobody's, and cannot be had: its lock-delay runs."""


class Lease:
    """A session that lives as long as this process renews it."""

    def __init__(
        self, client: Keys, *, name: str, ttl_s: float, delete: bool, lock_delay_s: float
    ) -> None:
        """Nothing is begun yet.

        Args:
            client: Whom to ask.
            name: Shown to people.
            ttl_s: After so long without a renewal it may end.
            delete: Its end deletes the keys that it holds, and does not only release them.
            lock_delay_s: For how long nobody gets a key that it held when it was cut off.
        """
        self.client = client
        self._document: dict[str, Any] = {
            "Name": name,
            "TTL": f"{round(ttl_s * 1000)}ms",
            "Behavior": "delete" if delete else "release",
            "LockDelay": f"{round(lock_delay_s * 1000)}ms",
            "NodeChecks": [],
        }
        self._ttl_s = ttl_s
        self.valid_until = 0.0
        """Until this time of the event loop's clock, the session cannot have expired."""
        self.on_renewed: Callable[[float], None] | None = None
        """Called with ``valid_until`` after each renewal."""
        self.session_id = ""

    async def begin(self) -> None:
        """Create the session."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        body = json.dumps(self._document).encode()
        reply = await self.client.requester.ask("PUT", "/v1/session/create", body=body)
        self.session_id = parse_session(reply.body)
        self.valid_until = began + self._ttl_s
        if loop.time() > began + self._ttl_s / 3:  # it had to be asked for again and again
            with suppress(KvnodeError):
                await self._renew(loop.time() + self._ttl_s)

    async def _renew(self, deadline: float) -> bool:
        """Return whether the session still lives; it does so for its time to live from now on."""
        asked = asyncio.get_running_loop().time()
        reply = await self.client.requester.ask(
            "PUT",
            f"/v1/session/renew/{self.session_id}",
            safe=True,
            missing_is_an_answer=True,
            deadline=deadline,
            try_s=self._ttl_s / 4,
        )
        if reply.status == 404:
            return False
        self.valid_until = asked + self._ttl_s
        if self.on_renewed is not None:
            self.on_renewed(self.valid_until)
        return True

    async def lost(self) -> str:
        """Renew until the session has ended, or may have; return why."""
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(min(self._ttl_s / 3, max(0.0, self.valid_until - loop.time())))
            if loop.time() > self.valid_until - SHORTEST_WAIT_S:
                return f"the session could not be renewed for {self._ttl_s:g} s"
            with suppress(KvnodeError):  # which does not say that the session has ended
                if not await self._renew(self.valid_until):
                    return "the session has ended"

    async def ended(self) -> str:
        """Wait until the cluster says that the session has ended; return it."""

        def why(reply: Reply) -> str:
            return "the session has ended" if reply.body.strip() in (b"[]", b"null") else ""

        return await self.first_reason(f"/v1/session/info/{self.session_id}", why)

    async def first_reason(
        self, path: str, why_lost: Callable[[Reply], str], query: Query = ()
    ) -> str:
        """Read again after every change, until ``why_lost`` returns a text; return it.

        Without an answer nobody said that anything is lost: ``lost`` says how long that may go on.
        """
        index: int | None = None
        while True:
            try:
                reply = await self._watch(path, index, query)
                reason = why_lost(reply)
            except KvnodeError:
                await asyncio.sleep(LOCK_DELAY_PAUSE_S)
                continue
            if reason:
                return reason
            index = number_in(reply.headers, "X-Consul-Index")

    async def _watch(self, path: str, index: int | None, query: Query) -> Reply:
        """Read, and with an index wait for a change.

        A node that hangs is given up early enough to learn from another one that something is lost, before
        others can get it.
        """
        wait_s = min(WAIT_S, self._ttl_s / 2)
        held_s = 0.0 if index is None else wait_s * 17 / 16
        if index is not None:
            query = [*query, ("index", str(index)), ("wait", f"{round(wait_s * 1000)}ms")]
        return await self.client.requester.ask(
            "GET", path, query, safe=True, missing_is_an_answer=True,
            deadline=asyncio.get_running_loop().time() + held_s + self._ttl_s / 4,
        )  # fmt: skip

    async def end(self) -> None:
        """Destroy the session and release what it holds."""
        if self.session_id:
            await self.client.requester.ask(
                "PUT", f"/v1/session/destroy/{self.session_id}", safe=True
            )


class Held(Protocol):
    """A lock of either kind."""

    index: int
    """Log index at which the session took ``key``; 0 before it has the lock."""

    @property
    def key(self) -> str:
        """What the session holds."""
        ...

    async def acquire(self, wait_s: float | None = None) -> bool:
        """Wait until the lock is held, or for ``wait_s`` while others hold it; return whether it is held.

        Raises:
            BadRequest: The keys are used for something else.
        """
        ...

    async def lost(self) -> str:
        """Wait until it is not held any more; return why."""
        ...

    async def release(self) -> None:
        """Release the lock; the last holder removes its keys."""
        ...


class _Patience:
    """How long to go on trying."""

    def __init__(self, wait_s: float | None) -> None:
        """None: for ever."""
        self._loop = asyncio.get_running_loop()
        self._end = math.inf if wait_s is None else self._loop.time() + wait_s

    @property
    def left_s(self) -> float:
        return self._end - self._loop.time()

    async def pause(self) -> bool:
        """Return whether to try again, after a pause."""
        left_s = self.left_s
        if left_s <= 0:
            return False
        await asyncio.sleep(min(LOCK_DELAY_PAUSE_S, left_s))
        return True


def lock_key(name: str) -> str:
    """Return the key that the holder of a lock holds."""
    return f"{name.strip('/')}/{LOCK_KEY}"


class Mutex:
    """One holder at a time."""

    def __init__(self, prefix: str, lease: Lease, value: bytes = b"") -> None:
        """``<prefix>/.lock`` is the key; ``value`` tells others who holds it."""
        self._client = lease.client
        self.key = lock_key(prefix)
        self.index = 0
        self._lease = lease
        self._value = value

    async def acquire(self, wait_s: float | None = None) -> bool:
        """See ``Held``."""
        patience = _Patience(wait_s)
        index: int | None = None
        while True:
            try:
                answer = await self._client.read(
                    self.key,
                    consistency="consistent",
                    index=index,
                    wait_s=min(WAIT_S, max(patience.left_s, SHORTEST_WAIT_S)),
                )
                pair = answer.value
                index = None
                if pair is not None and pair.flags != LOCK_FLAGS:
                    raise BadRequest(f"{self.key} is not used as a lock")
                if pair is not None and pair.session == self._lease.session_id:
                    self.index = pair.modify_index
                    return True
                if pair is not None and pair.session:
                    if patience.left_s <= 0:
                        return False
                    index = answer.index
                    continue
                if await _put(
                    self._client, self.key, self._value, acquire=self._lease.session_id,
                    flags=LOCK_FLAGS,
                ):  # fmt: skip
                    continue  # read at which index
                if not await patience.pause():
                    return False
            except NotNow:
                index = None
                if not await patience.pause():
                    raise

    async def lost(self) -> str:
        """See ``Held``."""

        def why(reply: Reply) -> str:
            pair = next(iter(parse_pairs(reply.items)), None)
            is_ours = pair is not None and pair.session == self._lease.session_id
            return "" if is_ours else f"{self.key} is held by {_holder(pair)}"

        return await self._lease.first_reason(kv_path(self.key), why, [("consistent", "")])

    async def release(self) -> None:
        """See ``Held``."""
        await _put(
            self._client, self.key, self._value, release=self._lease.session_id, flags=LOCK_FLAGS
        )
        pair = await self._client.get(self.key)
        if pair is not None and not pair.session and pair.flags == LOCK_FLAGS:
            await self._client.delete(self.key, cas=pair.modify_index)


class Semaphore:
    """At most ``limit`` holders at a time."""

    def __init__(self, prefix: str, lease: Lease, limit: int, value: bytes) -> None:
        """All holders must give the same ``limit``."""
        self._client = lease.client
        self._prefix = prefix.strip("/") + "/"
        self._lease = lease
        self._limit = limit
        self._value = value
        self.index = 0

    @property
    def key(self) -> str:
        """See ``Held``."""
        return self._prefix + self._lease.session_id

    async def acquire(self, wait_s: float | None = None) -> bool:
        """See ``Held``."""
        if not await _put(
            self._client,
            self.key,
            self._value,
            acquire=self._lease.session_id,
            flags=SEMAPHORE_FLAGS,
        ):
            raise RemoteProtocolError(f"{self.key} cannot be locked, although nobody else knows it")
        patience = _Patience(wait_s)
        index: int | None = None
        while True:
            try:
                pairs, found = await self._list(index, patience.left_s)
                index = None
                lock, holders = self._read(pairs)
                if self._lease.session_id in holders:
                    self.index = next(pair.modify_index for pair in pairs if pair.key == self.key)
                    return True
                if len(holders) >= self._limit:
                    if patience.left_s <= 0:
                        return False
                    index = found
                    continue
                await self._write(lock, [*holders, self._lease.session_id])
            except NotNow:
                index = None
                if not await patience.pause():
                    raise

    async def lost(self) -> str:
        """See ``Held``."""

        def why(reply: Reply) -> str:
            pairs = parse_pairs(reply.items)
            try:
                _, holders = self._read(pairs)
            except BadRequest as error:  # somebody else has written there
                return str(error)
            if self._lease.session_id in holders:
                return ""
            return f"{self._prefix}{LOCK_KEY} does not name this holder any more"

        query = [("recurse", ""), ("consistent", "")]
        return await self._lease.first_reason(kv_path(self._prefix), why, query)

    async def release(self) -> None:
        """See ``Held``."""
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
        """Return the lock's entry, and those of its holders whose sessions still live."""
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
        reply = await self._client.requester.ask(
            "GET", kv_path(self._prefix), query, safe=True, wait_s=WAIT_S,
            missing_is_an_answer=True,
        )  # fmt: skip
        pairs = parse_pairs(reply.items)
        return pairs, int(reply.headers.get("X-Consul-Index", "0"))


def make_lock(name: str, lease: Lease, limit: int, value: bytes) -> Held:
    """Return a lock that ``limit`` may hold at a time; nobody is asked yet.

    Raises:
        BadRequest: It has no name, or nobody may hold it.
    """
    if not name.strip("/"):
        raise BadRequest("a lock needs a name")
    if limit < 1:
        raise BadRequest(f"{limit} can hold no lock: the limit is at least 1")
    if limit == 1:
        return Mutex(name, lease, value)
    return Semaphore(name, lease, limit, value)


async def first_loss(*losses: Callable[[], Coroutine[Any, Any, str]]) -> str:
    """Wait until the first of them returns why something is lost; return it."""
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
    reply = await client.requester.ask("PUT", kv_path(key), query, body=value)
    return parse_truth(reply.body)


def _holder(pair: KVPair | None) -> str:
    return "nobody" if pair is None or not pair.session else f"session {pair.session}"
