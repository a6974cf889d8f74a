"""Keeps this node's metadata in the catalog equal to ``--node-meta`` and ``--node-id``.

The leader registers every member but leaves its metadata alone. Each node writes its own metadata, and
writes it again if a client changes it.
"""

import asyncio
from collections.abc import Sequence

import structlog

from kvnode.errors import KvnodeError
from kvnode.server.core.catalog.serializers import ID_META, node_meta
from kvnode.server.core.store.commands.catalog import Register
from kvnode.server.core.store.encoding.catalog import NODE_INDEX
from kvnode.server.replication.replica.facade import ReplicaFacade
from kvnode.server.replication.replica.futures import ChangePoller, write_internal

_LOG = structlog.get_logger("kvnode.agent")

POLL_S = 0.5
"""The shortest interval at which the record is checked in the local store."""
RETRY_S = 5.0


async def keep_node_meta(
    replica: ReplicaFacade, node: str, meta: Sequence[str], node_id: str = ""
) -> None:
    """Keep this node's catalog record up to date until cancelled.

    ``meta`` holds ``key:value`` strings. ``node_id`` is shown instead of the data directory's ID.
    """
    wanted = node_meta([*meta, f"{ID_META}:{node_id}"] if node_id else meta)
    checked_index = -1  # the index of the node table when the record was last found correct
    poller = ChangePoller(replica)
    while True:
        try:
            catalog = replica.store.catalog()
            index = catalog.index(NODE_INDEX)
            # There is no record until the leader has registered this member.
            if index != checked_index and (record := catalog.node(node)) is not None:
                if dict(record.meta) == dict(wanted):
                    checked_index = index
                else:
                    await write_internal(replica, Register(node, record._replace(meta=wanted)))
        except KvnodeError as error:
            _LOG.info("node_meta_not_written", error=str(error))
            await asyncio.sleep(RETRY_S)
        else:
            await poller.sleep(POLL_S)
