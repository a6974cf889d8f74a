"""The read-only interface that the store and its ACL-filtered views share."""

from abc import abstractmethod
from collections.abc import Callable
from contextlib import closing
from itertools import islice

from kvnode.common.scheduling.steps import finish
from kvnode.server.core.store.batch import Batch
from kvnode.server.core.store.cache.read_cache import DataVersion, ReadCache
from kvnode.server.core.store.catalog_reads import CatalogReader
from kvnode.server.core.store.commands import cluster, history, idempotency, txn_apply
from kvnode.server.core.store.commands.txn import Txn
from kvnode.server.core.store.encoding.catalog import NODE_INDEX, SERVICE_INDEX
from kvnode.server.core.store.encoding.history import Stamp
from kvnode.server.core.store.encoding.records import (
    DELAYS,
    IDEMPOTENCY_COUNT,
    KV,
    SESSIONS,
    TTLS,
    KVPair,
    Meta,
    Session,
    decode_delay,
    decode_key,
    decode_session,
    find,
    key_range,
    named,
)
from kvnode.server.core.store.encoding.ttls import KeyTtl, decode_ttl
from kvnode.server.core.store.engine import ReadableEngine, Track, untracked
from kvnode.server.core.store.past import Past, Revisions
from kvnode.server.core.store.results import TxnOutcome
from kvnode.server.core.store.view import View


def _services_index(catalog: CatalogReader) -> int:
    return catalog.index(NODE_INDEX, SERVICE_INDEX)


class ReadableStore:
    """Read access to the replicated state on this node.

    ``Store`` adds the write path, and ``acl.filtered_store`` hides the rows that a token may not read.
    Request handlers receive this type. The class does not use ``ABCMeta``, which would slow down the
    ``isinstance`` checks of every request; mypy enforces the abstract members.

    Attributes:
        viewer: Identifies the token and the version of the ACLs that filter the rows. Cached responses are
            shared only between equal viewers. Empty if nothing is filtered.
        cache: The read cache, which all viewers share.
    """

    __slots__ = ("_versions", "cache", "viewer")

    def __init__(self, viewer: str, cache: ReadCache) -> None:
        self.cache = cache
        self.viewer = viewer
        self._versions: dict[str, tuple[Meta, DataVersion]] = {}

    @property
    @abstractmethod
    def engine(self) -> ReadableEngine:
        """The source of all rows."""

    @property
    @abstractmethod
    def meta(self) -> Meta:
        """The counters and indexes at ``applied_index``."""

    @property
    @abstractmethod
    def restored_index(self) -> int:
        """The index of the last restore, or 0. No read reports a lower index."""

    @abstractmethod
    def events(self) -> tuple[cluster.UserEvent, ...]:
        """Return the most recent user events, oldest first."""

    @abstractmethod
    def view(self, track: Track = untracked) -> View:
        """Open a point-in-time view for a long read. The caller must close it."""

    # --- positions -------------------------------------------------------------------------

    @property
    def applied_index(self) -> int:
        """Log index of the last applied entry; 0 before the first. Compare it only with Raft's indexes."""
        return self.meta.applied_index

    @property
    def data_index(self) -> int:
        """Index of the last applied entry as clients see it.

        Records, results, changes and the history use data indexes. They equal log indexes until a restore
        raises them above the indexes of its archive (``Meta.index_offset``).
        """
        return self.meta.data_index

    @property
    def data_version(self) -> DataVersion:
        """The current version of the whole store."""
        return named(DataVersion, (self.meta.data_index, self.viewer, ""))

    @property
    def catalog_version(self) -> DataVersion:
        """The current version of the catalog."""
        return self._version_of("registry", CatalogReader.newest_index)

    @property
    def services_version(self) -> DataVersion:
        """The current version of the nodes and services, without their checks."""
        return self._version_of("services", _services_index)

    def _version_of(self, rows: str, index_of: Callable[[CatalogReader], int]) -> DataVersion:
        """Return the version of a part of the catalog, which is read once per state of the store."""
        meta, known = self.meta, self._versions.get(rows)
        if known is None or known[0] is not meta:  # every change replaces the meta record
            version = DataVersion(index_of(self.catalog()), self.viewer, rows)
            known = self._versions[rows] = (meta, version)
        return known[1]

    @property
    def sessions_version(self) -> DataVersion:
        """The current version of the sessions."""
        return DataVersion(self.session_index(), self.viewer, "sessions")

    def kv_index(self) -> int:
        """Return the index of the last change to any key, or 0. Responses report at least 1."""
        return self.meta.kv_index

    def session_index(self) -> int:
        """Return the index at which a session was last created or destroyed, or 0."""
        return self.meta.session_index

    def key_index(self, pair: KVPair) -> int:
        """Return the index that a read of this key reports."""
        return max(pair.modify_index, self.restored_index)

    # --- reading ---------------------------------------------------------------------------

    def count(self) -> int:
        """Return the number of keys, in constant time."""
        return self.meta.count

    def get(self, key: bytes) -> KVPair | None:
        """Return a key, or None."""
        raw = KV + key  # ``find`` is inlined on this hot path
        record = self.engine.get(raw)
        return None if record is None else decode_key(raw, record)

    def ttl(self, key: bytes) -> tuple[int, int] | None:
        """Return the start index and nanoseconds of a key's TTL, or None if it is missing or has no TTL."""
        ttl = find(self.engine.get, TTLS + key, decode_ttl)
        return None if ttl is None else (ttl.since, ttl.ttl_ns)

    def ttls(self, *, after: bytes = b"", limit: int | None = None) -> list[tuple[bytes, KeyTtl]]:
        """Return the keys above ``after`` that have a TTL, in byte order."""
        return [(raw[1:], decode_ttl(raw, row)) for raw, row in self._rows(TTLS, after, limit)]

    def session(self, session_id: str) -> Session | None:
        """Return a session, or None. The ID may be any string."""
        raw = SESSIONS + session_id.encode("utf-8", "surrogateescape")
        return find(self.engine.get, raw, decode_session)

    def sessions(self, *, after: str = "", limit: int | None = None) -> list[Session]:
        """Return the sessions with an ID above ``after``, in ID order."""
        rows = self._rows(SESSIONS, after.encode("ascii"), limit)
        return [decode_session(raw, record) for raw, record in rows]

    def _rows(self, table: bytes, after: bytes, limit: int | None) -> list[tuple[bytes, bytes]]:
        """Return the rows of a table above the key ``after``, or from the start if it is empty."""
        start, stop = key_range(table, b"")
        with closing(self.engine.scan(start + after + b"\0" if after else start, stop)) as rows:
            return list(islice(rows, limit))

    def lock_delay(self, key: bytes) -> tuple[int, int] | None:
        """Return the start index and nanoseconds of a key's lock-delay, or None.

        The store has no clock, so the caller must decide whether the delay has elapsed.
        """
        return find(self.engine.get, DELAYS + key, decode_delay)

    def idempotency_key_count(self) -> int:
        """Return the number of stored idempotency keys."""
        return idempotency.decode_count(self.engine.get(IDEMPOTENCY_COUNT))[0]

    def catalog(self) -> CatalogReader:
        """Return a reader for the catalog."""
        return CatalogReader(self.engine)

    def evaluate(self, command: Txn) -> TxnOutcome:
        """Evaluate a transaction on the current state, and discard its writes."""
        batch = Batch(self.engine, self.meta)
        return finish(txn_apply.evaluate(batch, self.meta.data_index + 1, command))

    # --- history ---------------------------------------------------------------------------

    def history_floor(self) -> int:
        """Return the index above which every change is recorded (see ``history.floor``)."""
        return history.floor(self.meta)

    def changes(
        self,
        since: history.Position,
        prefix: bytes = b"",
        *,
        rows_max: int = 1000,
        bytes_max: int = 512 * 1024,
    ) -> history.Changes:
        """Return the changes under a prefix after ``since``, in order (see ``history.changes``)."""
        return history.changes(self.engine, self.meta, since, prefix, rows_max, bytes_max)

    def history(self, key: bytes, *, limit: int, bytes_max: int) -> Revisions:
        """Return a key's newest revisions, see ``Past.revisions``."""
        return self.past().revisions(key, limit, bytes_max)

    def past(self) -> Past:
        """Return a reader of the past, which is valid until the store changes."""
        return Past(self.engine, self.meta)

    def as_of(self, key: bytes, index: int) -> KVPair | None:
        """Return a key as it was at an index, or None. Raises ``Compacted`` if that is unknown."""
        past = self.past()
        record = past.record(key, past.at_index(index))
        return decode_key(KV + key, record) if record else None

    def stamp_at(self, index: int) -> Stamp | None:
        """Return the time and author of an entry that changed a key, see ``history.stamp_at``."""
        return history.stamp_at(self.engine, self.meta, index)

    def first_stamp_from(self, index: int) -> Stamp | None:
        """Return the stamp of the first change of a key at or after an index, if the history has it."""
        return history.first_stamp_from(self.engine, self.meta, index)

    # --- cluster settings ------------------------------------------------------------------

    def autopilot(self) -> cluster.AutopilotConfiguration | None:
        """Return the autopilot configuration, or None if it was never set."""
        return cluster.read_autopilot(self.engine)

    def level(self) -> int:
        """Return the cluster's feature level."""
        return cluster.read_level(self.engine.get)
