"""Finds out what a write changed, or would change."""

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Annotated, Any, Final, NamedTuple

import typer

from kvnode.cli.concurrency import map_concurrently
from kvnode.cli.formatting import NOTHING_CHANGED
from kvnode.cli.keys.masking import ShowValues
from kvnode.cli.keys.undo_hint import common_folder, undo_of, undoable
from kvnode.cli.output import fail
from kvnode.cli.progress import progress
from kvnode.client import KvnodeClient, KVPair
from kvnode.client.differences import Difference, Plan, is_same
from kvnode.client.origin import number_in
from kvnode.client.planning.sources import read_log_page
from kvnode.client.results import parse_pairs
from kvnode.client.routes import Reply, kv_path, make_query
from kvnode.errors import KvnodeError

_LOOKUP_S: Final = 3.0
"""How long a command that has failed, or was interrupted, waits for the history."""

DryRun = Annotated[bool, typer.Option("--dry-run", help="Print the changes without making them.")]


class Effect(NamedTuple):
    """The numbers of keys that a write has changed."""

    created: int
    changed: int
    deleted: int


def index_of(reply: Reply) -> int:
    """Return the index of a write, or 0 if the server reports none."""
    return number_in(reply.headers, "X-Kvnode-Index")


def undo_if_many(reply: Reply, effect: Effect | None, prefix: str) -> str:
    """Return the command that undoes a write if the history shows that it changed several keys."""
    return undo_of([index_of(reply)], prefix) if effect is not None and sum(effect) > 1 else ""


async def effect_of(kv: KvnodeClient, reply: Reply, prefix: str = "") -> Effect | None:
    """Look up the effect of a successful write on a prefix in the history.

    Returns None if that is unknown, as on Consul or with the history off. If the
    history does not keep the write, a warning also reports that it cannot be undone.
    """
    index = index_of(reply)
    if not index:
        return None
    with suppress(KvnodeError):  # the write has succeeded, so this must not fail the command
        if (writes := undoable([await _log_page(kv, prefix, index)])) is not None:
            fields = ("Created", "Changed", "Deleted")
            return Effect(*[sum(write[field] for write in writes) for field in fields])
    return None


async def undoable_writes(
    kv: KvnodeClient, indexes: Collection[int], prefix: str, *, has_failed: bool = False
) -> Collection[int]:
    """Return the writes that have changed keys, or none, with a warning, unless the history keeps them all.

    If the cluster does not respond, all are returned, because the undo may work once it does.
    """
    if indexes:
        with suppress(KvnodeError, TimeoutError):  # this must not change the command's outcome
            async with asyncio.timeout(_LOOKUP_S if has_failed else None):
                read = partial(_log_page, kv, common_folder([prefix]))
                with progress("checking the history"):
                    pages = await map_concurrently(read, indexes)
            return [write["Index"] for write in undoable(pages) or ()]
    return indexes


async def _log_page(kv: KvnodeClient, prefix: str, index: int) -> dict[str, Any]:
    return await read_log_page(kv.requester, prefix, since=index - 1, after=index + 1, limit=1)


def with_effect(done: str, effect: Effect | None) -> str:
    """Append an effect to the message of a write, as in ``done: created 2, deleted 1``."""
    if effect is None:
        return done
    counts = [f"{name} {count}" for name, count in effect._asdict().items() if count]
    return f"{done}: {', '.join(counts) or NOTHING_CHANGED}"


def require_dry_run(*, dry_run: bool, show_values: ShowValues) -> None:
    """Exit with 2 if ``--show-values`` is given alone, because the user then expects a preview."""
    if show_values and not dry_run:
        fail(f"--show-{'values' if show_values.plain else 'sensitive'} requires --dry-run", code=2)


def new_pair(key: str, value: bytes, flags: int, ttl: str = "") -> KVPair:
    """Return a pair that is not stored yet, and therefore has no indexes."""
    return KVPair(
        key=key, value=value, flags=flags, ttl=ttl,
        create_index=0, modify_index=0, lock_index=0, session=None,
    )  # fmt: skip


async def read_pairs(
    kv: KvnodeClient, key: str, *, recurse: bool, **bounds: str
) -> dict[str, KVPair]:
    """Return a key or the keys under a prefix, with their TTLs. ``bounds`` are ``start`` and ``end``."""
    query = make_query(recurse=recurse, ttl=True, **bounds)
    reply = await kv.requester.request("GET", kv_path(key), query, safe=True, allow_missing=True)
    return {pair.key: pair for pair in parse_pairs(reply.items)}


def plan_of(before: Mapping[str, KVPair], after: Mapping[str, KVPair | None]) -> Plan:
    """Return the changes that would give keys the states ``after``, in which None means deleted."""
    states = [Difference(key, before.get(key), after[key]) for key in sorted(after)]
    changes = tuple(each for each in states if not is_same(each.old, each.new))
    return Plan(changes=changes, unchanged=len(states) - len(changes))
