"""Records what an apply left, and finds the later changes that a plan would revert."""

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from kvnode.client.differences import Drift, Plan, is_same
from kvnode.client.network.optional_routes import read_optional
from kvnode.client.network.requester import Requester
from kvnode.client.results import Revision, parse_revisions
from kvnode.client.routes import kv_path, make_query
from kvnode.common.limits import APPLIED_KEYS, BATCH_BODY
from kvnode.errors import BadRequest, KvnodeError

_LOOKUPS_MAX: Final = 200
"""Each key's history takes a request. Further keys get an author only from the same write."""
_REVISIONS: Final = 10

type _Folders = Mapping[str, Mapping[str, int]]


async def with_drift(requester: Requester, plan: Plan) -> Plan:
    """Return a plan with its ``drift``. The record decides it, and the history only adds the details."""
    if not plan.changes:
        return replace(plan, is_drift_known=True)
    record = await read_optional(requester, kv_path(plan.prefix, "/applied/"))
    folders: _Folders = record.get("Folders", {})
    applied: Mapping[str, int] = record.get("Keys", {})
    drift, writes, lookups = list[Drift](), dict[int, Revision](), 0
    for key, old, _ in plan.changes:
        if key in applied:
            if old and old.modify_index == applied[key]:
                continue
        elif not (old and 0 < _covered_since(key, folders) < old.modify_index):
            continue
        lookups += 1
        revisions = await _history(requester, key) if lookups <= _LOOKUPS_MAX else ()
        then = next((each for each in revisions if each.index == applied.get(key)), None)
        if old and then and not then.purged and is_same(then.pair, old):
            continue  # the change was reverted
        writes |= {each.index: each for each in revisions if each.time}
        last = writes.get(old.modify_index) if old else next(iter(revisions), None)
        found = Drift(
            key=key, change="added" if key not in applied else "changed" if old else "deleted"
        )
        if last and (old or (last.pair is None and last.index > applied[key])):
            found = replace(found, time=last.time, author=last.author, author_name=last.author_name)
        drift.append(found)
    is_known = all(key in applied or _covered_since(key, folders) for key, _, _ in plan.changes)
    return replace(plan, drift=tuple(drift), is_drift_known=is_known)


def _covered_since(key: str, folders: _Folders) -> int:
    """Return the index after which a key that no apply has named counts as added, or 0 if it is unknown."""
    indexes = (
        coverage.get(max(filter(key.startswith, coverage), default=""), 0)
        for name, coverage in folders.items()
        if key.startswith(name)
    )
    return min(filter(None, indexes), default=0)


async def _history(requester: Requester, key: str) -> tuple[Revision, ...]:
    query = make_query(history=True, limit=_REVISIONS)
    with suppress(BadRequest):  # a URL cannot address every key, and the history may be off
        reply = await requester.read_from_kvnode("key history", kv_path(key), query)
        return parse_revisions(reply.items)
    return ()


async def record_apply(
    requester: Requester, prefix: str, indexes: Mapping[str, int], is_pruned: Callable[[str], bool]
) -> str:
    """Record the ModifyIndex that an apply left each key with. Return a message if that has failed.

    An index of 0 stands for a deleted key. So do the other recorded keys for which ``is_pruned`` is true.
    """
    path = kv_path(prefix, "/applied/")
    try:
        record = await read_optional(requester, path)
        if not record.get("IsEnabled"):
            return ""
        known: Mapping[str, int] = record["Keys"]
        wanted = dict.fromkeys(filter(is_pruned, known), 0) | dict(indexes)
        # After a loss of entries, even an apply that changes nothing restores the folder's coverage.
        is_uncovered = record["Folders"].get(prefix) == {}
        names = {
            key[len(prefix) :]: index
            for key, index in wanted.items()
            if (index != known.get(key, 0) or (index and is_uncovered))
            and key.encode(errors="replace").decode() == key
        }
        body = json.dumps(names).encode()
        is_too_large = len(names) > APPLIED_KEYS.maximum or len(body) > BATCH_BODY.maximum
        if names and (record["Folders"] or not is_too_large):
            # An outdated record would report this apply as drift, so it is removed instead.
            await requester.request("PUT", path, body=b"{}" if is_too_large else body, safe=True)
    except KvnodeError as error:
        return f"the apply was not recorded, so the next plan may report it as drift: {error}"
    return ""
