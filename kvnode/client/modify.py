"""Changes a key by compare-and-set, one call of a client at a time.

If n calls competed, each round would have one winner, and they would need about n² / 2 attempts.
"""

import asyncio
import copy
from collections.abc import Callable
from typing import Final
from weakref import WeakValueDictionary

from kvnode.client.client import KvnodeClient
from kvnode.client.results import KVPair
from kvnode.common.net.backoff import Backoff
from kvnode.errors import NotNow


class _ModifyQueue(asyncio.Lock):
    failure: NotNow | None = None
    """The latest outage. It also fails the waiting calls, whose timeouts would otherwise add up."""


_QUEUES: Final = WeakValueDictionary[tuple[object, ...], _ModifyQueue]()


async def modify_key[T](
    client: KvnodeClient, key: str, compute: Callable[[KVPair | None], tuple[bytes | str, T]]
) -> T:
    """Atomically store the first item of ``compute(current)``, and return the second.

    ``compute`` is called again if another client has changed the key meanwhile.
    """
    queue = _QUEUES.setdefault((asyncio.get_running_loop(), client, key), _ModifyQueue())
    earlier, backoff = queue.failure, Backoff(0.002, 0.1)
    async with queue:
        if queue.failure is not None and queue.failure is not earlier:
            error = copy.copy(queue.failure)
            error.took_effect = "no"
            raise error
        try:
            while True:
                pair = await client.get(key)
                value, result = compute(pair)
                if await client.put(key, value, cas=0 if pair is None else pair.modify_index):
                    return result
                await asyncio.sleep(backoff.next())
        except NotNow as failure:
            queue.failure = copy.copy(failure)  # without the traceback, which refers to the queue
            raise
