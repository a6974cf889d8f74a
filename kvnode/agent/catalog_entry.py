"""Keeps this node's metadata in the catalog equal to its settings ``--node-meta`` and ``--node-id``.

The leader registers every member but does not touch the metadata. So each node writes its own, and writes it
again when somebody changed it.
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

LOOK_S = 0.5
"""How often the record is checked, in this node's own store."""
RETRY_S = 5.0


class CatalogEntry:
    """Maintains one node's record."""

    def __init__(
        self, replica: ReplicaFacade, node: str, meta: Sequence[str], node_id: str = ""
    ) -> None:
        """``meta``: texts ``key:value``; ``node_id``: shown instead of the id in the data directory."""
        self._replica = replica
        self._node = node
        self._meta = node_meta([*meta, f"{ID_META}:{node_id}"] if node_id else meta)
        self._seen = -1
        """Index of the table of nodes when the record was last correct."""

    async def run(self) -> None:
        """Keep the record true until cancelled."""
        while True:
            try:
                await self._look()
            except KvnodeError as error:
                _LOG.info("node_meta_not_written", error=str(error))
                await asyncio.sleep(RETRY_S)
            await asyncio.sleep(LOOK_S)

    async def _look(self) -> None:
        registry = self._replica.store.registry()
        index = registry.index(NODE_INDEX)
        if index == self._seen:
            return
        record = registry.node(self._node)
        if record is None:
            return  # the leader has not registered this member yet
        if dict(record.meta) != dict(self._meta):
            command = Register(self._node, record._replace(meta=self._meta))
            await wait_for(partial(self._replica.write, command))
            return
        self._seen = index
