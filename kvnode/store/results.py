"""What applying a command gives. Equal on every node, and sent between them."""

from __future__ import annotations

from enum import IntEnum
from typing import Any, NamedTuple

from kvnode.feature_levels import as_written, since
from kvnode.store.encoding.catalog import AnyRecord
from kvnode.store.encoding.records import KVPair


class RefusalReason(IntEnum):
    """Why a command was refused by the state of the data; the numbers are on disk and travel."""

    NOT_A_NUMBER = 1
    OVERFLOW = 2
    NO_SOURCE = 3
    TARGET_EXISTS = 4
    """``Refused.key``: which."""
    SOURCE_LOCKED = 5
    """``Refused.key``: which."""
    TOO_MUCH = 6
    """More than ``KvCopy.keys_max`` or ``KvCopy.bytes_max``."""
    KEY_LENGTH = 7
    """A key would become empty or longer than ``KvCopy.key_bytes_max``. ``Refused.key``: of the source."""
    OTHER_REQUEST = 8
    """The idempotency key was used for another request; ``Refused.number``: at which index."""
    NOT_KEPT = 9
    """The write was executed, but its result was too large to keep; ``Refused.number``: its index."""
    REGISTRY = 10
    """Something is not registered, or unhealthy; ``Refused.key``: the text that says what."""


class Refused(NamedTuple):
    """A result: nothing was changed, and why."""

    reason: int
    number: int = 0
    key: bytes = b""


class TxnErrorReason(IntEnum):
    """Why an operation of a transaction failed; the numbers travel between nodes."""

    UNKNOWN_VERB = 1
    STALE_SET = 2
    STALE_DELETE = 3
    MISSING_SESSION = 4
    """The operation names none."""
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
    """The gets return more than ``Txn.read_bytes_max``."""
    REGISTRY = 14
    """``TxnError.detail``: why a node, service or check cannot be registered."""


@since(reason={TxnErrorReason.REGISTRY: 1})
class TxnError(NamedTuple):
    """One failed operation."""

    op: int
    """Its position, from 0."""
    reason: int
    detail: int | str = 0


@since(1)
class TxnRecord(NamedTuple):
    """A node, service or check that an operation returned."""

    position: int
    """So many pairs were returned before it."""
    record: AnyRecord


@since(records=1)
class TxnOutcome(NamedTuple):
    """What a transaction gave: it took effect exactly if there are no errors."""

    pairs: tuple[KVPair, ...]
    """What the operations returned, in their order; those that only write return no values."""
    errors: tuple[TxnError, ...]
    records: tuple[TxnRecord, ...] = ()

    def as_plain(self) -> tuple[Any, ...]:
        """Return it in the form in which it is written; version 0.1.0 knows no records."""
        return as_written(self) if self.records else self[:2]


Value = bool | int | str | TxnOutcome | Refused | None


class Result(NamedTuple):
    """What applying a command gave. Equal on every node."""

    value: Value
    """The command's answer, see each command."""
    index: int  # type: ignore[assignment]  # a field, not tuple.index
    """The data index at which it was applied, see ``Store.data_index``."""
    modify_index: int = 0
    """Of a command that wrote one key: its ModifyIndex afterwards; lower than ``index`` when the write was
    identical and changed nothing. 0 of all others."""
