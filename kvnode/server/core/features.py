"""The features that need a feature level; see ``kvnode.server.core.feature_levels``.

A feature at or below the level floor stays here for as long as stored data depends on it: its level decides
how an old entry is applied, or which fields a record omits.
"""

# ruff: noqa: PIE796  # ``Feature.__new__`` gives each member its own value

from enum import Enum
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
    8: "0.10.0",
    9: "0.11.0",
}
"""The first release that supports each level."""


class Feature(Enum):
    """Something that versions below ``level`` cannot read or would handle differently."""

    level: int

    def __new__(cls, level: int) -> Feature:
        """Number the members, because members with equal values would be aliases."""
        feature = object.__new__(cls)
        feature._value_ = len(cls.__members__)
        feature.level = level
        return feature

    UPGRADES = 1
    ACLS = 1
    CATALOG_TRANSACTIONS = 1
    CHECK_OPTIONS = 1
    LIMITED_TRIM = 1

    ATOMIC_RESTORE = 2
    """A restore stages every kind of record, and may move its keys in steps."""
    BACKUP_TIME = 2
    HISTORY_DETAILS = 2
    RANGE_TRIM = 2
    """A trim of the history deletes ranges."""
    MORE_CHECK_TYPES = 2
    SCOPED_IDEMPOTENCY = 2
    HIDDEN_KEYS = 2
    QUERY_INDEX = 2
    """Below it, a write of a prepared query advances the ACL index."""

    QUOTAS = 3
    SNAPSHOT_OFFERS = 3
    """The file of a received snapshot holds a marker instead of the data."""

    USE_RECORD = 4
    FORMER_OWNER_INDEX = 4
    """A service's index advances whenever one of its instances loses a check."""
    ROOT_TOMBSTONE = 4
    """Below it, the empty prefix gets no tombstone, so a list can fall back to an older index."""
    BATCHES = 4
    RETENTION = 4
    CLUSTER_NODE = 4
    OIDC = 4

    CONFIRMED_PROBES = 5
    SUBTREE_RETENTION = 5
    """A trim can evict any retained write, and records its gaps by folder."""
    SHARED_IDS = 5
    SESSION_PROTECTION = 5

    FOLDER_GAPS = 6
    ID_CONFLICTS = 6
    CLEAN_TAKEOVER = 6
    """An instance that takes over a shared ID does not inherit the output of failed checks."""
    INITIAL_CLUSTER_ADDRESS = 6
    """The node ``_cluster`` is created with a server's address."""

    SESSION_CREATORS = 7
    CLIENT_LIMITS = 7

    REMOTE_CHECKS = 8
    """A check records that a caller on another host has registered it."""
    KEY_DEADLINES = 8
    """A key's TTL has a countdown, so that it outlasts the leader."""
    EARLIER_INSTANCES = 8
    """An instance that may still run stays under another ID when one at another address takes its ID."""
    VALUE_EXPIRY = 8
    """The history erases a value ``history_keep_s`` after it was replaced or deleted."""
    MOVED_PURGE = 8
    """A purge also erases values under the other names of moved keys."""
    ADMIN_LOG = 8
    """Administrative changes are recorded with their authors."""

    ID_MAINTENANCE = 9
    """Maintenance that a third party enables covers every instance that has or takes the service ID."""
    TOKEN_NAMES = 9
    """A token has a name, and an auth method has a format for the names of its tokens."""
    MIXED_METHOD_CONFIGS = 9
    """The configuration of an auth method may have the empty fields of other types."""
    CLUSTER_TIME = 9
    """The log has marks of a count of time, by which keys and old values expire."""
    PROTECTIONS = 9
    """The store records how the cluster protects its data."""
    SENSITIVE_MARKS = 9
    """Keys and folders can be marked as sensitive, and copies inherit the marks."""
    APPLIED_KEYS = 9
    """The store records the keys of each apply, so that a plan detects drift."""
    PLAN_TTLS = 9
    """The writes of a saved plan may have TTLs."""
    NAMED_WAITERS = 9
    """The leader lists the sessions that wait for locks."""
