"""Keeps a leader from accepting a copy that its volume cannot hold (RC-70).

The size of other writes shows in their entries, and the reserve covers those that are in flight. A copy is
a short entry that can add any amount of data.
"""

from contextlib import closing
from functools import partial
from typing import Final

from kvnode.errors import DiskNearlyFull, KvnodeError
from kvnode.server.core.store.commands.base import unwrap
from kvnode.server.core.store.commands.kv_copy import KvCopy
from kvnode.server.core.store.encoding.records import KV, key_range
from kvnode.server.core.store.engine import EngineSnapshot
from kvnode.server.replication.replica.node import NodeContext
from kvnode.server.replication.replica.requests.pending import PendingRequests, WriteRequest
from kvnode.server.replication.space.policy import Demand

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

    def _measure(self, source: EngineSnapshot, copy: KvCopy) -> Demand:
        """Return the bytes that the copy needs and the bytes that are available."""
        volume, size = self._node.volume, 0
        with closing(source), closing(source.scan(*key_range(KV, copy.source))) as rows:
            for number, (raw, record) in enumerate(rows):
                size += len(raw) + len(record)
                if size > copy.bytes_max or number >= copy.keys_max:
                    return Demand(0, 0)  # the handler rejects it
        return volume.policy.copy_demand(volume.free_bytes(), _TEMPORARY_COPIES * size)

    def _measured(
        self, request: WriteRequest, demand: Demand | None, error: KvnodeError | None
    ) -> None:
        self._is_measuring = False
        if self._node.stopped:
            return
        if demand is not None and not demand.fits:
            error = DiskNearlyFull(
                f"the copy needs {demand.needed >> 10} KiB, but the leader has space for "
                f"{demand.available >> 10} KiB; copy fewer keys at a time"
            )
        if error is None:
            self._admitted = request
        else:
            self._pending.finish(request, None, error)
        self._node.wake()
