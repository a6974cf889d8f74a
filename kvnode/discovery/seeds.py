"""Puts seeds, the addresses that discovery yields, in order. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

from kvnode.net.addresses import Address

SEEDS_MAX = 256
"""Bound on one answer; a Service with more pods is not one of kvnode."""

_DIGITS = re.compile(r"(\d+)")


def natural_key(text: str) -> tuple[tuple[int, str], ...]:
    """Sort key with numbers as numbers: ``kvnode-2`` before ``kvnode-10``."""
    return tuple(
        (int(part), "") if part.isdigit() and part.isascii() else (-1, part)
        for part in _DIGITS.split(text)
        if part
    )


def in_order(seeds: Iterable[Address]) -> list[Address]:
    """Sort by ordinal, drop repetitions, keep at most ``SEEDS_MAX``.

    Name servers answer in random order; the same set of pods must always give the same list.
    """
    return sorted(set(seeds), key=lambda seed: (natural_key(str(seed)), seed))[:SEEDS_MAX]
