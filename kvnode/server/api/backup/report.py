"""The options, the result and the errors of a restore."""

from typing import Final, Literal, NamedTuple

from kvnode.errors import KvnodeError
from kvnode.server.api.backup.archive.omissions import Omission
from kvnode.server.core.store.admin_log import NOBODY, Author
from kvnode.server.core.store.migration import MIGRATION_KEY, MIGRATION_VALUE
from kvnode.server.core.store.view import View

RESTORED_KEY: Final = b"kvnode/restored"
"""Written by a restore with ``once``, at the same index as the restored keys."""

AclOutcome = Literal["none", "kept", "restored", "replaced"]
"""``none``: the archive has no ACLs. ``kept``: the cluster has its own, and the archive's were not used.
``restored``: they were added to a cluster that had only management tokens. ``replaced``: they replaced the
cluster's."""


class RestoreOptions(NamedTuple):
    """The choices of the client that requests a restore."""

    once: str | None = None
    """Restore only if the cluster has no keys, and store this string at ``RESTORED_KEY``."""
    replace_acls: bool = False
    bump_index: int = 0
    """Added to the archive's index, to cover the indexes that clients saw after the archive was saved."""
    is_migration: bool = False
    """Take over from a running Consul; see ``kvnode.server.api.backup.migration``."""
    if_no_keys: bool = False
    """Restore only if the cluster has no keys. ``once`` implies this."""
    merge_namespaces: bool = False
    """Accept an archive of Consul Enterprise, although that widens its ACL rules to all data."""
    author: Author = NOBODY

    @property
    def requires_no_keys(self) -> bool:
        """Whether existing keys prevent the restore."""
        return self.if_no_keys or self.once is not None

    @property
    def marker(self) -> tuple[bytes, ...]:
        """The name and the value of the key that the restore adds; empty if it adds none."""
        if self.is_migration:
            return MIGRATION_KEY, MIGRATION_VALUE
        return () if self.once is None else (RESTORED_KEY, self.once.encode())

    def require_no_keys(self, view: View) -> None:
        """Raise ``ClusterHasKeys`` if existing keys prevent the restore."""
        if self.requires_no_keys and view.meta.count:
            raise ClusterHasKeys(view.meta.count)


class RestoreReport(NamedTuple):
    """The result of a restore that took effect."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    acls: AclOutcome
    skipped: tuple[Omission, ...]
    warnings: tuple[str, ...]


class RestoreFailed(KvnodeError):
    """A restore was abandoned, and has changed nothing."""


class ClusterHasKeys(RestoreFailed):
    """A restore that requires an empty cluster found keys."""

    def __init__(self, count: int) -> None:
        """Report ``count`` keys."""
        super().__init__(f"the cluster holds {count} keys already; nothing was restored")
