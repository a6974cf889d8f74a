"""Bulk reads and writes. Writes use one transaction if they fit, and separate requests otherwise."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kvnode.cli.output import print_message, progress
from kvnode.cli.streams import is_outcome_unknown
from kvnode.client import KvnodeClient, KVPair
from kvnode.client.client import Consistency
from kvnode.errors import BadRequest, KvnodeError, TransactionFailed, ValueTooLarge
from kvnode.formats import Item

CONCURRENT_WRITES: Final = 16
"""The number of concurrent writes."""
PAGE: Final = 500
TXN_OPS_MAX: Final = 128
TXN_BYTES_MAX: Final = 524_288
"""The default transaction limits of kvnode and Consul."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportPlan:
    """The changes that an import makes."""

    added: Sequence[Item]
    changed: Sequence[Item]
    removed: Sequence[KVPair]
    same: int
    """The number of keys that are already up to date."""

    @property
    def written(self) -> Sequence[Item]:
        """The items to write: added and changed ones."""
        return (*self.added, *self.changed)


def plan(
    items: Sequence[Item], present: Sequence[KVPair], *, prune: str | None = None
) -> ImportPlan:
    """Compare the desired keys with the existing ones.

    Args:
        items: The desired keys.
        present: The existing pairs for those keys. With ``prune``, all pairs under that prefix.
        prune: A prefix under which keys that are not in ``items`` are removed, or None to remove
            nothing.
    """
    existing = {pair.key: pair for pair in present}
    wanted = {item.key for item in items}
    changed = [
        item
        for item in items
        if item.key in existing
        and (existing[item.key].value, existing[item.key].flags) != (item.value, item.flags)
    ]
    added = [item for item in items if item.key not in existing]
    return ImportPlan(
        added=added,
        changed=changed,
        removed=[
            pair
            for pair in present
            if prune is not None and pair.key.startswith(prune) and pair.key not in wanted
        ],
        same=len(items) - len(added) - len(changed),
    )


async def read_all(kv: KvnodeClient, prefix: str, mode: Consistency) -> Sequence[KVPair]:
    """Return all pairs under a prefix, with pagination if they are too large for one response."""
    try:
        return await kv.list(prefix, consistency=mode)
    except BadRequest as error:
        if "list_bytes_max" not in str(error):
            raise
        print_message(f"{error}: reading page by page, so the result is not a point-in-time view")
    total = await kv.count(prefix, consistency=mode)
    pairs: list[KVPair] = []
    after: str | None = None
    with progress("reading", total) as advance:
        while True:
            page = await kv.page(prefix, limit=PAGE, after=after, consistency=mode)
            pairs += page.items
            advance(len(page.items))
            after = page.next_after
            if after is None:
                return pairs


async def write_all(
    kv: KvnodeClient, items: Sequence[Item], removed: Sequence[KVPair] = ()
) -> None:
    """Store ``items``, and delete the pairs in ``removed`` unless they have changed since they were
    read.

    Raises:
        KvnodeError: Not everything was written. If no transaction was used, stderr reports the
            progress.
    """
    if not items and not removed:
        return
    if await _write_atomically(kv, items, removed):
        return
    if len(items) + len(removed) > 1:
        print_message("too large for one transaction; writing each key separately")
    await _store(kv, items)
    for pair in removed:
        if not await kv.delete(pair.key, cas=pair.modify_index):
            print_message(f"{pair.key} was changed concurrently and is kept")


async def _write_atomically(
    kv: KvnodeClient, items: Sequence[Item], removed: Sequence[KVPair]
) -> bool:
    """Write everything in one transaction. Return False, with nothing written, if it does not fit."""
    # Values are sent in base64.
    size = sum(200 + 2 * len(i.key.encode(errors="replace")) + len(i.value) * 4 // 3 for i in items)
    if len(items) + len(removed) > TXN_OPS_MAX or size > TXN_BYTES_MAX:
        return False
    if any(item.key.startswith("/") or not _is_text(item.key) for item in items):
        return False  # JSON cannot carry these keys; a single write reports the problem
    transaction = kv.transaction()
    for item in items:
        transaction.put(item.key, item.value, flags=item.flags)
    for pair in removed:
        transaction.delete(pair.key, cas=pair.modify_index)
    try:
        await transaction.commit()
    except ValueTooLarge:
        return False
    except TransactionFailed as error:
        keys = [item.key for item in items] + [pair.key for pair in removed]
        why = "; ".join(f"{keys[position]}: {why}" for position, why in error.failures)
        raise BadRequest(f"nothing was written: {why}") from error
    return True


def _is_text(key: str) -> bool:
    return not any("\ud800" <= character <= "\udfff" for character in key)


async def _store(kv: KvnodeClient, items: Sequence[Item]) -> None:
    stored = 0
    waiting = iter(items)
    kv.requester.use_pool()

    async def work() -> None:
        nonlocal stored
        for item in waiting:
            try:
                await kv.put(item.key, item.value, flags=item.flags)
            except KvnodeError as error:
                outcome = "may have been, too" if is_outcome_unknown(error) else "was not"
                # "At least", because other writes are still in flight.
                print_message(
                    f"at least {stored} of {len(items)} keys were imported; {item.key} {outcome}"
                )
                raise
            stored += 1
            advance(1)

    with progress("importing", len(items)) as advance:
        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(min(CONCURRENT_WRITES, len(items))):
                    group.create_task(work())
        except ExceptionGroup as failed:
            # Not ``except*``: before Python 3.11.4, an error raised there is wrapped in a new group.
            raise failed.exceptions[0] from None
