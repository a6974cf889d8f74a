"""Copies or moves a key or a tree. Consul has no such command."""

from collections.abc import Iterator
from contextlib import closing
from typing import NamedTuple

from kvnode.common.scheduling.steps import Steps
from kvnode.common.sensitive import Marks
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import applies
from kvnode.server.core.store.commands.kv_delete import drop_key
from kvnode.server.core.store.commands.kv_put import matches, put_pair
from kvnode.server.core.store.commands.permissions import (
    Access,
    Permission,
)
from kvnode.server.core.store.commands.sensitive import add_marks, mark_name, read_marks
from kvnode.server.core.store.encoding.records import (
    KV,
    Cause,
    KVPair,
    decode_key,
    key_range,
    ttl_of,
)
from kvnode.server.core.store.engine import RowSource
from kvnode.server.core.store.results import RefusalReason, Refused, Result


class _Source(NamedTuple):
    """One key to copy, and its destination."""

    key: bytes
    record: bytes
    pair: KVPair
    target: bytes


class KvCopy(NamedTuple):
    """Copy or move a key or a tree atomically.

    Result: the number of keys, False if ``cas`` did not match, or ``Refused``. All keys are read before
    any is written, so source and target may overlap. The value, flags and TTL are copied, and the TTL
    restarts. Locks are not copied. The copy of a sensitive key is marked too.
    """

    source: bytes
    target: bytes
    tree: bool
    """Treat ``source`` and ``target`` as prefixes."""
    move: bool
    """Delete the source. The command fails if a source key is locked."""
    overwrite: bool
    """Allow existing target keys, which otherwise fail the command. An overwritten key keeps its lock."""
    cas: int | None
    """Compare-and-set condition on the target of a single-key copy. It implies ``overwrite``."""
    keys_max: int
    bytes_max: int
    key_bytes_max: int
    """Limits on the number of keys, their total size and the key length. The proposer sets them (RC-28)."""


def _to_copy(command: KvCopy, _source: RowSource) -> Iterator[Permission]:
    if command.tree:  # the copy reveals the names of the keys
        yield Permission("key", Access.LIST, command.source)
    access = Access.WRITE if command.move else Access.READ
    yield Permission("key", access, command.source, below=command.tree)
    yield Permission("key", Access.WRITE, command.target, below=command.tree)


@applies(
    KvCopy,
    33,
    _to_copy,
    extents=lambda copy: [(copy, key_range(KV, copy.source), 1)] if copy.tree else [],
    result_bytes=lambda copy: copy.key_bytes_max,
    adds_data=True,
    sets_keys=True,
    idempotent=True,
)
def copy_keys(batch: Batch, index: int, command: KvCopy) -> Steps[Result]:
    """Copy or move all selected keys, or change nothing and return the reason."""
    if (result := (yield from batch.apply_precomputed(index, command))) is not None:
        return result
    sources = yield from _sources(batch, command)
    if isinstance(sources, Refused):
        return Result(sources, index)
    if not sources:
        return Result(Refused(RefusalReason.NO_SOURCE), index)
    rejection = _check_sources(sources, command)
    if rejection is not None:
        return Result(rejection, index)
    moved_keys = {source.key for source in sources} if command.move else set()
    if command.cas is not None:
        if not matches(command.cas, batch.pair(sources[0].target)[1]):
            return Result(False, index)
    elif not command.overwrite:
        for source in sources:
            if source.target not in moved_keys and batch.get(KV + source.target) is not None:
                return Result(Refused(RefusalReason.TARGET_EXISTS, 0, source.target), index)
            yield
    if (rejection := (yield from _inherit_marks(batch, command, sources))) is not None:
        return Result(rejection, index)
    cause = Cause.MOVE if command.move else Cause.COPY
    if command.move:
        for source in sources:
            drop_key(batch, index, source.key, source.record, Cause.MOVE)
            yield
    for source in sources:
        _write_copy(batch, index, source, cause)
        yield
    return Result(len(sources), index)


def _sources(batch: Batch, command: KvCopy) -> Steps[list[_Source] | Refused]:
    """Read the keys to copy, in byte order. Stop with ``Refused`` as soon as a limit is exceeded."""
    source, target = command.source, command.target
    found: list[_Source] = []
    if not command.tree:
        old, pair = batch.pair(source)
        if old is not None and pair is not None:
            found.append(_Source(source, old, pair, target))
        return found
    bytes_left = command.bytes_max
    with closing(batch.scan(*key_range(KV, source))) as rows:
        for raw, old in rows:
            key = raw[1:]
            bytes_left -= len(raw) + len(old)
            # Both limits have the same error, because nodes can reach them in a different order.
            if bytes_left < 0 or len(found) >= command.keys_max:
                return Refused(RefusalReason.TOO_MUCH)
            found.append(_Source(key, old, decode_key(raw, old), target + key[len(source) :]))
            yield
    return sorted(found)  # a batch scan returns the batch's own writes first


def _check_sources(sources: list[_Source], command: KvCopy) -> Refused | None:
    for source in sources:
        if not 0 < len(source.target) <= command.key_bytes_max:
            return Refused(RefusalReason.KEY_LENGTH, 0, source.key)
        if command.move and source.pair.session:
            return Refused(RefusalReason.SOURCE_LOCKED, 0, source.key)
    return None


def _inherit_marks(batch: Batch, command: KvCopy, sources: list[_Source]) -> Steps[Refused | None]:
    """Mark the copies of sensitive keys. There are no marks below their feature level."""
    marks = read_marks(batch)
    if not marks.names:
        return None
    wanted = (
        marks.moved(mark_name(command.source), mark_name(command.target))
        if command.tree
        else Marks()
    )
    covered, keys = marks | Marks(wanted.names - {""}), []
    for source in sources:
        if marks.covers(mark_name(source.key)) and not covered.covers(mark_name(source.target)):
            keys.append(mark_name(source.target))
        yield
    return add_marks(batch, marks, marks.lacking(wanted, keys))


def _write_copy(batch: Batch, index: int, source: _Source, cause: Cause) -> None:
    old, former = batch.pair(source.target)
    new_pair = source.pair._replace(
        key=source.target,
        create_index=index,
        modify_index=index,
        lock_index=0,
        session="",
    )
    if former is not None:
        new_pair = new_pair._replace(
            create_index=former.create_index,
            lock_index=former.lock_index,
            session=former.session,
        )
    ttl = ttl_of(source.record)
    put_pair(batch, new_pair, former, old, cause, 0 if ttl is None else ttl[1])
