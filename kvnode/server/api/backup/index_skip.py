"""Decides how many indexes a restore skips, so that an index never denotes two changes (RC-81).

The cluster that saved an archive kept issuing indexes, and clients still hold them as feed positions and
fencing tokens. Another cluster cannot recognize them, so it continues above all of them. They are then
older than its history, and a feed that resumes from one gets ``Compacted``.
"""

from collections.abc import Collection
from typing import Final

from kvnode.server.api.backup.archive.container import ArchiveMeta

SKIP_MIN: Final = 10**11
"""More than 100 days of 10,000 writes per second. This part does not depend on any clock."""
SKIP_PER_S: Final = 100_000
"""Added for each second of the archive's age. No cluster sustains this rate, so a second restore of an
archive also continues above the cluster of the first one.
"""
SKIP_MAX: Final = 10**13
"""Keeps indexes far below 2**53, where JSON numbers lose precision."""


def indexes_to_skip(meta: ArchiveMeta, members: Collection[str], index: int, now: float) -> int:
    """Return the number of indexes to skip above the archive's, or 0 if this cluster saved it.

    Args:
        meta: The archive's metadata.
        members: The node IDs of this cluster.
        index: This cluster's current index.
        now: The Unix time.
    """
    if meta.index <= index and any(node_id in members for node_id, _, _ in meta.servers):
        return 0
    age_s = max(0.0, now - meta.saved_at) if meta.saved_at else 0.0
    return min(SKIP_MIN + int(age_s * SKIP_PER_S), SKIP_MAX)
