"""Bulk reads and writes. Writes use one transaction if they fit, and concurrent batches otherwise."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from kvnode.cli.concurrency import map_concurrently
from kvnode.cli.hints import warn
from kvnode.cli.keys.effects import Effect, effect_of, index_of, undoable_writes
from kvnode.cli.keys.undo_hint import common_folder, print_undo_hint
from kvnode.cli.output import print_message
from kvnode.cli.progress import progress
from kvnode.cli.streams import is_outcome_unknown
from kvnode.client import KvnodeClient, KVPair
from kvnode.client.client import Consistency
from kvnode.client.durations import Moment
from kvnode.client.listing import read_tree
from kvnode.client.planning.sources import read_key, read_past
from kvnode.client.results import parse_boolean, parse_results
from kvnode.client.routes import Reply, kv_path, make_query
from kvnode.client.run_markers import has_marker_name, is_run_marker
from kvnode.client.transactions import Transaction
from kvnode.client.wording import with_missing_permission
from kvnode.common.formats import Item
from kvnode.errors import (
    BadRequest,
    KvnodeError,
    PermissionDenied,
    TransactionFailed,
    ValueTooLarge,
)

_QUIET_KEYS_MAX: Final = 5000
"""An import of up to this many keys logs no progress, like a plan that fits one write."""
CONCURRENT_WRITES: Final = 16
"""The number of concurrent requests that write a single key."""
CONCURRENT_BATCHES: Final = 4
"""Enough to keep the leader busy during a sync. More would only delay the writes of other clients."""
BATCHED_VALUE_BYTES_MAX: Final = 16_384
"""A larger value is sent in its own request, which avoids base64 and JSON."""
BATCH_RESULT_BYTES_MAX: Final = 16_000
"""The server retains a result of up to 16 KiB, so such a batch can be retried after a leader change."""
TXN_OPS_MAX: Final = 128
TXN_BYTES_MAX: Final = 524_288
"""The default transaction limits of kvnode and Consul."""


async def read_all(kv: KvnodeClient, prefix: str, mode: Consistency) -> Sequence[KVPair]:
    """Return all pairs under a prefix with their TTLs, as they were at one index."""
    with progress("reading"):
        return await read_tree(kv.requester, prefix, mode)


async def read_as_of(kv: KvnodeClient, prefix: str, as_of: Moment) -> Sequence[KVPair]:
    """Return all pairs that were under a prefix, or raise ``BadRequest`` with what the history lacks."""
    source = await read_past(kv.requester, prefix, as_of)
    if unknown := [
        f"{prefix}{name}: {why}"
        for name, why in {**source.missing, **source.incomplete_prefixes}.items()
    ]:
        more = f"; and {len(unknown) - 5} more" if len(unknown) > 5 else ""
        raise BadRequest(
            f"that state is incomplete ({'; '.join(unknown[:5])}{more}); choose a longer prefix, or see "
            "the rest with kvnode kv rollback --recurse --dry-run"
        )
    return list(source.pairs.values())


async def kept_keys(
    kv: KvnodeClient, items: Sequence[Item], prefix: str, unknown_ttls: Set[str]
) -> set[str]:
    """Return the names of the items that ``write_all`` must not write under a prefix.

    These are the markers of ``lock --once-per``, and the expiring keys that an export leaves unchanged.
    """
    kept = {item.key for item in items if is_run_marker(item)}
    for name in {item.key for item in items if has_marker_name(item.key)} - kept:
        with suppress(PermissionDenied):  # then the write is denied too
            old = await read_key(kv.requester, prefix + name)
            kept.update([name] if old and is_run_marker(old) else ())
    if kept:
        warn(f"skipped {prefix}{min(kept)}: it belongs to a lock")
    if not unknown_ttls or await kv.requester.is_consul():
        return kept
    wanted = {prefix + item.key: item for item in items if item.key in unknown_ttls}
    present: Sequence[KVPair | None] = ()
    with suppress(PermissionDenied):  # a token may write keys that it may not list
        if len(wanted) > TXN_OPS_MAX:
            present = await read_tree(kv.requester, common_folder(wanted))
        else:
            present = await map_concurrently(partial(kv.get, ttl=True), wanted)
    for pair in present:
        if pair and pair.ttl and (item := wanted.get(pair.key)):
            kept.update([item.key] if (pair.value, pair.flags) == (item.value, item.flags) else ())
    return kept


class Written(NamedTuple):
    """The outcome of ``write_all``."""

    effect: Effect | None = None
    """The effect, if there was one write and the history has it."""
    indexes: Sequence[int] = ()
    """The writes that an undo must revert, if several keys have changed."""


async def write_all(kv: KvnodeClient, items: Sequence[Item]) -> Written:
    """Store items without comparing them.

    Raises:
        KvnodeError: Not everything was written. If several requests were used, stderr reports the
            progress.
    """
    if not items:
        return Written()
    folder = common_folder(item.key for item in items)
    if (reply := await _write_atomically(kv, items)) is not None:
        effect = await effect_of(kv, reply, folder)
        return Written(effect, [index_of(reply)] if effect and sum(effect) > 1 else [])
    if len(items) > 1:
        print_message("too large for one transaction; writing in batches")
    with progress("importing", len(items), logs_keys=len(items) > _QUIET_KEYS_MAX) as advance:
        writer = _BatchWriter(kv, items, advance)
        try:
            await writer.run()
        except KvnodeError:
            kept = await undoable_writes(kv, writer.indexes, folder, has_failed=True)
            print_undo_hint(kept, folder)
            raise
    indexes = await undoable_writes(kv, writer.indexes, folder) if len(items) > 1 else ()
    return Written(None, [*indexes])


async def _write_atomically(kv: KvnodeClient, items: Sequence[Item]) -> Reply | None:
    """Write everything in one transaction. Return None, with nothing written, if it does not fit."""
    if len(items) > TXN_OPS_MAX or sum(map(_request_bytes, items)) > TXN_BYTES_MAX:
        return None
    if not all(_fits_json(item.key) for item in items):
        return None
    try:
        return await _commit(kv, items)
    except ValueTooLarge:
        return None
    except TransactionFailed as error:
        why = "; ".join(f"{items[position].key}: {why}" for position, why in error.failures)
        why = with_missing_permission(why, error.permission)
        raise BadRequest(f"nothing was written: {why}") from error


async def _commit(kv: KvnodeClient, items: Sequence[Item]) -> Reply:
    """Send one transaction. Unlike ``kv.transaction()``, this does not decode a result for every key."""
    transaction = Transaction(
        lambda body: kv.requester.request("PUT", "/v1/txn", body=body, once=True)
    )
    for item in items:
        transaction.put(item.key, item.value, flags=item.flags)
    reply = await transaction.commit()
    if not reply.body.startswith(b'{"Results":[{'):
        parse_results(reply.body)  # raises if the response is from another kind of server
    return reply


def _request_bytes(item: Item) -> int:
    """Estimate the size of an operation in a transaction's body, where values are in base64."""
    return 200 + 2 * len(item.key.encode(errors="replace")) + len(item.value) * 4 // 3


def _fits_json(key: str) -> bool:
    """Whether a transaction can carry the key. Otherwise a single write stores it or reports why not."""
    try:
        key.encode()
    except UnicodeEncodeError:
        return False
    return not key.startswith("/")


def _is_batchable(item: Item) -> bool:
    return len(item.value) <= BATCHED_VALUE_BYTES_MAX and _fits_json(item.key)


def batches(items: Iterable[Item]) -> Iterator[list[Item]]:
    """Group items, in order, into transactions within the limits on the request and the result."""
    batch: list[Item] = []
    request_bytes = result_bytes = 0
    for item in items:
        request = _request_bytes(item)
        result = len(item.key.encode()) + 100  # flags, indexes, session and TTL
        if batch and (
            len(batch) == TXN_OPS_MAX
            or request_bytes + request > TXN_BYTES_MAX
            or result_bytes + result > BATCH_RESULT_BYTES_MAX
        ):
            yield batch
            batch, request_bytes, result_bytes = [], 0, 0
        batch.append(item)
        request_bytes += request
        result_bytes += result
    if batch:
        yield batch


class _BatchWriter:
    """Writes distinct keys in concurrent transactions, and stops at the first failure.

    A rejected transaction has no effect, so it is split until a single key remains. That adapts to a
    server with lower limits, and finds the key that is denied or invalid.
    """

    def __init__(
        self, kv: KvnodeClient, items: Sequence[Item], advance: Callable[[int], None]
    ) -> None:
        self._kv = kv
        self._items = items
        self._advance = advance
        self._written = 0
        self.indexes: set[int] = set()
        """The indexes of the acknowledged writes. Consul reports none."""
        self._ops_max = TXN_OPS_MAX
        """Lowered after a rejection, so that later batches are split before they are sent."""

    async def run(self) -> None:
        """Write all items."""
        singles: list[Item] = []
        batchable: list[Item] = []
        for item in self._items:
            (batchable if _is_batchable(item) else singles).append(item)
        await self._write_concurrently(([item] for item in singles), CONCURRENT_WRITES)
        await self._write_concurrently(batches(batchable), CONCURRENT_BATCHES)

    async def _write_concurrently(self, pending: Iterator[list[Item]], workers: int) -> None:
        async def work() -> None:
            for batch in pending:
                await self._write(batch)

        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(workers):
                    group.create_task(work())
        except ExceptionGroup as failed:
            raise failed.exceptions[0] from None

    async def _write(self, batch: list[Item]) -> None:
        try:
            is_written = await self._try_transaction(batch)
            if not is_written and len(batch) == 1:
                await self._put(batch[0])
        except KvnodeError as error:
            self._report(batch, error)
            raise
        if is_written or len(batch) == 1:
            self._written += len(batch)
            self._advance(len(batch))
        else:
            await self._write(batch[: len(batch) // 2])
            await self._write(batch[len(batch) // 2 :])

    async def _put(self, item: Item) -> None:
        query = make_query(flags=item.flags or None)
        reply = await self._kv.requester.request(
            "PUT", kv_path(item.key), query, body=item.value, once=True
        )
        parse_boolean(reply.body)  # raises if the response is from another kind of server
        self._record(reply)

    def _record(self, reply: Reply) -> None:
        if index := index_of(reply):
            self.indexes.add(index)

    async def _try_transaction(self, batch: list[Item]) -> bool:
        """Commit a batch. Return False if it certainly had no effect and needs smaller requests."""
        if len(batch) > self._ops_max or not _is_batchable(batch[0]):
            return False
        try:
            self._record(await _commit(self._kv, batch))
        except TransactionFailed:
            return False
        except BadRequest:
            self._ops_max = min(self._ops_max, (len(batch) + 1) // 2 if len(batch) > 1 else 0)
            return False
        return True

    def _report(self, batch: list[Item], error: KvnodeError) -> None:
        subject = batch[0].key if len(batch) == 1 else f"the batch that starts at {batch[0].key}"
        outcome = "may have been, too" if is_outcome_unknown(error) else "was not"
        # "At least", because other requests are still in flight.
        count = f"at least {self._written} of {len(self._items)}"
        print_message(f"{count} keys were imported; {subject} {outcome}")
