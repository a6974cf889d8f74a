"""The record of the cluster in which clients last wrote. It decides which of two clusters yields (RC-76).

The data cannot show this, because nodes write too: they register the services of their configuration files,
and they delete keys whose TTL has passed. A recovery keeps the record but changes the cluster's ID.

| Record | Meaning |
|---|---|
| absent | The cluster is older than feature level 4, and has not been recovered since |
| empty | The cluster was never recovered. Clients have used it only if they have written a key |
| a cluster ID | Clients have used that cluster, and no cluster that was recovered from it |
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from kvnode.errors import CorruptLog
from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.commands.base import INTERNAL, applies
from kvnode.server.core.store.encoding.records import MARK_BYTES, PARAMETERS, marked
from kvnode.server.core.store.results import Result

USE_KEY: Final = PARAMETERS + b"use"
_USE_VERSION: Final = 1
BOOTSTRAP_INDEX: Final = 2
"""The index of the entry that sets the feature level of a new cluster. No client's write precedes it."""


@since(Feature.USE_RECORD)
class RecordUse(NamedTuple):
    """Record that clients write to a cluster. Result: True."""

    cluster_id: str


@applies(RecordUse, 28, INTERNAL)
def record_use(batch: Batch, index: int, command: RecordUse) -> Result:
    """Store the ID of the cluster that clients use."""
    body = bytes((_USE_VERSION,)) + command.cluster_id.encode()
    batch.put(USE_KEY, marked(USE_KEY, body), batch.get(USE_KEY))
    return Result(True, index)


def read_use(get: Callable[[bytes], bytes | None]) -> str | None:
    """Return the record that the module describes, or None if it is absent.

    Raises:
        CorruptLog: The record is corrupt or has an unknown version.
    """
    record = get(USE_KEY)
    if record is None:
        return None
    body = record[MARK_BYTES:]
    if record != marked(USE_KEY, body) or body[0] != _USE_VERSION:
        raise CorruptLog("the record of the cluster's use is corrupt or has an unknown format")
    return body[1:].decode()
