"""Chooses the retained writes to evict when they exceed their share.

The subtree that uses the most gives way first (``subtrees``). Size alone would sacrifice a mistaken delete of
5,000 keys to fifty job queues with 1,400 changes each, so that order applies to four groups in turn:

1. Creations up to the index of their gap. They hold no value, and their log is incomplete already. An import
   thus gives way before the edits that followed it.
2. Churn: the other brief writes to keys that are in a gap.
3. The other ordinary writes, unless they use at most a quarter of the share.
4. Large deletes.

A gap outlasts its cause, so the second group may hold only the edits of a quiet subtree. It therefore goes
first only if it would keep an eighth of the ordinary writes. Otherwise it is part of the third.

Choosing means reading the retained changes, so each choice frees an eighth of what it has read. The cost for
each retained change is therefore constant.
"""

from collections.abc import Iterable
from typing import Final

from kvnode.common.scheduling.steps import Steps
from kvnode.server.core.store.commands.retention import EVICTED_ROWS_MAX
from kvnode.server.core.store.encoding.gaps import GapTree
from kvnode.server.core.store.encoding.history import (
    INDEX_MAX,
    REVISION_HEAD,
    change_bytes,
    change_key,
)
from kvnode.server.core.store.encoding.retention import (
    Retention,
    Worth,
    decode_retained,
    decode_retained_key,
    retained_key,
)
from kvnode.server.core.store.engine import Engine, Rows, scan_in_chunks
from kvnode.server.core.store.retention.admission import LARGE_DELETE, LASTING
from kvnode.server.core.store.retention.share import Share
from kvnode.server.core.store.retention.subtrees import EntryChanges, first_to_give_way

_FREED_DIVISOR: Final = 8
_SPARED_DIVISOR: Final = 8
_ORDINARY_DIVISOR: Final = 4
_ROWS_PER_STEP: Final = 8
_CREATIONS: Final = 0
_CHURN: Final = 1
_OTHERS: Final = 2


def by_subtree(
    engine: Engine, state: Retention, gaps: GapTree, share: Share, excess_bytes: int
) -> Steps[list[EntryChanges]]:
    """Return the next writes to evict. A shortage of ``excess_bytes`` frees no more than it needs."""
    by_size = sum(state.rows) <= share.rows
    usages = state.sizes if by_size else state.rows
    limit = share.size if by_size else share.rows
    ordinary = sum(usages) - usages[LARGE_DELETE]
    at_most = excess_bytes if sum(usages) <= limit else sum(usages)
    amount = min(at_most, ordinary // _FREED_DIVISOR + 1)

    creations, churn, others = yield from _read(engine, state, gaps, range(LARGE_DELETE))
    chosen = yield from first_to_give_way(creations, amount, by_size=by_size)
    amount -= _usage(chosen, by_size)
    if _usage(churn, by_size) - amount > ordinary // _SPARED_DIVISOR:
        further = yield from first_to_give_way(churn, amount, by_size=by_size)
        amount -= _usage(further, by_size)
        chosen += further
    else:
        others += churn
    if amount > 0 and usages[LARGE_DELETE] and ordinary <= limit // _ORDINARY_DIVISOR:
        _, _, others = yield from _read(engine, state, gaps, [LARGE_DELETE])
        amount = min(at_most, usages[LARGE_DELETE] // _FREED_DIVISOR + 1)
    further = yield from first_to_give_way(others, amount, by_size=by_size)
    return chosen + further


def _usage(writes: list[EntryChanges], by_size: bool) -> int:
    return sum([write.usage(by_size) for write in writes])


def _read(
    engine: Engine, state: Retention, gaps: GapTree, worths: Iterable[int]
) -> Steps[list[list[EntryChanges]]]:
    """Return the retained writes of some worths in three groups: creations, churn and the others."""
    writes: list[EntryChanges] = []
    ranks: list[int] = []
    for worth in worths:
        for number, (raw, row) in enumerate(_rows(engine, state, worth)):
            _, index, key = decode_retained_key(raw)
            if not writes or writes[-1].index != index:
                writes.append(EntryChanges(index, key, worth))
                ranks.append(_CREATIONS)
            size = decode_retained(raw, row)[0]
            writes[-1].add(key, _size(index, key, size))
            gap = None if worth >= LASTING else gaps.find(key)
            if gap is None:
                ranks[-1] = _OTHERS
            elif size > REVISION_HEAD.size or index > gap.index:
                ranks[-1] = max(ranks[-1], _CHURN)
            if not number % _ROWS_PER_STEP:
                yield
    groups: list[list[EntryChanges]] = [[], [], []]
    for write, rank in zip(writes, ranks, strict=True):
        groups[rank].append(write)
    return groups


def by_age(
    engine: Engine, state: Retention, reach: int, rows: int, size: int
) -> Steps[tuple[tuple[int, int], ...]]:
    """Return the index up to which each worth is evicted.

    That is everything up to ``reach``, and then the oldest changes of the least worth until ``rows`` changes
    and ``size`` bytes are free.
    """
    found: list[tuple[int, int]] = []
    for worth in range(len(Worth)):
        upto = max(reach, state.evicted[worth])
        oldest = _rows(engine, state, worth) if max(rows, size) > 0 else ()
        for count, (raw, row) in enumerate(oldest, 1):
            _, index, key = decode_retained_key(raw)
            if max(rows, size) <= 0:
                break
            rows -= 1
            size -= _size(index, key, decode_retained(raw, row)[0])
            upto = max(upto, index)
            if count >= EVICTED_ROWS_MAX:
                return (*found, (worth, upto))
            if not count % _ROWS_PER_STEP:
                yield
        if state.rows[worth] and state.oldest[worth] <= upto:
            found.append((worth, upto))
    return tuple(found)


def _rows(engine: Engine, state: Retention, worth: int) -> Rows:
    if state.rows[worth]:
        start = retained_key(worth, state.oldest[worth])
        yield from scan_in_chunks(engine.scan, start, retained_key(worth, INDEX_MAX))


def _size(index: int, key: bytes, revision_size: int) -> int:
    return change_bytes(change_key(index, key), revision_size)
