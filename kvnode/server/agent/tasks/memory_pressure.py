"""Shrinks the cache of recent keys while the rest of the node needs its memory.

The other caches and buffers are rarely full together, but then they leave no room for this one in 1 GiB.
Small rows share their pages, so evicting some of them frees little, and the next check evicts more.
"""

import asyncio
from typing import Final

from kvnode.server.agent.tasks.metrics import engine_of
from kvnode.server.replication.disk.rocks.memory import limit_bytes, private_bytes
from kvnode.server.replication.disk.rocks.row_cache import RowCache
from kvnode.server.replication.replica import Replica
from kvnode.server.replication.replica.futures import IDLE_POLL_S

HEADROOM_BYTES: Final = 320 * 1024 * 1024
"""What a burst of large writes and responses can add between two checks."""
_INTERVAL_S: Final = 1.0


async def relieve_memory_pressure(replica: Replica) -> None:
    """Adjust the cache until cancelled."""
    limit = limit_bytes()
    while True:
        unused_bytes = limit - private_bytes()
        await fit_cache(engine_of(replica).row_cache, unused_bytes)
        await asyncio.sleep(_INTERVAL_S if unused_bytes < 2 * HEADROOM_BYTES else IDLE_POLL_S)


async def fit_cache(cache: RowCache, unused_bytes: int) -> None:
    """Let the cache use only the memory that exceeds the headroom."""
    for _ in cache.resizing(cache.size + unused_bytes - HEADROOM_BYTES):
        await asyncio.sleep(0)
