"""The features that need a feature level; see ``kvnode.feature_levels``.

``python -m kvnode.features PAGE`` rewrites the table of levels in the manual's page on versions.
"""

# ruff: noqa: PIE796  # ``Feature.__new__`` gives each member its own value

from __future__ import annotations

import re
import sys
from enum import Enum
from pathlib import Path
from typing import Final

RELEASES: Final = {
    0: "0.1.0",
    1: "0.2.0",
    2: "0.3.0",
    3: "0.4.0",
    4: "0.5.0",
    5: "0.6.0",
    6: "0.7.0",
    7: "0.8.0",
}
"""The first release that supports each level."""
_NOTHING: Final = "nothing that clients notice"


class Feature(Enum):
    """Something that versions below ``level`` cannot read or would handle differently.

    ``summary`` is its entry in the manual. Features that users do not notice have none.
    """

    level: int
    summary: str

    def __new__(cls, level: int, summary: str = "") -> Feature:
        """Number the members, because members with equal values would be aliases."""
        feature = object.__new__(cls)
        feature._value_ = len(cls.__members__)
        feature.level, feature.summary = level, summary
        return feature

    UPGRADES = 1
    ACLS = 1, "ACLs; prepared queries"
    LEASE_READS = 1, "lease reads"
    CATALOG_TRANSACTIONS = 1, "catalog writes in transactions"
    CHECK_OPTIONS = 1, "check thresholds, `DisableRedirects`, `TLSServerName` and `TCPUseTLS`"
    SPACE_QUERY = 1
    POD_VALUES = 1
    PRECOMPUTATION = 1
    """Members prepare large commands and restores ahead, and allow a forwarded large delete extra time."""
    LIMITED_TRIM = 1

    ATOMIC_RESTORE = 2, "[atomic restores](#backups-and-restores-across-versions)"
    """A restore stages every kind of record, and may move its keys in steps."""
    BACKUP_TIME = 2, "the replicated backup time"
    HISTORY_DETAILS = 2, "times, authors and purges in the history"
    RANGE_TRIM = 2
    """A trim of the history deletes ranges. Older versions would not finish it after a crash."""
    MORE_CHECK_TYPES = 2, "gRPC, UDP, HTTP/2 ping and alias checks"
    UNREACHABLE_CHECK = 2, "`node_unreachable_s`"
    """An older leader would never remove the check ``_node_unreachable``."""
    READ_ONLY_POLICY = 2, "`builtin/global-read-only`"
    """Before 0.3.0, a token with this policy gets no permission from it."""
    LOGIN_EXTENSIONS = 2, "`BindType: policy`; `BoundAudiences` in a Kubernetes auth method"
    """Before 0.3.0, a login that uses either option fails."""
    SCOPED_IDEMPOTENCY = 2, "idempotency keys per caller"
    HIDDEN_KEYS = (
        2,
        "not counting hidden keys toward `txn_read_bytes_max` in a transaction that writes",
    )
    QUERY_INDEX = 2
    """Before it, a write of a prepared query advances the ACL index."""
    POD_REPORTS = 2
    WIDE_SNAPSHOT_WINDOW = 2

    QUOTAS = 3, "quotas"
    SNAPSHOT_OFFERS = 3, "catching up on a volume that has no space for a second copy of the data"
    COMPRESSED_SNAPSHOTS = 3
    RELAYED_RESTORE_CHECK = 3
    CLOCK_COMPARISON = 3
    FORK_CHECK = 3
    STANDINGS = 3
    """Nodes of different clusters may query each other on the ask lane (RC-76)."""

    USE_RECORD = (
        4,
        "a record of whether clients have "
        "[used the cluster](../operations/disaster-recovery.md#two-clusters)",
    )
    FORMER_OWNER_INDEX = 4, "waking blocking queries when a check moves to another owner"
    """A service's index advances whenever one of its instances loses a check."""
    ROOT_TOMBSTONE = 4, "a higher index after all keys are deleted"
    """Before it, the empty prefix gets no tombstone, so a list can fall back to an older index."""
    BATCHES = 4, "[atomic batches](api/transactions.md#batches) of keys"
    RETENTION = (
        4,
        "a [longer history](api/history.md#retention) for keys that change rarely",
    )
    CLUSTER_NODE = (
        4,
        "services and sessions that [belong to the cluster](../concepts/cluster-address.md)",
    )
    NAMESAKE_QUERY = 4
    OIDC = 4, "auth methods of type `oidc`, and people's names in the history"
    POLICY_TEMPLATES = (
        4,
        "your own [policy templates](../operations/teams.md); list claims in `BindVars`",
    )
    """Before 0.5.0, a token that links such a template gets neither its grants nor its deny rules."""
    BURSTS = 4, "cheaper writes of large values"
    """Before 0.5.0, a node reads blob files, but neither purges them nor reclaims their space."""
    REQUESTS_IN_TERM = 4
    """A follower's reads and renewals carry its term, which confirms the leader (RC-33)."""

    CONFIRMED_PROBES = 5, "rejecting outdated results of the cluster's health checks"
    """Servers also repeat each other's probes, and report to the leader which checks they run."""
    PROVIDER_OPTIONS = (
        5,
        "`BindPattern` in binding rules; `UseProxy` and `OIDCSkipUserInfo` in auth methods; explaining a "
        "person's login by its accessor ID",
    )
    """Before 0.6.0, a login ignores `BindPattern`, and so binds the groups that the pattern excludes."""
    CLUSTER_RECORD = 5, "an address and metadata for the node `_cluster`"
    """A leader of an earlier release would not keep them current."""
    SUBTREE_RETENTION = (
        5,
        "[sharing the history](api/history.md#retention) fairly among subtrees",
    )
    """A trim can evict any retained write, and records its gaps by folder."""
    SHORTAGE_REPORTS = (
        5,
        "pausing a follower that is [short of space](disk-space.md#one-server-is-short-of-space)",
    )
    """Followers report a shortage of space, and a full leader asks which voters still accept entries."""
    SHARED_IDS = (
        5,
        "protection for clients that [share an ID](cluster-address.md#shared-ids); checks "
        "without a service that belong to the cluster",
    )
    SESSION_PROTECTION = 5, "checking `acl_protect_sessions` atomically with the write"
    CHECK_RENEWALS = 5
    """A follower asks the leader to restart a check's TTL without a log entry (RC-61)."""
    FOLDER_GAPS = (
        6,
        "listing the [past](api/history.md#retention) of a folder among a queue's folders",
    )

    ID_CONFLICTS = (
        6,
        "rejecting [another team's ID](cluster-address.md#acls) when two registrations race",
    )
    CLEAN_TAKEOVER = 6
    """An instance that takes over a shared ID does not inherit the output of failed checks."""
    INITIAL_CLUSTER_ADDRESS = 6
    """The node ``_cluster`` is created with a server's address."""
    LOCK_QUEUES = 6
    """The leader orders the sessions that wait for a lock."""
    MIGRATION = 6, "[migrating](../migrating/consul.md) from a running Consul"
    """A leader of an earlier release would expire sessions that are still renewed at Consul."""

    LATEST_PROCESS_QUERY = 7
    """A starting node asks the members whether they still hear from an earlier process of it (RC-52)."""
    BOOTSTRAP_REPORTS = 7
    """A server's handshake tells its agents whether a configured management token closes the bootstrap."""
    MEMBERSHIP_QUERY = 7
    """A read replica without a leader asks whether it is still a member (RC-47)."""
    SESSION_CREATORS = 7, "the [creators of sessions](api/sessions.md#creators); `if-no-keys`"
    SETTINGS_QUERY = 7
    """Members report their settings to each other, for ``GET /settings``."""
    USAGE_QUERY = 7
    """Members report their clients to each other, for ``GET /usage/cluster``."""
    CLIENT_LIMITS = 7, "[limits for one token or address](../operations/client-limits.md)"


def with_table(page: str) -> str:
    """Return the page on versions with a current table of levels."""
    rows = ["| Level | Release | Enables |\n|---|---|---|\n"]
    for level in sorted({feature.level for feature in Feature}):
        summaries = [each.summary for each in Feature if each.level == level and each.summary]
        rows.append(f"| {level} | {RELEASES[level]} | {'; '.join(summaries) or _NOTHING} |\n")
    return re.sub(r"\| Level \| Release .*\n(\|.*\n)+", lambda _table: "".join(rows), page)


if __name__ == "__main__":
    path = Path(sys.argv[1])
    path.write_text(with_table(path.read_text()))
