"""A scheduler whose processes form their own cluster, and in which only the leader runs the job.

Usage: python scheduler.py OWN_ADDRESS OTHER_ADDRESS OTHER_ADDRESS
"""

import asyncio
import sys
from contextlib import suppress

from kvnode.embedded import Node
from kvnode.errors import NotNow


async def main(address: str, *peers: str) -> None:
    """Run the job once per second for as long as this process is the leader."""
    async with Node(data_dir=f"data/{address}", address=address, peers=peers) as node:
        while True:
            await node.wait_until_leader()
            with suppress(NotNow):  # the cluster has lost its quorum
                run = await node.client.add("scheduler/runs")  # a replicated counter
                print(f"{address} runs job {run}", flush=True)
            await asyncio.sleep(1)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(main(*sys.argv[1:]))
