"""Keeps this node's metadata in the catalog equal to ``--node-meta`` and ``--node-id``.

The leader registers every member but leaves its metadata alone. Each node writes its own metadata, and
writes it again if a client changes it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial

import structlog

from kvnode.catalog.serializers import ID_META, node_meta
from kvnode.errors import KvnodeError
from kvnode.replica.facade import ReplicaFacade
from kvnode.replica.futures import wait_for
from kvnode.store.commands.catalog import Register
from kvnode.store.encoding.catalog import NODE_INDEX

_LOG = structlog.get_logger("kvnode.agent")

POLL_S = 0.5
"""The interval at which the record is checked in the local store."""
RETRY_S = 5.0


class CatalogEntry:
    """Maintains the catalog record of this node."""

    def __init__(
        self, replica: ReplicaFacade, node: str, meta: Sequence[str], node_id: str = ""
    ) -> None:
        """``meta`` holds ``key:value`` strings. ``node_id`` is shown instead of the data directory's ID."""
        self._replica = replica
        self._node = node
        self._meta = node_meta([*meta, f"{ID_META}:{node_id}"] if node_id else meta)
        self._checked_index = -1
        """The index of the node table when the record was last found correct."""

    async def run(self) -> None:
        """Keep the record up to date until cancelled."""
        while True:
            try:
                await self._reconcile()
            except KvnodeError as error:
                _LOG.info("node_meta_not_written", error=str(error))
                await asyncio.sleep(RETRY_S)
            await asyncio.sleep(POLL_S)

    async def _reconcile(self) -> None:
        catalog = self._replica.store.catalog()
        index = catalog.index(NODE_INDEX)
        if index == self._checked_index:
            return
        record = catalog.node(self._node)
        if record is None:
            return  # the leader has not registered this member yet
        if dict(record.meta) != dict(self._meta):
            command = Register(self._node, record._replace(meta=self._meta))
            await wait_for(partial(self._replica.write_internal, command))
            return
        self._checked_index = index
