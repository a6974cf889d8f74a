"""A raftos program in which the leader appends to a replicated list. Only the import differs.

Usage: python raftos_counter.py OWN_ADDRESS OTHER_ADDRESS OTHER_ADDRESS
"""

import asyncio
import sys
from contextlib import suppress

from kvnode import raftos

numbers = raftos.ReplicatedList(name="numbers")


async def main(address: str, *cluster: str) -> None:
    """Append the next number once per second for as long as this process is the leader."""
    raftos.configure({"log_path": "data", "on_leader": lambda: print("elected", flush=True)})
    await raftos.register(address, cluster=cluster)
    try:
        while True:
            await raftos.wait_until_leader(address)
            await numbers.append(await numbers.length() + 1)
            print(f"{address} appended {await numbers[-1]}", flush=True)
            await asyncio.sleep(1)
    finally:
        raftos.stop()


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        asyncio.run(main(*sys.argv[1:]))
