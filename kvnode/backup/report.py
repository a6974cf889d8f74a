"""The options, the result and the errors of a restore."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from kvnode.backup.archive.omissions import Omission
from kvnode.errors import KvnodeError
from kvnode.store.view import View

RESTORED_KEY: Final = b"kvnode/restored"
"""Written by a restore with ``once``, at the same index as the restored keys."""

AclOutcome = Literal["none", "kept", "restored", "replaced", "left out"]
"""``none``: the archive has no ACLs. ``kept``: the cluster has its own, and the archive's were not used.
``restored``: they were added to a cluster that had only management tokens. ``replaced``: they replaced the
cluster's. ``left out``: the cluster's feature level does not support ACLs."""


class RestoreOptions(NamedTuple):
    """The choices of the client that requests a restore."""

    once: str | None = None
    """Restore only if the cluster has no keys, and store this string at ``RESTORED_KEY``."""
    replace_acls: bool = False
    bump_index: int = 0
    """Added to the archive's index, to cover the indexes that clients saw after the archive was saved."""

    @property
    def marker(self) -> tuple[bytes, ...]:
        """The name and the value of the key that ``once`` adds; empty without ``once``."""
        return () if self.once is None else (RESTORED_KEY, self.once.encode())

    def require_no_keys(self, view: View) -> None:
        """Raise ``ClusterHasKeys`` if ``once`` is set and the cluster has keys."""
        if self.once is not None and view.meta.count:
            raise ClusterHasKeys(view.meta.count)


class RestoreReport(NamedTuple):
    """The result of a restore that took effect."""

    index: int  # type: ignore[assignment]  # a field, not tuple.index
    is_atomic: bool
    """False below feature level 2, where only keys and sessions take effect at ``index``."""
    acls: AclOutcome
    skipped: tuple[Omission, ...]
    warnings: tuple[str, ...]


class RestoreFailed(KvnodeError):
    """A restore was abandoned. The message states whether anything has changed."""

    is_partial = False
    """Whether a part of the archive may have been restored."""


class ClusterHasKeys(RestoreFailed):
    """A restore with ``once`` found keys in the cluster."""

    def __init__(self, count: int, outcome: str = "nothing was restored") -> None:
        """Report ``count`` keys."""
        super().__init__(f"the cluster holds {count} keys already; {outcome}")
        self.count = count
