"""The transaction command: several operations in one atomic entry (RC-66). ``txn_apply`` executes it."""

from enum import IntEnum
from typing import Annotated, Final, NamedTuple

from kvnode.server.core.feature_levels import since
from kvnode.server.core.features import Feature
from kvnode.server.core.store.encoding.catalog import AnyRecord
from kvnode.server.core.store.encoding.validation import INT64_MAX, between, one_of

PAIR_OVERHEAD: Final = 64
"""Bytes counted for each returned pair in addition to its key and value."""


class Verb(IntEnum):
    """The type of a transaction operation. The numbers are stored on disk."""

    UNKNOWN = 0
    """Always fails. It occurs only in transactions that are evaluated locally and never proposed."""
    SET = 1
    CAS = 2
    LOCK = 3
    UNLOCK = 4
    GET = 5
    GET_OR_EMPTY = 6
    GET_TREE = 7
    CHECK_INDEX = 8
    CHECK_SESSION = 9
    CHECK_NOT_EXISTS = 10
    DELETE = 11
    DELETE_TREE = 12
    DELETE_CAS = 13


ADDING_VERBS: Final = frozenset({Verb.SET, Verb.CAS, Verb.LOCK})
WRITING_VERBS: Final = frozenset(
    {*ADDING_VERBS, Verb.UNLOCK, Verb.DELETE, Verb.DELETE_TREE, Verb.DELETE_CAS}
)
"""A transaction without any of these verbs is read-only."""


def _is_one_record(value: object) -> bool:
    return isinstance(value, AnyRecord) and sum(part is not None for part in value) == 1


@since(record=Feature.CATALOG_TRANSACTIONS, ttl_ns=Feature.PLAN_TTLS)
class TxnOp(NamedTuple):
    """One operation on keys or on the catalog. Fields that the verb does not use are ignored."""

    verb: Annotated[int, one_of(*(set(Verb) - {Verb.UNKNOWN}))]
    key: bytes
    """The key, or the prefix of a tree."""
    value: bytes = b""
    flags: int = 0
    index: int = 0  # type: ignore[assignment]  # a field, not tuple.index
    session: str = ""
    record: Annotated[AnyRecord, _is_one_record] | None = None
    """A node, service or check to set, get or delete; ``key`` is empty then. Its indexes are ignored."""
    ttl_ns: Annotated[int, between(0, INT64_MAX)] = 0
    """The TTL of a key that is set. Only ``/plan`` uses it."""


@since(hidden=Feature.HIDDEN_KEYS)
class Txn(NamedTuple):
    """Several operations that are applied atomically (RC-66). Result: a ``TxnOutcome``."""

    ops: tuple[TxnOp, ...]
    read_bytes_max: int
    """The transaction fails if its reads return more bytes in total. The proposer sets the limit
    (RC-28).
    """
    as_of: int = 0
    """See ``KvLock.as_of``."""
    hidden: tuple[tuple[bytes, bytes], ...] = ()
    """Key ranges that ``get-tree`` skips because the caller may not read them, sorted and disjoint.

    Each is its first key and the first key after it; an empty end means that the range has no end. Hidden
    keys must not count toward ``read_bytes_max``, or the failure would reveal that they exist.
    """
