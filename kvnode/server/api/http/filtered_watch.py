"""Applies a token's ACLs to the watch of a blocking query."""

from kvnode.server.api.auth.audit import Caller
from kvnode.server.api.auth.enforcer import AccessControl
from kvnode.server.api.http.operations import ChangedSince, Listing, WatchCondition
from kvnode.server.core.acl.filtered_store import reads_all_below
from kvnode.server.core.store.readable import ReadableStore


def filtered_watch(access: AccessControl, caller: Caller, watch: WatchCondition) -> WatchCondition:
    """Return a watch that wakes on every change, but reports only changes that the token may read."""

    def has_changed(_unfiltered: ReadableStore, changed_since: ChangedSince) -> bool | Listing:
        store = access.store(caller.secret, caller.address)

        def visibly_changed_since(index: int, prefix: bytes) -> bool | None:
            """Return None (unknown) if the prefix has hidden keys, because their changes must not count."""
            return changed_since(index, prefix) if reads_all_below(store, prefix) else None

        return watch.has_changed(store, visibly_changed_since)

    return watch._replace(has_changed=has_changed, recheck=True)
