"""Names the sessions that hold locks. It does not import typer, so that ``kvnode lock`` starts quickly."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from kvnode.client.catalog_results import parse_sessions
from kvnode.client.client import KvnodeClient
from kvnode.client.locks import LOCK_KEY, SEMAPHORE_FLAGS
from kvnode.client.results import KVPair, expecting
from kvnode.errors import BadRequest, KvnodeError

LOOKUP_S: Final = 3.0
"""Timeout for naming holders, which only adds detail to a message that the user is waiting for."""
_NAMED_MAX: Final = 5
_LISTED_LOCKS_MAX: Final = 1000
"""The most locks that a node lists."""


class HeldKey(NamedTuple):
    """The state of a lock. Unknown fields are None."""

    waiters: int | None = None
    held_s: int | None = None
    """The seconds for which the session has at least held the key."""
    is_waiting: bool = False
    """Whether the key only marks the session as waiting for a slot of a semaphore."""


async def with_holders(
    kv: KvnodeClient, message: str, keys: Sequence[str], *, recurse: bool = False
) -> str:
    """Append the holders of keys, or with ``recurse`` of prefixes, to a message. Errors are ignored."""
    with suppress(KvnodeError, TimeoutError):
        async with asyncio.timeout(LOOKUP_S):
            pairs: list[KVPair | None] = []
            for key in keys:
                pairs += await kv.list(key) if recurse else [await kv.get(key)]
            return await _append(kv, message, [pair for pair in pairs if pair and pair.session])
    return message


async def with_lock_holders(kv: KvnodeClient, message: str, name: str, own_session: str) -> str:
    """Append the other holders of a mutex or a semaphore to a message. Errors are ignored."""
    with suppress(KvnodeError, TimeoutError, ValueError, LookupError, TypeError):
        async with asyncio.timeout(LOOKUP_S):
            lock = await kv.get(_lock_key(name))
            held = [pair for pair in await _held(kv, lock) if pair.session != own_session]
            if lock and lock.flags != SEMAPHORE_FLAGS and not lock.session:
                return f"{message}; {lock.key} has no holder, but may be in its lock-delay"
            return await _append(kv, message, held)
    return message


async def holders_of(kv: KvnodeClient, name: str) -> dict[str, str]:
    """Return the sessions that hold a key, or else the mutex or semaphore of that name, with their keys."""
    with expecting("a lock", b"", is_shown=False):
        held = await _held(kv, await kv.get(name)) or await _held(kv, await kv.get(_lock_key(name)))
    return {pair.session: pair.key for pair in held if pair.session}


def _lock_key(name: str) -> str:
    return f"{name.strip('/')}/{LOCK_KEY}"


async def _held(kv: KvnodeClient, lock: KVPair | None) -> list[KVPair]:
    """Return a lock's key if it is held, or for a semaphore the keys of its holders."""
    pairs = [lock]
    if lock and lock.flags == SEMAPHORE_FLAGS and lock.key.endswith(LOCK_KEY):
        prefix = lock.key.removesuffix(LOCK_KEY)  # waiting contenders hold keys under it too
        pairs = [await kv.get(prefix + session) for session in lock.json()["Holders"]]
    return [pair for pair in pairs if pair and pair.session]


async def _append(kv: KvnodeClient, message: str, held: Sequence[KVPair]) -> str:
    parts = [message]
    for pair in held[:_NAMED_MAX]:
        details = ""
        with suppress(BadRequest):  # the token may read the key, but not the session
            reply = await kv.request("GET", f"/v1/session/info/{pair.session}")
            for session in parse_sessions(reply.items):
                name = f"{session.name!r}, " if session.name else ""
                expiry = f"TTL {session.ttl}" if session.ttl else "no TTL"
                details = f" ({name}node {session.node}, {expiry})"
        parts.append(f"{pair.key} is held by session {pair.session}{details}")
    if len(held) > _NAMED_MAX:
        parts.append(f"kvnode session list shows {len(held) - _NAMED_MAX} more")
    return "; ".join(parts)


async def keys_by_session(kv: KvnodeClient) -> tuple[dict[str, dict[str, HeldKey]], bool]:
    """Return the readable keys that each session holds, and whether the server has listed all of them."""
    held: dict[str, dict[str, HeldKey]] = {}
    try:
        reply = await kv.requester.request(
            "GET",
            "/v1/session/locks",
            [("waiters", ""), ("held", "")],
            safe=True,
            allow_missing=True,
        )
    except BadRequest:  # Consul lacks the route
        return held, False
    locks = reply.json() if reply.status == 200 else ()
    for lock in locks:
        held.setdefault(lock["Session"], {})[lock["Key"]] = HeldKey(
            lock.get("Waiters"), lock.get("HeldSeconds"), lock.get("IsWaiting", False)
        )
    return held, reply.status == 200 and len(locks) < _LISTED_LOCKS_MAX
