"""The callers of `lock_rush.py`, which runs this file with the client of each version."""

import argparse
import asyncio
import json
import time
from contextlib import AsyncExitStack, suppress
from itertools import cycle

from kvnode.client import KvnodeClient
from kvnode.errors import Timeout

_PATIENT_CALLERS = 6


class Callers:
    """Contends for one lock, and counts the turns that begin within the given time."""

    def __init__(self, clients: list[KvnodeClient], seconds: float, hold_s: float) -> None:
        self._clients = cycle(clients)
        self._seconds = seconds
        self._hold_s = hold_s
        self._started = time.monotonic()
        self._is_held = False
        self.turns = 0

    @property
    def _elapsed_s(self) -> float:
        return time.monotonic() - self._started

    async def saturate(self) -> None:
        """Keep the lock busy with callers that never give up."""

        async def repeat() -> None:
            while self._elapsed_s < self._seconds:
                await self._call(None)

        await asyncio.gather(*(repeat() for _ in range(_PATIENT_CALLERS)))

    async def arrive(self, rate: float, wait_s: float) -> float:
        """Start callers at a fixed rate. Return the seconds that one more, patient caller has needed."""
        async with asyncio.TaskGroup() as group:
            patient = group.create_task(self._call_patiently())
            for number in range(int(rate * self._seconds)):
                await asyncio.sleep(number / rate - self._elapsed_s)
                group.create_task(self._call(wait_s))
        return patient.result()

    async def _call_patiently(self) -> float:
        await asyncio.sleep(self._seconds / 5)
        called_s = self._elapsed_s
        await self._call(None)
        return self._elapsed_s - called_s

    async def _call(self, wait_s: float | None) -> None:
        with suppress(*([] if wait_s is None else [Timeout])):
            async with next(self._clients).lock(f"rush/{self._started}", wait_s=wait_s):
                if self._is_held:
                    raise RuntimeError("the lock has two holders")
                self._is_held = True
                self.turns += self._elapsed_s < self._seconds
                await asyncio.sleep(self._hold_s)
                self._is_held = False


async def _measure(options: argparse.Namespace) -> dict[str, float]:
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(KvnodeClient([url])) for url in options.urls]
        callers = Callers(clients, options.seconds, options.hold_s)
        figures = {}
        if options.rate >= 0:
            figures["patient_s"] = await callers.arrive(options.rate, options.wait_s)
        else:
            await callers.saturate()
    return figures | {"turns_per_s": callers.turns / options.seconds}


def main() -> None:
    """Print the figures as JSON. A negative rate measures the lock's capacity."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("rate", "seconds", "hold_s", "wait_s"):
        parser.add_argument(name, type=float)
    parser.add_argument("urls", nargs="+")
    print(json.dumps(asyncio.run(_measure(parser.parse_args()))))


if __name__ == "__main__":
    main()
