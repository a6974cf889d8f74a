"""Finds the counterparts of records whose IDs may differ between the clusters."""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable


def pair_up[T](
    consul: Iterable[T], kvnode: Iterable[T], *keys: Callable[[T], Hashable]
) -> tuple[list[tuple[T, T]], list[T], list[T]]:
    """Pair the records that have equal keys, and try each further key on those that remain.

    Returns:
        The pairs, the records that only Consul has, and those that only kvnode has.
    """
    pairs = []
    for key in keys:
        candidates = defaultdict(list)
        for record in kvnode:
            candidates[key(record)].append(record)
        unpaired = []
        for record in consul:
            if matches := candidates[key(record)]:
                pairs.append((record, matches.pop(0)))
            else:
                unpaired.append(record)
        consul = unpaired
        kvnode = [record for matches in candidates.values() for record in matches]
    return pairs, list(consul), list(kvnode)
