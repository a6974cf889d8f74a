"""The key-value methods of ``KvnodeClient``."""

from __future__ import annotations  # otherwise inspect.signature fails on the lazy imports

import json
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from kvnode.client import results
from kvnode.client.concurrency.background import Cleanups
from kvnode.client.concurrency.callbacks import CallbackThread
from kvnode.client.durations import Duration, Moment, moment_parameter
from kvnode.client.network.requester import Requester
from kvnode.client.origin import number_in, with_metadata
from kvnode.client.results import Answer, History, KVPair, Page, Purged
from kvnode.client.routes import (
    Consistency,
    Query,
    Reply,
    blocking_query,
    kv_path,
    make_query,
    milliseconds,
    next_after,
    raw_value,
    require_key,
)
from kvnode.client.sensitive import inherit_marks, read_marks, write_mark
from kvnode.errors import DoubtfulChange, NotNow

if TYPE_CHECKING:  # slow to import
    from kvnode.client.feed import ChangeFeed
    from kvnode.client.search import KeyMatch

_PURGE_S = 300
"""The extra time of a purge, which searches all keys."""


class Keys:
    """The base class of ``KvnodeClient`` with its key-value methods."""

    _cleanups: Cleanups
    _callbacks: CallbackThread
    _frozen_after_s: float | None

    def __init__(self, requester: Requester) -> None:
        """Use ``requester`` for all requests."""
        self.requester = requester
        """Sends the requests. It is internal; see ``request`` for routes that have no method."""

    async def get(
        self, key: str, *, consistency: Consistency = "default", ttl: bool = False
    ) -> KVPair | None:
        """Return a key's pair, or None if it does not exist. With ``ttl``, also fetch the key's TTL."""
        return (await self.read(key, consistency=consistency, ttl=ttl)).value

    async def read(
        self,
        key: str,
        *,
        consistency: Consistency = "default",
        index: int | None = None,
        wait_s: Duration = 0,
        ttl: bool = False,
    ) -> Answer[KVPair | None]:
        """Read a key with the response's index and metadata, optionally as a blocking query.

        Args:
            key: The key.
            consistency: The consistency mode. ``stale`` reads the node's local state, even without a
                leader.
            index: Block until the key's index exceeds this one. None returns immediately.
            wait_s: The maximum time to block, up to 600. 0 uses the server's default of 300.
            ttl: Also fetch the key's TTL.
        """
        blocking, wait_s = blocking_query(index, wait_s)
        reply = await self._read(
            key, make_query(consistency) + blocking + make_query(ttl=ttl), wait_s
        )
        return with_metadata(next(iter(results.parse_pairs(reply.items)), None), reply.headers)

    async def list(
        self, prefix: str = "", *, consistency: Consistency = "default"
    ) -> tuple[KVPair, ...]:
        """Return all pairs whose key begins with ``prefix``, in byte order."""
        reply = await self._read(prefix, make_query(consistency, recurse=True))
        return results.parse_pairs(reply.items)

    async def keys(
        self, prefix: str = "", *, separator: str = "", consistency: Consistency = "default"
    ) -> tuple[str, ...]:
        """Return the keys that begin with ``prefix``, in byte order.

        With ``separator``, each key is truncated after the first separator that follows the prefix, and
        duplicates are removed.
        """
        query = make_query(consistency, keys=True, separator=separator or None)
        return results.parse_keys((await self._read(prefix, query)).items)

    async def _read(self, key: str, query: Query, wait_s: float = 0) -> Reply:
        return await self.requester.request(
            "GET", kv_path(key), query, safe=True, wait_s=wait_s, allow_missing=True
        )

    async def history(self, key: str, *, limit: int = 20) -> History:
        """Return up to ``limit`` (1 to 1000) of a key's newest revisions. The result may be empty."""
        query = make_query(history=True, limit=limit)
        reply = await self.requester.read_from_kvnode(
            "key history", kv_path(require_key(key)), query
        )
        return History(
            revisions=results.parse_revisions(reply.items),
            complete=reply.headers.get("X-Kvnode-More") != "true",
            oldest_index=number_in(reply.headers, "X-Kvnode-Oldest-Index"),
        )

    async def get_as_of(self, key: str, index: Moment, *, ttl: bool = False) -> KVPair | None:
        """Return a key's pair as of an index or a time, or None if the key did not exist then.

        ``index`` can be a ``datetime``, or a ``timedelta`` before now. With ``ttl``, also fetch the TTL.

        Raises:
            Compacted: The index is outside the retained history.
        """
        query = make_query(as_of=moment_parameter(index), ttl=ttl)
        reply = await self.requester.read_from_kvnode(
            "key history", kv_path(require_key(key)), query
        )
        return next(iter(results.parse_pairs(reply.items)), None)

    async def roll_back(self, key: str, index: Moment) -> bool:
        """Restore the value, flags and TTL that a key had at an index or a time, or delete the key if it
        did not exist then. For a prefix, see ``plan_roll_back``.

        A session that holds the key keeps it. ``LockIndex`` becomes 0, as with any plain write.

        Returns:
            False if the key was changed concurrently. Nothing is written in that case.

        Raises:
            Compacted: The index is outside the retained history.
        """
        from kvnode.client.planning.former_names import restored_marks

        then, now = await self.get_as_of(key, index, ttl=True), await self.get(key)
        if then is None:
            return now is None or await self.delete(key, cas=now.modify_index)
        if marks := await restored_marks(self.requester, [key], key):
            await inherit_marks(self.requester, marks)
        cas = 0 if now is None else now.modify_index
        return await self.put(key, then.value, flags=then.flags, cas=cas, ttl_s=then.ttl or None)

    async def purge_history(self, key: str, *, recurse: bool = False) -> Purged:
        """Erase the earlier values of a key, or with ``recurse`` of a prefix. Return their number.

        It follows moves. Current values stay, so overwrite or delete the key first. The result names the keys
        that still have an erased value. Requires kvnode, and with ACLs also ``operator:write``.
        """
        await self.requester.require_kvnode("purging the history")
        path = kv_path(key if recurse else require_key(key), "/history/")
        query = make_query(recurse=recurse)
        # Not retried after an unknown outcome, because a second purge would return 0.
        purge = partial(self.requester.request, "DELETE", path, query)
        try:
            reply = await purge(
                retry=False, deadline=time.monotonic() + self.requester.timeout_s + _PURGE_S
            )
        except NotNow as error:
            if error.took_effect != "no":
                raise
            reply = await purge()  # an outage gets only the usual timeout
        return results.parse_purged(reply.body)

    async def mark_sensitive(self, name: str) -> bool:
        """Mark a key or a folder, so that commands and the web UI do not display its values.

        The names from which keys were moved there are marked too. Returns False if it had this mark
        already. Reads still return the values. Requires kvnode.
        """
        from kvnode.client.planning.former_names import mark_former_names

        is_new = await write_mark(self.requester, "PUT", name)
        await mark_former_names(self.requester, name)
        return is_new

    async def unmark_sensitive(self, name: str) -> bool:
        """Remove a sensitive mark, and return whether it existed. Requires kvnode."""
        return await write_mark(self.requester, "DELETE", name)

    async def sensitive_marks(self) -> tuple[str, ...]:
        """Return the marked keys and folders that concern the token, in order."""
        return tuple(sorted((await read_marks(self.requester)).value.names))

    def changes(
        self,
        prefix: str = "",
        *,
        since: str | int | None = None,
        initial: bool = False,
        stale: bool = False,
        on_status: Callable[[NotNow | None], object] | None = None,
    ) -> ChangeFeed:
        """Stream every change under a prefix, in order and exactly once, with failover between
        addresses.

            async with client.changes("app/") as feed:
                async for change in feed:
                    ...  # change.key, change.new, change.old; save feed.position to resume later

        Args:
            prefix: The key prefix. Empty matches all keys.
            since: Resume after this index or event ID. None streams only new changes.
            initial: First yield the existing keys, with ``Change.by`` set to ``initial``. If that phase
                is interrupted it restarts, so a key can appear twice before ``feed.ready``. Ignored
                with ``since``.
            stale: Start from a node's local state, even without a leader.
            on_status: Called with the error whenever a connection fails and is retried, and with None
                whenever a connection has caught up.

        Iteration can raise ``Compacted`` and ``BadRequest``. Temporary failures are retried
        indefinitely.
        """
        kv_path(prefix)
        from kvnode.client.feed import ChangeFeed

        requester = self.requester
        return ChangeFeed(
            requester.open,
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
        """Return up to ``limit`` pairs after the key ``after``, in byte order or in reverse. Requires
        kvnode.

        Each page reflects the state at the time when it was read.
        """
        query = make_query(consistency, recurse=True, limit=limit, after=after, reverse=reverse)
        reply = await self.requester.read_from_kvnode("pagination", kv_path(prefix), query)
        return Page(items=results.parse_pairs(reply.body), next_after=next_after(reply))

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
        """Return up to ``limit`` keys after the key ``after``: a paginated ``keys``. Requires kvnode."""
        query = make_query(
            consistency,
            keys=True,
            limit=limit,
            after=after,
            reverse=reverse,
            separator=separator or None,
        )
        reply = await self.requester.read_from_kvnode("pagination", kv_path(prefix), query)
        return Page(items=results.parse_keys(reply.body), next_after=next_after(reply))

    async def search(
        self,
        pattern: str,
        prefix: str = "",
        *,
        ignore_case: bool = False,
        only: Literal["names", "values"] | None = None,
        limit: int = 100,
        after: str | None = None,
        consistency: Consistency = "default",
        history: bool = False,
    ) -> Page[KeyMatch]:
        """Return up to ``limit`` keys whose name or value matches an RE2 expression. Requires kvnode.

        The work for one page is limited, so it can be empty. Continue until ``next_after`` is None. With
        ``history``, search the earlier values instead, oldest first.
        """
        from kvnode.client.search import parse_matches

        await self.requester.require_kvnode("searching")
        path = kv_path(prefix, "/history/" if history else "/search/")
        query = make_query(
            consistency,
            pattern=pattern,
            ignore_case=ignore_case,
            only=only,
            limit=limit,
            after=after,
        )
        reply = await self.requester.request("GET", path, query, safe=True)
        return Page(items=parse_matches(reply.body), next_after=next_after(reply))

    async def count(
        self, prefix: str = "", *, separator: str = "", consistency: Consistency = "default"
    ) -> int:
        """Return the number of keys that ``keys`` would return. Requires kvnode."""
        query = make_query(consistency, keys=True, count=True, separator=separator or None)
        reply = await self.requester.read_from_kvnode("counting keys", kv_path(prefix), query)
        return results.parse_number(reply.body)

    async def put(
        self,
        key: str,
        value: bytes | str,
        *,
        flags: int = 0,
        cas: int | None = None,
        ttl_s: Duration | None = None,
        acquire: str | None = None,
        release: str | None = None,
    ) -> bool:
        """Store a value.

        Args:
            key: The key. It must not be empty or begin with a slash.
            value: Bytes, or a string that is stored as UTF-8.
            flags: An unsigned 64-bit integer to store with the value. Every write replaces it.
            cas: Write only if the pair has this ``modify_index``. 0 writes only if the key does not
                exist.
            ttl_s: Delete the key after this time. Requires kvnode.
            acquire: A session ID. Lock the key for this session, and write only if that succeeds.
            release: A session ID. Unlock the key, and write only if this session holds it.

        Returns:
            False if a condition was not met. Nothing is written in that case.
        """
        if ttl_s is not None:
            await self.requester.require_kvnode("a key TTL")
        query = make_query(
            flags=flags or None,
            cas=cas,
            ttl=milliseconds(ttl_s, "ttl_s"),
            acquire=acquire,
            release=release,
        )
        written = await self._write("PUT", require_key(key), query, raw_value(value))
        return results.parse_boolean(written)

    async def put_json(
        self,
        key: str,
        value: Any,
        *,
        flags: int = 0,
        cas: int | None = None,
        ttl_s: Duration | None = None,
    ) -> bool:
        """Store a value as JSON, which ``KVPair.json`` reads. The other arguments are those of ``put``."""
        text = json.dumps(value, ensure_ascii=False, allow_nan=False)
        return await self.put(key, text, flags=flags, cas=cas, ttl_s=ttl_s)

    async def _write(self, method: str, key: str, query: Query, body: bytes | None = None) -> bytes:
        reply = await self.requester.request(method, kv_path(key), query, body=body, once=True)
        return reply.body

    async def add(
        self, key: str, delta: int = 1, *, cas: int | None = None, ttl_s: Duration | None = None
    ) -> int | None:
        """Atomically add to the decimal integer in a key. A missing key counts as 0. Requires kvnode.

        Args:
            key: The key. It must not be empty or begin with a slash.
            delta: The amount to add. It and the result must fit a signed 64-bit integer.
            cas: Add only if the pair has this ``modify_index``. 0 adds only if the key does not exist.
            ttl_s: A new TTL. None leaves the current one running.

        Returns:
            The new value, or None if the compare-and-set failed.

        Raises:
            BadRequest: The value is not an integer, or the result is out of range. Nothing was changed.
        """
        await self.requester.require_kvnode("a counter")
        body = await self._write(
            "PUT",
            require_key(key),
            make_query(add=delta, cas=cas, ttl=milliseconds(ttl_s, "ttl_s")),
        )
        return None if body.strip() == b"false" else results.parse_number(body)

    async def copy(
        self,
        source: str,
        target: str,
        *,
        recurse: bool = False,
        overwrite: bool = False,
        force: bool = False,
    ) -> int:
        """Atomically copy a key, or with ``recurse`` all keys with the prefix ``source``. Requires
        kvnode.

        Returns:
            The number of keys copied.

        Raises:
            DoubtfulChange: A prefix seems to lack its slash, and ``force`` is False.
            BadRequest: The source does not exist, a target exists and ``overwrite`` is False, or the
                copy exceeds the size limit. Nothing was changed.
        """
        return await self._transfer("copy", source, target, recurse, overwrite, force)

    async def move(
        self,
        source: str,
        target: str,
        *,
        recurse: bool = False,
        overwrite: bool = False,
        force: bool = False,
    ) -> int:
        """Atomically move a key or a prefix. It works like ``copy``, but locked keys cannot be moved."""
        return await self._transfer("move", source, target, recurse, overwrite, force)

    async def _transfer(
        self, verb: str, source: str, target: str, recurse: bool, overwrite: bool, force: bool
    ) -> int:
        from kvnode.client.planning.planner import transfer_doubts

        await self.requester.require_kvnode("an atomic copy or move")
        if not force and (
            doubts := await transfer_doubts(
                self.requester, verb, source, target, recurse=recurse, overwrite=overwrite
            )
        ):
            raise DoubtfulChange(doubts)
        query = make_query(recurse=recurse, overwrite=overwrite, **{verb: source})
        reply = await self.requester.request("PUT", kv_path(target), query, once=True)
        return number_in(reply.headers, "X-Kvnode-Count")

    async def delete(self, key: str, *, cas: int | None = None) -> bool:
        """Delete a key. With ``cas``, delete it only if it has this ``modify_index``.

        Returns:
            False if the compare-and-set failed. Deleting a missing key returns True.
        """
        return results.parse_boolean(
            await self._write("DELETE", require_key(key), make_query(cas=cas))
        )

    async def delete_tree(self, prefix: str) -> bool:
        """Delete every key that begins with ``prefix``; the empty prefix deletes everything."""
        return results.parse_boolean(await self._write("DELETE", prefix, make_query(recurse=True)))
