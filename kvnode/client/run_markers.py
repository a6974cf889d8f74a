"""Recognizes the keys in which ``kvnode lock --once-per`` records a run. They are not configuration."""

import re
from typing import TYPE_CHECKING, Final

from kvnode.client.results import KVPair

if TYPE_CHECKING:
    from kvnode.common.formats import Item

RUN_MARKER: Final = ".last-run"
SEAL: Final = ", at index "
"""Precedes a marker's own ``create_index`` in its value."""
_VALUE: Final = re.compile(rb"on \S* at \d{4}-\d\d-\d\d \d\d:\d\d:\d\d ")


def has_marker_name(key: str) -> bool:
    """Whether a key is named like a marker."""
    return key.rpartition("/")[2] == RUN_MARKER


def is_run_marker(pair: KVPair | Item) -> bool:
    """Whether a key is a marker or a copy of one. The value tells, because most reads omit the TTL."""
    return has_marker_name(pair.key) and bool(pair.ttl or _VALUE.match(pair.value))


def is_live(marker: KVPair) -> bool:
    """Whether a marker, read with its TTL, blocks its job. A run writes it twice, to add the index."""
    _, is_sealed, index = marker.value.decode(errors="replace").rpartition(SEAL)
    is_original = index == str(marker.create_index) and marker.modify_index > marker.create_index
    return bool(marker.ttl) and (is_original or not is_sealed)
