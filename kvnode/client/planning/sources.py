"""Reads a prefix of a kvnode or Consul cluster as a ``Source``, and determines whether it is complete."""

import json
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any, Final

from kvnode.client.differences import ERASED, TRIMMED, TRIMMED_KEYS, Source
from kvnode.client.durations import Moment, moment_parameter
from kvnode.client.listing import read_tree
from kvnode.client.network.optional_routes import read_optional
from kvnode.client.network.requester import Requester
from kvnode.client.origin import number_in
from kvnode.client.results import KVPair, expecting, parse_pair, parse_pairs
from kvnode.client.routes import kv_path, make_query, next_after
from kvnode.client.sensitive import read_marks
from kvnode.errors import BadRequest, KvnodeError, Reason

HIDDEN: Final = "ACLs may hide keys from the token"
RENAMED: Final = "its name may not be valid UTF-8"
_GLOBAL_MANAGEMENT: Final = "00000000-0000-0000-0000-000000000001"
_PAST_PAGE: Final = 10_000
_CHANGES_PAGE: Final = 5000


def parse_state(item: dict[str, Any] | None) -> KVPair | str | None:
    """Parse a key's state in the history. A string is the reason why it is unknown."""
    if item is None:
        return None
    if "Missing" not in item:
        return RENAMED if "\ufffd" in item["Key"] else parse_pair(item)
    return ERASED if item["Missing"] == "purged" else TRIMMED


async def read_present(requester: Requester, prefix: str) -> Source:
    """Read the keys that the token can see now, at one index."""
    pairs, missing = {}, {}
    for pair in await read_tree(requester, prefix):
        # JSON replaces invalid bytes, so such a name may not be the key's.
        if "\ufffd" in pair.key and await read_key(requester, pair.key) != pair:
            missing[pair.key[len(prefix) :]] = RENAMED
        else:
            pairs[pair.key[len(prefix) :]] = pair
    return Source(prefix=prefix, pairs=pairs, missing=missing)


async def read_key(requester: Requester, key: str) -> KVPair | None:
    """Read one key with its TTL."""
    query = make_query(ttl=True)
    reply = await requester.request("GET", kv_path(key), query, safe=True, allow_missing=True)
    return next(iter(parse_pairs(reply.items)), None)


async def read_past(requester: Requester, prefix: str, as_of: Moment) -> Source:
    """Read the keys that the token can see, as they were and as far as the history has them."""
    pairs, missing, incomplete = {}, {}, {}
    after = None
    point = moment_parameter(as_of)
    while True:
        query = make_query(
            recurse=True, ttl=True, partial=True, as_of=point, limit=_PAST_PAGE, after=after
        )
        reply = await requester.read_from_kvnode("key history", kv_path(prefix), query)
        with expecting("pairs", reply.body, is_shown=False):
            for item in json.loads(reply.items):
                if "Prefix" in item:
                    incomplete[item["Prefix"][len(prefix) :].partition("\ufffd")[0]] = TRIMMED_KEYS
                elif isinstance(state := parse_state(item), str):
                    missing[item["Key"][len(prefix) :]] = state
                elif state is not None:
                    pairs[state.key[len(prefix) :]] = state
        if (after := next_after(reply)) is None:
            return Source(prefix=prefix, pairs=pairs, missing=missing, gaps=incomplete)
        point = str(number_in(reply.headers, "X-Consul-Index"))


async def read_source(requester: Requester, prefix: str, as_of: Moment | None) -> Source:
    """Read a prefix. It counts as incomplete unless the token certainly sees all of it."""
    source = await (
        read_present(requester, prefix) if as_of is None else read_past(requester, prefix, as_of)
    )
    try:
        source = replace(source, marks=(await read_marks(requester)).value.moved(prefix, ""))
    except KvnodeError:
        source = replace(source, marks=None)
    if await sees_all(requester, prefix):
        return source
    return replace(source, gaps={**source.incomplete_prefixes, "": HIDDEN})


async def read_log_page(requester: Requester, prefix: str, **query: int) -> dict[str, Any]:
    """Return a page of the recent writes, or an empty object if ``/log/`` is unavailable."""
    page = await read_optional(requester, kv_path(prefix, "/log/"), make_query(**query))
    return page if "Writes" in page else {}


async def read_changes(
    requester: Requester, prefix: str, index: int
) -> AsyncIterator[dict[str, Any]]:
    """Yield the pages with the changes that one write made under a prefix."""
    after = None
    while True:
        query = make_query(write=index, limit=_CHANGES_PAGE, after=after)
        reply = await requester.request("GET", kv_path(prefix, "/log/"), query, safe=True)
        with expecting("a list of changes", reply.body, is_shown=False):
            page = json.loads(reply.body)
        yield page
        if (after := next_after(reply)) is None:
            return


async def sees_all(requester: Requester, prefix: str) -> bool:
    """Whether the token can certainly read every key under a prefix."""
    if log := await read_log_page(requester, prefix, limit=0):
        return log.get("IsFiltered") is False
    # Consul filters lists without reporting it.
    return await is_unrestricted(requester)


async def is_unrestricted(requester: Requester) -> bool:
    """Whether ACLs are disabled, or the token is a management token that no rule restricts."""
    try:
        reply = await requester.request("GET", "/v1/acl/token/self", safe=True)
    except BadRequest as error:
        return error.reason == Reason.ACLS_DISABLED
    with expecting("an ACL token", reply.body, is_shown=False):
        # A deny rule of another policy or role would take precedence.
        token = json.loads(reply.body)
        policies = [policy["ID"] for policy in token.get("Policies") or ()]
        return policies == [_GLOBAL_MANAGEMENT] and not token.get("Roles")
