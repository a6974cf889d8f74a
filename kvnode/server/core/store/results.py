"""The results of commands. They are identical on every node and are sent between nodes."""

from enum import IntEnum
from typing import Any, NamedTuple

from kvnode.server.core.feature_levels import as_written, since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.encoding.catalog import AnyRecord
from kvnode.server.core.store.encoding.records import KVPair


class RefusalReason(IntEnum):
    """Why the state of the data made a command fail. The numbers are stored on disk and sent to peers."""

    NOT_A_NUMBER = 1
    OVERFLOW = 2
    NO_SOURCE = 3
    TARGET_EXISTS = 4
    """``Refused.key`` is the existing key."""
    SOURCE_LOCKED = 5
    """``Refused.key`` is the locked key."""
    TOO_MUCH = 6
    """The copy exceeds ``KvCopy.keys_max`` or ``KvCopy.bytes_max``."""
    KEY_LENGTH = 7
    """A target key would be empty or longer than ``KvCopy.key_bytes_max``. ``Refused.key`` is its
    source.
    """
    OTHER_REQUEST = 8
    """The idempotency key was used for a different request, at index ``Refused.number``."""
    NOT_KEPT = 9
    """The write was executed at index ``Refused.number``, but its result was too large to store."""
    REGISTRY = 10
    """A catalog record is missing, unhealthy or in conflict. ``Refused.key`` is the error message."""
    KEYS_QUOTA = 12
    BYTES_QUOTA = 13
    """``Refused.key`` is the prefix of the exceeded quota, and ``Refused.number`` is its limit."""
    TOO_MANY_MARKS = 14
    """The cluster cannot store more sensitive marks. ``Refused.number`` is the limit."""


@since(
    reason={
        RefusalReason.KEYS_QUOTA: Feature.QUOTAS,
        RefusalReason.BYTES_QUOTA: Feature.QUOTAS,
        RefusalReason.TOO_MANY_MARKS: Feature.SENSITIVE_MARKS,
    }
)
class Refused(NamedTuple):
    """The result of a command that was rejected and changed nothing."""

    reason: int
    number: int = 0
    key: bytes = b""


class TxnErrorReason(IntEnum):
    """Why an operation of a transaction failed. The numbers are sent to peers."""

    UNKNOWN_VERB = 1
    STALE_SET = 2
    STALE_DELETE = 3
    MISSING_SESSION = 4
    """The operation does not specify a session."""
    INVALID_SESSION = 5
    """There is no such session."""
    LOCK_HELD = 6
    LOCK_DELAY = 7
    LOCK_NOT_HELD = 8
    NO_KEY = 9
    KEY_EXISTS = 10
    OTHER_INDEX = 11
    """``TxnError.detail``: the key's ModifyIndex."""
    OTHER_SESSION = 12
    """``TxnError.detail``: the key's session."""
    TOO_LARGE = 13
    """The reads return more than ``Txn.read_bytes_max`` bytes."""
    REGISTRY = 14
    """``TxnError.detail``: why a node, service or check cannot be registered."""


@since(reason={TxnErrorReason.REGISTRY: Feature.CATALOG_TRANSACTIONS})
class TxnError(NamedTuple):
    """One failed operation."""

    op: int
    """The operation's zero-based position."""
    reason: int
    detail: int | str = 0


@since(Feature.CATALOG_TRANSACTIONS)
class TxnRecord(NamedTuple):
    """A node, service or check that an operation returned."""

    position: int
    """The number of pairs that were returned before this record."""
    record: AnyRecord


@since(records=Feature.CATALOG_TRANSACTIONS)
class TxnOutcome(NamedTuple):
    """The result of a transaction. It took effect if and only if there are no errors."""

    pairs: tuple[KVPair, ...]
    """The returned keys, in the order of the operations. Writes return their key without the value."""
    errors: tuple[TxnError, ...]
    records: tuple[TxnRecord, ...] = ()

    def as_plain(self) -> tuple[Any, ...]:
        """Return the tuple to serialize. Empty ``records`` are omitted, as in stored results."""
        return as_written(self) if self.records else self[:2]


Value = bool | int | str | TxnOutcome | Refused | None


class Result(NamedTuple):
    """The result of applying a command. It is identical on every node."""

    value: Value
    """The return value, which each command documents."""
    index: int  # type: ignore[assignment]  # a field, not tuple.index
    """The data index at which the command was applied (see ``Store.data_index``)."""
    modify_index: int = 0
    """For a command that writes one key, the key's resulting ModifyIndex; otherwise 0. It is lower than
    ``index`` if the write was identical and changed nothing.
    """
