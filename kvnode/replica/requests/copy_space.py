"""Keeps a leader from accepting a copy that its volume cannot hold (RC-70).

The size of other writes shows in their entries, and the reserve covers those that are in flight. A copy is
a short entry that can add any amount of data.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial
from typing import Final

from kvnode.errors import DiskNearlyFull, KvnodeError
from kvnode.replica.node import NodeContext
from kvnode.replica.requests.pending import PendingRequests, WriteRequest
from kvnode.store.commands.base import unwrap
from kvnode.store.commands.kv_copy import KvCopy
from kvnode.store.encoding.records import KV, key_range
from kvnode.store.engine import EngineSnapshot

_TEMPORARY_COPIES: Final = 2
"""The rows of a large entry are written once to be sorted, and once as an SST file."""


class CopySpace:
    """Compares a large copy with the free space, on the worker thread."""

    def __init__(self, node: NodeContext, pending: PendingRequests) -> None:
        self._node = node
        self._pending = pending
        self._is_measuring = False
        self._admitted: WriteRequest | None = None

    def admits(self, request: WriteRequest) -> bool:
        """Whether a write may proceed. If not, the node is woken when it may, or when it has failed."""
        node, copy = self._node, unwrap(request.command)
        if not isinstance(copy, KvCopy) or request is self._admitted:
            return True
        if not self._is_measuring:
            self._is_measuring = True
            measure = partial(self._measure, node.store.engine.snapshot(), copy)
            node.worker.submit(measure, partial(self._measured, request))
        return False

    def _measure(self, source: EngineSnapshot, copy: KvCopy) -> tuple[int, int]:
        """Return the bytes that the copy needs and the bytes that are available."""
        volume, size = self._node.volume, 0
        with closing(source), closing(source.scan(*key_range(KV, copy.source))) as rows:
            for number, (raw, record) in enumerate(rows):
                size += len(raw) + len(record)
                if size > copy.bytes_max or number >= copy.keys_max:
                    return 0, 0  # the handler rejects it
        available = volume.free_bytes() - volume.thresholds.compaction
        return _TEMPORARY_COPIES * size, max(0, available)

    def _measured(
        self, request: WriteRequest, sizes: tuple[int, int] | None, error: KvnodeError | None
    ) -> None:
        self._is_measuring = False
        if self._node.stopped:
            return
        if sizes is not None and sizes[0] > sizes[1]:
            error = DiskNearlyFull(
                f"the copy needs {sizes[0] >> 10} KiB, but the leader has space for "
                f"{sizes[1] >> 10} KiB; copy fewer keys at a time"
            )
        if error is None:
            self._admitted = request
        else:
            self._pending.finish(request, None, error)
        self._node.wake()
