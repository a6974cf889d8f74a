"""Writes many keys: in one transaction where they fit, else one after the other."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kvnode.cli.output import progress, say
from kvnode.cli.streams import is_outcome_unknown
from kvnode.client import KvnodeClient, KVPair
from kvnode.client.client import Consistency
from kvnode.errors import BadRequest, KvnodeError, TransactionFailed, ValueTooLarge
from kvnode.formats import Item

AT_A_TIME: Final = 16
"""Concurrent writes."""
PAGE: Final = 500
TXN_OPS_MAX: Final = 128
TXN_BYTES_MAX: Final = 524_288
"""What servers take by default, Consul's too."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What is to be written."""

    added: Sequence[Item]
    changed: Sequence[Item]
    removed: Sequence[KVPair]
    same: int
    """Keys that are as they should be."""

    @property
    def written(self) -> Sequence[Item]:
        """What is stored."""
        return (*self.added, *self.changed)


def plan(items: Sequence[Item], present: Sequence[KVPair], *, prune: str | None = None) -> Plan:
    """Compare what should be with what is there.

    Args:
        items: What should be.
        present: At least the pairs of the same keys; with ``prune`` all below that prefix.
        prune: Remove what begins with this and is not among the items; None: remove nothing.
    """
    there = {pair.key: pair for pair in present}
    wanted = {item.key for item in items}
    changed = [
        item
        for item in items
        if item.key in there
        and (there[item.key].value, there[item.key].flags) != (item.value, item.flags)
    ]
    added = [item for item in items if item.key not in there]
    return Plan(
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
    """Return all pairs below a prefix, page by page if they are too much for one answer."""
    try:
        return await kv.list(prefix, consistency=mode)
    except BadRequest as error:
        if "list_bytes_max" not in str(error):
            raise
        say(f"{error}: reading page by page, which is not the state of one moment")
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
    """Store items and remove pairs, unless somebody has changed these since they were read.

    Raises:
        KvnodeError: Not all was written. Without a transaction, stderr tells how far it came.
    """
    if not items and not removed:
        return
    if await _write_at_once(kv, items, removed):
        return
    if len(items) + len(removed) > 1:
        say("this does not fit one transaction: every key is written by itself")
    await _store(kv, items)
    for pair in removed:
        if not await kv.delete(pair.key, cas=pair.modify_index):
            say(f"{pair.key} was changed meanwhile, and is kept")


async def _write_at_once(
    kv: KvnodeClient, items: Sequence[Item], removed: Sequence[KVPair]
) -> bool:
    """Do it in one transaction; False when it does not fit one, and nothing was done."""
    # Values are sent in base64.
    size = sum(200 + 2 * len(i.key.encode(errors="replace")) + len(i.value) * 4 // 3 for i in items)
    if len(items) + len(removed) > TXN_OPS_MAX or size > TXN_BYTES_MAX:
        return False
    if any(item.key.startswith("/") or not _is_text(item.key) for item in items):
        return False  # no JSON names these; a write says what is wrong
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
        why = "; ".join(f"{keys[place]}: {why}" for place, why in error.failures)
        raise BadRequest(f"nothing was written: {why}") from error
    return True


def _is_text(key: str) -> bool:
    return not any("\ud800" <= character <= "\udfff" for character in key)


async def _store(kv: KvnodeClient, items: Sequence[Item]) -> None:
    stored = 0
    waiting = iter(items)
    kv.requester.expect_many()

    async def work() -> None:
        nonlocal stored
        for item in waiting:
            try:
                await kv.put(item.key, item.value, flags=item.flags)
            except KvnodeError as error:
                fate = "may have been, too" if is_outcome_unknown(error) else "was not"
                # Others are being written at this moment.
                say(f"at least {stored} of {len(items)} keys were imported; {item.key} {fate}")
                raise
            stored += 1
            advance(1)

    with progress("importing", len(items)) as advance:
        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(min(AT_A_TIME, len(items))):
                    group.create_task(work())
        except ExceptionGroup as failed:
            # Not ``except*``: before Python 3.11.4, an error raised there is wrapped in a new group.
            raise failed.exceptions[0] from None
