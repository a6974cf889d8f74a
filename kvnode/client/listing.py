"""Reads all keys under a prefix as they were at one index, also if they exceed one response."""

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from kvnode.client.network.requester import Requester
from kvnode.client.origin import number_in
from kvnode.client.results import KVPair, expecting, parse_pair, parse_pairs
from kvnode.client.routes import Consistency, Reply, kv_path, make_query, next_after
from kvnode.errors import Compacted, NotNow

_WHOLE: Final = 2**32
"""A limit with which a page ends only at the server's size limit. Consul sends everything."""


async def read_tree(
    requester: Requester, prefix: str, mode: Consistency = "default"
) -> Sequence[KVPair]:
    """Return the pairs under a prefix, with their TTLs.

    If there were writes between two pages, one more response names all keys and has the newer values. That
    needs neither the history nor a pause. Only if it is too large as well, the history is read.

    Raises:
        NotNow: The history lacks that state too.
    """
    pairs, indexes = await _read_pages(requester, prefix, mode)
    if len(indexes) == 1:
        return pairs
    reply = await _read_page(requester, prefix, changed_since=min(indexes))
    if next_after(reply) is None:
        known = {(pair.key, pair.modify_index): pair for pair in pairs}
        with expecting("pairs", reply.body, is_shown=False):
            items = json.loads(reply.items)
            # An older entry can be unknown if an ACL has changed, or a backup was restored.
            with suppress(KeyError):
                return [
                    parse_pair(item) if "Value" in item else known[item["Key"], item["ModifyIndex"]]
                    for item in items
                ]
    try:
        as_of = number_in(reply.headers, "X-Consul-Index")
        return (await _read_pages(requester, prefix, as_of=as_of))[0]
    except Compacted as error:
        raise NotNow(
            f"the keys under {prefix!r} changed while they were read, and their names exceed one "
            "response; choose a longer prefix, or raise list_bytes_max"
        ) from error


async def _read_pages(
    requester: Requester, prefix: str, mode: Consistency = "default", as_of: int | None = None
) -> tuple[list[KVPair], set[int]]:
    """Return the pairs of all pages, and the indexes of those pages."""
    pairs: list[KVPair] = []
    indexes, after = set(), None
    while True:
        reply = await _read_page(requester, prefix, mode, as_of=as_of, after=after)
        pairs += parse_pairs(reply.items)
        indexes.add(number_in(reply.headers, "X-Consul-Index"))
        if (after := next_after(reply)) is None:
            return pairs, indexes


async def _read_page(
    requester: Requester, prefix: str, mode: Consistency = "default", **more: str | int | None
) -> Reply:
    query = make_query(mode, recurse=True, ttl=True, limit=_WHOLE, **more)
    return await requester.request("GET", kv_path(prefix), query, safe=True, allow_missing=True)
