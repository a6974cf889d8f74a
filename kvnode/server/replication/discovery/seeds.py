"""Sorts seeds, the addresses that discovery returns."""

import re
from collections.abc import Iterable

from kvnode.common.net.addresses import Address

SEEDS_MAX = 256
"""The maximum number of seeds. A Service with more pods is not a kvnode cluster."""

_DIGITS = re.compile(r"(\d+)")


def natural_key(text: str) -> tuple[tuple[int, str], ...]:
    """Return a sort key that compares digits as numbers, so that ``kvnode-2`` precedes ``kvnode-10``."""
    return tuple(
        (int(part), "") if part.isdigit() and part.isascii() else (-1, part)
        for part in _DIGITS.split(text)
        if part
    )


def in_order(seeds: Iterable[Address]) -> list[Address]:
    """Sort by ordinal, remove duplicates, and keep at most ``SEEDS_MAX``.

    Name servers return records in random order, but the same pods must always give the same list.
    """
    return sorted(set(seeds), key=lambda seed: (natural_key(str(seed)), seed))[:SEEDS_MAX]
