"""The key that marks a migration from Consul as unfinished.

The restore writes the key, and ``kvnode migrate finish`` deletes it. In between, the holders of the restored
sessions may still renew them at Consul, so the leader starts a session's timer only with its first renewal
here, and a repeated restore may replace the keys. The key has no effect on applying entries.
"""

from typing import Final

from kvnode.server.core.store.encoding.records import KV, decode_key, find
from kvnode.server.core.store.engine import Row
from kvnode.server.core.store.store import Store

MIGRATION_KEY: Final = b"kvnode/migrating"
MIGRATION_VALUE: Final = b"When all clients have left Consul, run: kvnode migrate finish"
NOT_MIGRATING: Final = (
    "The migration is over, or this cluster's keys did not come from one. To discard them and start "
    "again, see Migrate again in docs/migrating/consul.md"
)
_MARKER_ROW: Final = KV + MIGRATION_KEY


def is_marker(row: Row) -> bool:
    """Whether a row is the marker or a copy of it. Restoring it would suspend session expiry again."""
    return row[0] == _MARKER_ROW and decode_key(*row).value == MIGRATION_VALUE


def migration_index(store: Store) -> int:
    """Return the index up to which sessions are from an unfinished migration, or 0 if there is none.

    A key that a client has written since the restore does not count, nor does one with another value.
    """
    if not store.restored_index:
        return 0
    marker = find(store.engine.get, _MARKER_ROW, decode_key)
    if marker is None or marker.modify_index > store.restored_index:
        return 0
    return marker.modify_index if marker.value == MIGRATION_VALUE else 0
