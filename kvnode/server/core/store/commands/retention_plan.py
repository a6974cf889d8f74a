"""The leader's advice to a trim: the changes to retain beyond the window, and those to evict.

It is separate from ``retention``, which is compiled, because validation reads its annotations.
"""

from typing import Annotated, NamedTuple

from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.encoding.retention import Worth
from kvnode.server.core.store.encoding.validation import Int63, between

WorthNumber = Annotated[int, between(0, len(Worth) - 1)]


@since(Feature.RETENTION)
class RetentionPlan(NamedTuple):
    """The leader's choices for one trim."""

    retain: tuple[tuple[Int63, WorthNumber], ...] = ()
    """The index and worth of each trimmed entry that is retained."""
    evict: tuple[tuple[WorthNumber, Int63], ...] = ()
    """For each worth, the index up to which its entries are evicted."""
    surplus: tuple[Int63, ...] = ()
    """The indexes of further entries to evict. Below feature level 5, those with several keys stay."""
    reach: Int63 = 0
    """The index below which the past is given up."""
    samples: bytes = b""
    """The packed samples of the time that replace the stored ones, or empty to keep those."""
