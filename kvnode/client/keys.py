"""The routes of keys as methods: reading, writing, following and going back."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable
from typing import TYPE_CHECKING
from urllib.parse import unquote_to_bytes

from kvnode.client import results
from kvnode.client.origin import number_in
from kvnode.client.requester import Requester
from kvnode.client.results import Answer, History, KVPair, Page
from kvnode.client.routes import (
    Consistency,
    Query,
    Reply,
    kv_path,
    make_query,
    milliseconds,
    named,
    raw_value,
)
from kvnode.errors import NotNow

if TYPE_CHECKING:  # with aiohttp
    from kvnode.client.feed import ChangeFeed

_SHORT = b"\0base64:"
"""Prefix of a name that the server encoded because it was too long for a header."""


class Keys:
    """What ``KvnodeClient`` does with keys."""

    def __init__(self, requester: Requester) -> None:
        """Keep by whom to ask."""
        self.requester = requester
        """For routes that have no method here."""

    async def get(
        self, key: str, *, consistency: Consistency = "default", ttl: bool = False
    ) -> KVPair | None:
        """Return the pair, or None when there is no such key; with ``ttl`` how long it lives, too."""
        return (await self.read(key, consistency=consistency, ttl=ttl)).value

    async def read(
        self,
        key: str,
        *,
        consistency: Consistency = "default",
        index: int | None = None,
        wait_s: float = 0,
        ttl: bool = False,
    ) -> Answer[KVPair | None]:
        """Return the pair with the answer's index.

        Args:
            key: The key.
            consistency: How fresh; ``stale`` asks the node's own state.
            index: Wait until the key's index is above this one (blocking query); None: do not wait.
            wait_s: How long to wait, at most 600; 0: the server's default, 300.
            ttl: Ask how long the key lives.
        """
        query = make_query(
            consistency,
            index=index,
            wait=None if index is None else milliseconds(wait_s or None),
            ttl=ttl,
        )
        reply = await self._read(key, query, 0.0 if index is None else wait_s or 300.0)
        return Answer(
            value=next(iter(results.parse_pairs(reply.items)), None),
            index=number_in(reply.headers, "X-Consul-Index"),
            known_leader=reply.headers.get("X-Consul-KnownLeader") == "true",
            last_contact_ms=number_in(reply.headers, "X-Consul-LastContact"),
            node=reply.headers.get("X-Kvnode-Node", ""),
        )

    async def list(
        self, prefix: str = "", *, consistency: Consistency = "default"
    ) -> tuple[KVPair, ...]:
        """Return every pair whose key begins with ``prefix``, in byte order; empty when none does."""
        reply = await self._read(prefix, make_query(consistency, recurse=True))
        return results.parse_pairs(reply.items)

    async def keys(
        self, prefix: str = "", *, separator: str = "", consistency: Consistency = "default"
    ) -> tuple[str, ...]:
        """Return the keys under ``prefix`` in byte order, cut after the first ``separator`` that follows
        it, each cut key once.
        """
        query = make_query(consistency, keys=True, separator=separator or None)
        return results.parse_keys((await self._read(prefix, query)).items)

    async def _read(self, key: str, query: Query, wait_s: float = 0) -> Reply:
        return await self.requester.ask(
            "GET", kv_path(key), query, safe=True, wait_s=wait_s, missing_is_an_answer=True
        )

    async def history(self, key: str, *, limit: int = 20) -> History:
        """Return a key's newest revisions, at most ``limit`` (1 to 1000); none: nothing is known of it."""
        query = make_query(history=True, limit=limit)
        reply = await self.requester.ask_kvnode("a history", kv_path(named(key)), query)
        return History(
            revisions=results.parse_revisions(reply.items),
            complete=reply.headers.get("X-Kvnode-More") != "true",
            oldest_index=number_in(reply.headers, "X-Kvnode-Oldest-Index"),
        )

    async def get_as_of(self, key: str, index: int) -> KVPair | None:
        """Return the pair as it was when ``index`` had been applied, or None when there was none.

        Raises:
            Compacted: The index is outside of the window of changes that are kept.
        """
        query = make_query(as_of=index)
        reply = await self.requester.ask_kvnode("a history", kv_path(named(key)), query)
        return next(iter(results.parse_pairs(reply.items)), None)

    async def roll_back(self, key: str, index: int) -> bool:
        """Write what a key was at ``index``, value and flags; delete it if there was none then.

        Who holds it goes on to hold it; LockIndex becomes 0, as by any plain write.

        Returns:
            False when the key was changed by somebody else meanwhile; nothing was written then.

        Raises:
            Compacted: As ``get_as_of``.
        """
        then, now = await self.get_as_of(key, index), await self.get(key)
        if then is None:
            return now is None or await self.delete(key, cas=now.modify_index)
        cas = 0 if now is None else now.modify_index
        return await self.put(key, then.value, flags=then.flags, cas=cas)

    def changes(
        self,
        prefix: str = "",
        *,
        since: str | int | None = None,
        initial: bool = False,
        stale: bool = False,
        on_status: Callable[[NotNow | None], object] | None = None,
    ) -> ChangeFeed:
        """Follow every change under a prefix: each once, in order, over all addresses, for ever.

            async with client.changes("app/") as feed:
                async for change in feed:
                    ...  # change.key, change.new, change.old; keep feed.position to go on later

        Args:
            prefix: Empty for all keys.
            since: Go on behind this index or event id; None: from now on.
            initial: First give out what there is (``Change.by`` is ``initial``). If that breaks off it
                begins again, so that keys may come twice before ``feed.ready``. Not with ``since``.
            stale: Begin at a node's own state, also without a leader.
            on_status: Called with the error whenever a connection fails and is retried, and with None
                whenever a connection has caught up.

        Raises (while iterating): ``Compacted``, ``BadRequest``. Anything else is tried again.
        """
        kv_path(prefix)
        from kvnode.client.feed import ChangeFeed

        requester = self.requester
        return ChangeFeed(
            requester.pool,
            requester.ssl,
            requester.bases,
            prefix,
            since=since,
            initial=initial and since is None,
            stale=stale,
            connect_timeout_s=requester.connect_timeout_s,
            server_name=requester.server_name,
            on_status=on_status,
        )

    async def page(
        self,
        prefix: str = "",
        *,
        limit: int,
        after: str | None = None,
        reverse: bool = False,
        consistency: Consistency = "default",
    ) -> Page[KVPair]:
        """Return at most ``limit`` pairs behind the key ``after``, in byte order or backwards.

        Each page is of the moment at which it was read. Only kvnode has pages.
        """
        query = make_query(consistency, recurse=True, limit=limit, after=after, reverse=reverse)
        reply = await self.requester.ask_kvnode("pages", kv_path(prefix), query)
        return Page(items=results.parse_pairs(reply.body), next_after=_next_after(reply))

    async def key_page(
        self,
        prefix: str = "",
        *,
        limit: int,
        after: str | None = None,
        reverse: bool = False,
        separator: str = "",
        consistency: Consistency = "default",
    ) -> Page[str]:
        """Return at most ``limit`` keys as ``keys`` does, behind ``after``."""
        query = make_query(
            consistency,
            keys=True,
            limit=limit,
            after=after,
            reverse=reverse,
            separator=separator or None,
        )
        reply = await self.requester.ask_kvnode("pages", kv_path(prefix), query)
        return Page(items=results.parse_keys(reply.body), next_after=_next_after(reply))

    async def count(
        self, prefix: str = "", *, separator: str = "", consistency: Consistency = "default"
    ) -> int:
        """Return how many keys begin with ``prefix``; with ``separator``, how many cut ones."""
        query = make_query(consistency, keys=True, count=True, separator=separator or None)
        reply = await self.requester.ask_kvnode("counts", kv_path(prefix), query)
        return results.parse_number(reply.body)

    async def put(
        self,
        key: str,
        value: bytes | str,
        *,
        flags: int = 0,
        cas: int | None = None,
        ttl_s: float | None = None,
        acquire: str | None = None,
        release: str | None = None,
    ) -> bool:
        """Store a value.

        Args:
            key: Not empty, no leading slash.
            value: Bytes, or text that is stored as UTF-8.
            flags: Any number below 2^64; a write without flags clears them.
            cas: Write only if the pair's ``modify_index`` is this; 0: only if there is no such key.
            ttl_s: For how many seconds the key lives; None: until it is deleted. Only kvnode has this.
            acquire: Write only if this session, by its id, can hold the key; it does from then on.
            release: Write only if this session holds the key; it does not any more.

        Returns:
            False when a condition was not met; nothing was written then.
        """
        if ttl_s is not None:
            await self.requester.require_kvnode("keys that live for a time")
        query = make_query(
            flags=flags or None,
            cas=cas,
            ttl=milliseconds(ttl_s),
            acquire=acquire,
            release=release,
        )
        written = await self._write("PUT", named(key), query, raw_value(value))
        return results.parse_truth(written)

    async def _write(self, method: str, key: str, query: Query, body: bytes | None = None) -> bytes:
        reply = await self.requester.ask(method, kv_path(key), query, body=body, once=True)
        return reply.body

    async def add(
        self, key: str, delta: int = 1, *, cas: int | None = None, ttl_s: float | None = None
    ) -> int | None:
        """Add to the decimal number that a key holds; a missing key counts as 0. Only kvnode has this.

        Args:
            key: Not empty, no leading slash.
            delta: From -2^63 to 2^63-1, and so must the result be.
            cas: As of ``put``.
            ttl_s: For how many seconds the key lives from now on; None: its time goes on as it was.

        Returns:
            The new number; None when ``cas`` did not fit.

        Raises:
            BadRequest: The value is no number, or the result is out of range; nothing was changed.
        """
        await self.requester.require_kvnode("counters")
        body = await self._write(
            "PUT", named(key), make_query(add=delta, cas=cas, ttl=milliseconds(ttl_s))
        )
        return None if body.strip() == b"false" else results.parse_number(body)

    async def copy(
        self, source: str, target: str, *, recurse: bool = False, overwrite: bool = False
    ) -> int:
        """Copy a key, or all that begin with ``source``, in one step. Only kvnode has this.

        Returns:
            How many keys were copied.

        Raises:
            BadRequest: There is no such source, a target exists and ``overwrite`` is not given, or it is too
                much for one step; nothing was changed.
        """
        return await self._transfer("copy", source, target, recurse, overwrite)

    async def move(
        self, source: str, target: str, *, recurse: bool = False, overwrite: bool = False
    ) -> int:
        """As ``copy``, and delete the source in the same step. Locked keys are not moved."""
        return await self._transfer("move", source, target, recurse, overwrite)

    async def _transfer(
        self, verb: str, source: str, target: str, recurse: bool, overwrite: bool
    ) -> int:
        await self.requester.require_kvnode("copies and moves in one step")
        query = make_query(recurse=recurse, overwrite=overwrite, **{verb: source})
        reply = await self.requester.ask("PUT", kv_path(target), query, once=True)
        return number_in(reply.headers, "X-Kvnode-Count")

    async def delete(self, key: str, *, cas: int | None = None) -> bool:
        """Delete a key; True also when there was none.

        Returns:
            False when ``cas`` did not fit; nothing was deleted then.
        """
        return results.parse_truth(await self._write("DELETE", named(key), make_query(cas=cas)))

    async def delete_tree(self, prefix: str) -> bool:
        """Delete every key that begins with ``prefix``; the empty prefix deletes everything."""
        return results.parse_truth(await self._write("DELETE", prefix, make_query(recurse=True)))


def _next_after(reply: Reply) -> str | None:
    shown = reply.headers.get("X-Kvnode-Next-After")
    if shown is None:
        return None
    name = unquote_to_bytes(shown)
    if name.startswith(_SHORT):
        name = b64decode(name[len(_SHORT) :])
    return name.decode(errors="surrogateescape")
