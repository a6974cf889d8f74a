"""Tells each cached list which of its rows a batch has changed.

Changes are derived from the rows that the batch writes, so a command cannot forget to report one. The
instances of a service are identified by their ``BY_NAME`` rows, and also change with their node and their
checks. The list of service names depends on instances and their nodes, but not on checks.
"""

from bisect import bisect_left, insort
from collections.abc import Hashable
from contextlib import closing
from itertools import islice
from typing import Final

from kvnode.server.core.store.encoding.catalog import affects_services, decode_service, fold
from kvnode.server.core.store.encoding.records import (
    BY_NAME,
    BY_SERVICE,
    CHECKS,
    INDEXES,
    KV,
    NODES,
    SERVICES,
    TOMBSTONES,
    TREE_TOMBSTONES,
    key_range,
)
from kvnode.server.core.store.engine import Row, RowSource

PREFIX_BYTES_MAX: Final = 256
"""The longest prefix that can be watched. Each distinct length costs one lookup per written row."""
SERVICE_NAMES: Final = SERVICES
"""The prefix that the list of service names watches. A change is recorded under it by folded name."""
_CHANGE_UNIT_BYTES: Final = 128
"""A longer raw key counts as several changes."""
_SERVICES_PER_NODE_MAX: Final = 256
"""A change to a node with more services discards all lists of instances and names, because finding them
takes too long.
"""
_SERVICE_INDEX: Final = INDEXES + b"service."

_KV: Final = KV[0]
_TOMBSTONES: Final = TOMBSTONES[0]
_TREE_TOMBSTONES: Final = TREE_TOMBSTONES[0]
_NODES: Final = NODES[0]
_SERVICES: Final = SERVICES[0]
_CHECKS: Final = CHECKS[0]
_BY_NAME: Final = BY_NAME[0]
_BY_SERVICE: Final = BY_SERVICE[0]
_INDEXES: Final = INDEXES[0]


class RowWatch:
    """The changes to the rows under a raw key prefix."""

    def __init__(self, owner: Hashable, prefix: bytes, index: int, changes_max: int) -> None:
        """Start at the data index ``index``. ``owner`` is the key of the cache entry."""
        self.owner = owner
        self.prefix = prefix
        self.changed: dict[bytes, int] = {}
        """The index of the last change to each row that must be reread."""
        self.changed_at = index
        self.changes = 0
        """The number of changes since the list was last read."""
        self.changes_max = changes_max
        """After this many changes the watch is lost, so a list that nobody reads stops slowing down
        writes.
        """


class RowWatches:
    """All watches of one store."""

    def __init__(self) -> None:
        self._by_prefix: dict[bytes, dict[RowWatch, None]] = {}
        self._prefixes: list[bytes] = []
        """The keys of ``_by_prefix``, in order."""
        self._lengths: dict[int, dict[int, int]] = {}
        """For each watched table, the number of prefixes of each length."""
        self._lost: dict[RowWatch, None] = {}

    def add(self, watch: RowWatch) -> None:
        """Start a watch."""
        prefix = watch.prefix
        if prefix not in self._by_prefix:
            self._by_prefix[prefix] = {}
            insort(self._prefixes, prefix)
            lengths = self._lengths.setdefault(prefix[0], {})
            lengths[len(prefix)] = lengths.get(len(prefix), 0) + 1
        self._by_prefix[prefix][watch] = None

    def remove(self, watch: RowWatch) -> None:
        """End a watch."""
        prefix = watch.prefix
        del self._by_prefix[prefix][watch]
        if self._by_prefix[prefix]:
            return
        del self._by_prefix[prefix]
        del self._prefixes[bisect_left(self._prefixes, prefix)]
        lengths = self._lengths[prefix[0]]
        lengths[len(prefix)] -= 1
        if not lengths[len(prefix)]:
            del lengths[len(prefix)]
        if not lengths:
            del self._lengths[prefix[0]]

    def note(
        self, written: dict[bytes, bytes | None], index: int, state: RowSource
    ) -> list[RowWatch]:
        """Record a committed batch, and return the watches that are lost. The caller must remove them.

        Args:
            written: The batch's rows; None is a deletion.
            index: The data index of the batch's last entry.
            state: The rows after the batch.
        """
        if not self._by_prefix:
            return []
        has_instances = _BY_NAME in self._lengths
        has_names = _SERVICES in self._lengths
        for raw, record in written.items():
            table = raw[0]
            if table == _KV:
                if record is None and written.get(TOMBSTONES + raw[1:]) is None:
                    self._lose_above(raw)  # it was deleted with a tree
                else:
                    self._change(raw, index)
            elif table == _TOMBSTONES:
                if record is None:  # reaping can lower the index of a list
                    self._lose_above(KV + raw[1:])
            elif table == _TREE_TOMBSTONES:
                self._lose_above(KV + raw[1:])
                self._lose_below(KV + raw[1:])
            else:
                if table in (_NODES, _CHECKS, _BY_NAME):
                    self._change(raw, index)
                if has_instances:
                    self._change_instances(raw, record, index, state)
                if has_names:
                    self._change_names(raw, record, index, state)
        lost = list(self._lost)
        self._lost.clear()
        return lost

    def _change_instances(
        self, raw: bytes, record: bytes | None, index: int, state: RowSource
    ) -> None:
        """Mark the instances that contain a row. A removed instance is marked by its ``BY_NAME`` row."""
        table = raw[0]
        if table == _SERVICES:
            self._change_instance(raw, record, index)
        elif table == _NODES:
            self._change_node(raw[1:], index, state)
        elif table == _BY_SERVICE:  # every change to a check writes this row
            node, service_id, check_id = raw[1:].split(b"\0", 2)
            if service_id:
                service = SERVICES + node + b"\0" + service_id
                self._change_instance(service, state.get(service), index)
            elif affects_services(node.decode(), check_id.decode()):
                self._change_node(node, index, state)
        elif table == _INDEXES and raw.startswith(_SERVICE_INDEX):
            # The index of a service can advance without a change to an instance.
            self._change(BY_NAME + raw[len(_SERVICE_INDEX) :] + b"\0", index)

    def _change_names(self, raw: bytes, record: bytes | None, index: int, state: RowSource) -> None:
        """Mark the service names that depend on a row."""
        table = raw[0]
        if table == _BY_NAME:
            self._change(SERVICE_NAMES + raw[1:].partition(b"\0")[0], index)
        elif table == _SERVICES and record is not None:
            self._change(SERVICE_NAMES + fold(decode_service(raw, record).name), index)
        elif table == _NODES:
            for service in self._services_of(raw[1:], state, SERVICE_NAMES):
                self._change_names(service[0], service[1], index, state)

    def _change_node(self, node: bytes, index: int, state: RowSource) -> None:
        for raw, record in self._services_of(node, state, BY_NAME):
            self._change_instance(raw, record, index)

    def _services_of(self, node: bytes, state: RowSource, watched: bytes) -> list[Row]:
        """Return the services of a node. If it has too many, lose the watches below ``watched`` instead."""
        with closing(state.scan(*key_range(SERVICES, node + b"\0"))) as rows:
            services = list(islice(rows, _SERVICES_PER_NODE_MAX + 1))
        if len(services) > _SERVICES_PER_NODE_MAX:
            self._lose_below(watched)
            return []
        return services

    def _change_instance(self, raw: bytes, record: bytes | None, index: int) -> None:
        if record is not None:
            self._change(BY_NAME + fold(decode_service(raw, record).name) + b"\0" + raw[1:], index)

    def _change(self, raw: bytes, index: int) -> None:
        for watch in self._above(raw):
            watch.changed[raw] = watch.changed_at = index
            watch.changes += 1 + len(raw) // _CHANGE_UNIT_BYTES
            if watch.changes > watch.changes_max:
                self._lost[watch] = None

    def _above(self, raw: bytes) -> list[RowWatch]:
        """Return the watches whose prefix covers a raw key."""
        found: list[RowWatch] = []
        lengths = self._lengths.get(raw[0])
        if lengths is not None:
            for length in lengths:
                watches = self._by_prefix.get(raw[:length]) if length <= len(raw) else None
                if watches is not None:
                    found.extend(watches)
        return found

    def _lose_above(self, raw: bytes) -> None:
        for watch in self._above(raw):
            self._lost[watch] = None

    def _lose_below(self, prefix: bytes) -> None:
        prefixes = self._prefixes
        at = bisect_left(prefixes, prefix)
        while at < len(prefixes) and prefixes[at].startswith(prefix):
            self._lost.update(self._by_prefix[prefixes[at]])
            at += 1
