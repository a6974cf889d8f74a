"""Reads what an import, a copy or a move would change, and collects the doubts about it."""

import json
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import replace
from itertools import batched
from os.path import commonprefix
from typing import Any, Final

from kvnode.client.differences import Plan, Source, compare, plan_changes
from kvnode.client.network.requester import Requester
from kvnode.client.planning.drift import with_drift
from kvnode.client.planning.live_markers import describe_lost_marker
from kvnode.client.planning.prefixes import (
    NEIGHBORS_MAX,
    describe_joined_names,
    describe_neighbor,
)
from kvnode.client.planning.sources import is_unrestricted, read_log_page, read_present
from kvnode.client.results import KVPair, parse_keys
from kvnode.client.routes import kv_path, make_query
from kvnode.common.formats.trees import Shape
from kvnode.common.limits import text_bytes
from kvnode.errors import BadRequest, PermissionDenied, TransactionFailed

HISTORY_BYTES_PER_KEY: Final = 90
"""What the history counts for a key besides its earlier value and, twice, its name."""
_VALUE_BYTES: Final = 512 * 1024
"""The default of the setting ``value_bytes_max``."""
_FOLDERS_MAX: Final = 32
_NAMED_MAX: Final = 5
_TXN_OPS: Final = 64


async def plan_import(
    requester: Requester, source: Source, prefix: str, *, prune: bool, exclude: Iterable[str]
) -> Plan:
    """Plan the changes that give a prefix the keys of a source; see ``KvnodeClient.plan``."""
    log = await read_log_page(requester, prefix, limit=0)  # first, so that no unseen key is older
    is_filtered = log["IsFiltered"] if log else not await is_unrestricted(requester)
    present = await read_present(requester, prefix)
    plan = plan_changes(present, source, prune=prune, exclude=exclude)
    assert plan.basis is not None, "plan_changes sets it"
    if is_filtered and log:
        await _require_readable(requester, plan)
    basis = replace(plan.basis, index=log.get("Index", 0), is_filtered=is_filtered)
    kept = Source(prefix=prefix, pairs={}) if prune else present.without(basis.exclusions, prefix)
    return await with_drift(requester, _with_doubts(replace(plan, basis=basis), kept, source, log))


async def plan_overwrite(
    requester: Requester, source: Source, prefix: str, *, is_shown: bool
) -> Plan:
    """Plan an import that writes every key without comparing, as Consul's does.

    Unless the plan ``is_shown``, only its doubts are valid, because only the keys that decide them are read.
    """
    names: Collection[str] = source.pairs
    shared = _common_prefix(prefix + name for name in names)
    log = await read_log_page(requester, shared, limit=0)
    if not (is_shown or _exceeds(log, len(names), len(names) * _VALUE_BYTES)):
        names = [name + "/" for name in _lists_of(source)]
    starts = {prefix + "".join(name.partition("/")[:2]) for name in names}
    if len(starts) == 1:
        starts = {_common_prefix(prefix + name for name in names)}
    elif len(starts) > _FOLDERS_MAX and await _has_at_most(requester, shared, 100 * len(starts)):
        starts = {shared}  # one list is cheaper than so many requests
    pairs: dict[str, KVPair] = {}
    for start in starts:
        # A token may write keys that it may not list.
        with suppress(*(() if is_shown else (PermissionDenied,))):
            part = await read_present(requester, start.rstrip("."))
            pairs |= {
                pair.key[len(prefix) :]: pair
                for pair in part.pairs.values()
                if pair.key.startswith(prefix)
            }
    present = Source(prefix=prefix, pairs=pairs)
    plan = replace(compare(present, source, prune=False), prefix=shared)
    if is_shown and log.get("IsFiltered"):
        await _require_readable(requester, plan)
    plan = _with_doubts(plan, present, source, log)
    return await with_drift(requester, plan) if is_shown else plan


def _common_prefix(names: Iterable[str]) -> str:
    """Return the common prefix of names, without trailing dots, which a URL path cannot end in."""
    return commonprefix(list(names)).rstrip(".")  # noqa: RUF071  # keys are not paths


async def _has_at_most(requester: Requester, prefix: str, count: int) -> bool:
    with suppress(BadRequest):
        return len(await _list_keys(requester, prefix, limit=count + 1)) <= count
    return False


async def _require_readable(requester: Requester, plan: Plan) -> None:
    """Raise ``BadRequest`` if a plan adds a key that is missing from a list only because it is hidden."""
    absent = [key for key, old, _ in plan.changes if old is None]
    for keys in batched(absent, _TXN_OPS, strict=False):
        body = json.dumps([{"KV": {"Verb": "get-or-empty", "Key": key}} for key in keys]).encode()
        try:
            await requester.request("PUT", "/v1/txn", body=body, safe=True)
        except TransactionFailed as error:
            if error.permission:
                raise BadRequest(
                    f"nothing was written: the token lacks {error.permission} on "
                    f"{keys[error.failures[0][0]]}, so it cannot tell whether that key exists"
                ) from error


def _with_doubts(plan: Plan, kept: Source, source: Source, log: Mapping[str, Any]) -> Plan:
    """Add the doubts about an import. ``kept`` has the present keys that it would not prune."""
    doubts = (
        describe_joined_names(kept.prefix, source.pairs),
        _describe_old_items(kept.prefix, kept.pairs, source),
        _describe_excess(plan, log),
    )
    return replace(plan, hazards=(*plan.hazards, *filter(None, doubts)))


def _describe_old_items(prefix: str, kept: Iterable[str], source: Source) -> str:
    """Return a message if a list would be mixed with the items of the longer one that it replaces."""
    others = [name for name in kept if name not in source.pairs]
    lists = _lists_of(source) if others else frozenset()
    old = [
        prefix + name
        for name in others
        if any(folder in lists for folder, _, _ in _numbers_in(name))
        and not source.unknown_reason(name)
    ]
    more = f" and {len(old) - _NAMED_MAX} more" if len(old) > _NAMED_MAX else ""
    return (
        f"old items of a list would remain: {', '.join(old[:_NAMED_MAX])}{more}. Delete them, "
        "or use an import that excludes the list or prunes"
    ) * bool(old)


def _numbers_in(name: str) -> list[tuple[str, str, int]]:
    """Return the folder, the text and the distance from the end of each segment that is a number."""
    parts = name.split("/")
    return [
        ("/".join(parts[:at]), part, len(parts) - 1 - at)
        for at, part in enumerate(parts)
        if part.isdecimal()
    ]


def _lists_of(source: Source) -> Set[str]:
    """Return the names of a source's lists. As in an export, keys that are numbered from 0 form one."""
    if source.lists is not None:
        return source.lists
    lists = set[str]()
    for name, pair in source.pairs.items():
        shape = Shape.of(pair.flags)
        if shape.is_placeholder and pair.value == b"[]":
            lists.add(name)
        for folder, number, bit in _numbers_in(name):
            is_in_folder = folder or source.prefix.endswith("/") or name.startswith("/")
            if is_in_folder and number == "0" and not (shape.named | shape.joined) >> bit & 1:
                lists.add(folder)
    return lists


def _describe_excess(plan: Plan, log: Mapping[str, Any]) -> str:
    """Return a message if a plan discards values, and is too large for the history to keep them."""
    size = sum(
        HISTORY_BYTES_PER_KEY + 2 * text_bytes(key) + (len(old.value) if old else 0)
        for key, old, _ in plan.changes
    )
    if not (plan.discards_values and _exceeds(log, len(plan.changes), size)):
        return ""
    return (
        "this replaces or deletes keys, and cannot be undone: the history keeps writes of up to "
        "{Keys} keys and {Bytes} bytes; save a snapshot first"
    ).format_map(log["Undoable"])


def _exceeds(log: Mapping[str, Any], keys: int, size: int) -> bool:
    """Whether a write is too large for the history. Without a history, no undo is expected."""
    limits = log.get("Undoable") or {"Keys": 0, "Bytes": 0}
    return all(limits.values()) and (keys > limits["Keys"] or size > limits["Bytes"])


async def transfer_doubts(
    requester: Requester, verb: str, source: str, target: str, *, recurse: bool, overwrite: bool
) -> list[str]:
    """Return the doubts about a copy or a move."""
    doubts = [
        await describe_lost_marker(
            requester, verb, source, target, recurse=recurse, overwrite=overwrite
        )
    ]
    if not recurse:
        name = source.rpartition("/")[2]
        doubt = (
            f"the target is the key {target} itself; write {target}{name} for a key in that folder"
        )
        return list(filter(None, [*doubts, doubt if name and target.endswith("/") else ""]))
    doubts += [describe_joined_names(target, ["NAME"])] if source.endswith("/") else []
    with suppress(PermissionDenied):  # the write reports it, if it needs the permission too
        if source[-1:] not in ("", "/"):
            names = await _list_keys(requester, source, separator="/", limit=NEIGHBORS_MAX)
            doubts.append(describe_neighbor(source, names))
        if source and await _list_keys(requester, target, limit=1):
            copied = await read_present(requester, source)
            lists = _lists_of(copied)
            start = _common_prefix(target + name for name in lists)
            kept = [
                key[len(target) :]
                for key in (await _list_keys(requester, start) if lists else ())
                if key.startswith(target) and not (verb == "move" and key.startswith(source))
            ]
            if overwrite or copied.pairs.keys().isdisjoint(kept):  # otherwise the write fails
                doubts.append(_describe_old_items(target, kept, copied))
    return list(filter(None, doubts))


async def _list_keys(requester: Requester, prefix: str, **query: str | int) -> Sequence[str]:
    listing = make_query(keys=True, **query)
    reply = await requester.request("GET", kv_path(prefix), listing, safe=True, allow_missing=True)
    return parse_keys(reply.items)
