"""The phases of a benchmark: write every key, run the load, verify the keys, delete them."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from time import monotonic
from typing import Final
from urllib.parse import quote

from kvnode.bench.connection import BenchConnection, BenchResponse
from kvnode.bench.keys import KeyTracker, LostWrite, is_benchmark_value
from kvnode.bench.plan import WRITES, BenchPlan, Operation, RequestOutcome
from kvnode.bench.results import Results
from kvnode.client.failures import is_definite_rejection
from kvnode.errors import BadRequest, PeerUnreachable

_RETRY_AFTER_PAUSE_S = 0.1
"""The delay after a response with Retry-After, so that the connections do not all retry immediately."""

_REQUESTS: Final = {
    Operation.PUT: ("PUT", ""),
    Operation.DELETE: ("DELETE", ""),
    Operation.GET: ("GET", "?raw"),
    Operation.STALE: ("GET", "?raw&stale"),
    Operation.LIST: ("GET", "?keys"),
}
"""Method and query of each operation, on the path of a key."""


class Load:
    """One benchmark run. Call ``fill``, ``run`` and optionally ``verify`` and ``clean``, in this order.

    Attributes:
        results: The measurements, which can be read during the run.
        keys: The permitted values of each key.
        fill_s: The time limit of ``fill`` and of ``verify``.
    """

    def __init__(self, plan: BenchPlan) -> None:
        """Prepare the run without connecting."""
        self.plan = plan
        self.results = Results(plan)
        self.keys = KeyTracker(plan)
        self.fill_s = max(30.0, plan.timeout_s * 3)

    async def fill(self) -> None:
        """Write every key once, so that reads find a value. These writes are not measured.

        Raises:
            BadRequest: A key exists, and no benchmark wrote it. Nothing was changed.
            PeerUnreachable: Some keys could not be read or written.
        """
        for key, response in (await self._prepare(Operation.GET, "read")).items():
            if response.status == 200 and not is_benchmark_value(response.body):
                raise BadRequest(
                    f"the benchmark would overwrite {self.keys.names[key]}; choose another --prefix"
                )
        await self._prepare(Operation.PUT, "written")

    async def _prepare(self, operation: Operation, verb: str) -> dict[int, BenchResponse]:
        responses = await self._send_for_each_key(operation)
        if len(responses) < self.plan.keys:
            raise PeerUnreachable(
                f"only {len(responses)} of {self.plan.keys} keys could be {verb} before the load: "
                f"{self.results.summarize_reasons() or 'no node responded'}"
            )
        return responses

    async def run(self) -> None:
        """Send requests for ``duration_s``, then wait up to ``timeout_s`` for those in flight."""
        began = monotonic()
        end = began + self.plan.duration_s
        self.results.begin(began)
        await self._on_each_connection(partial(self._mix, began, end))
        self.results.end(min(monotonic(), end))

    async def verify(self) -> list[LostWrite]:
        """Read every key, and return those whose value is not permitted.

        Raises:
            PeerUnreachable: Some keys could not be read, so the verification is inconclusive.
        """
        found = await self._send_for_each_key(Operation.GET)
        if len(found) < self.plan.keys:
            raise PeerUnreachable(
                f"{self.plan.keys - len(found)} keys could not be read back: "
                f"{self.results.summarize_reasons()}"
            )
        checked = (
            self.keys.check(key, response.body if response.status == 200 else None)
            for key, response in sorted(found.items())
        )
        return [lost for lost in checked if lost is not None]

    async def clean(self) -> int:
        """Delete the benchmark's keys, but no others under the prefix. Return how many may remain."""
        deleted = await self._send_for_each_key(Operation.DELETE, patient=False)
        return self.plan.keys - len(deleted)

    # -- the work of each connection ------------------------------------------------------------------

    async def _on_each_connection(
        self, work: Callable[[BenchConnection, int], Awaitable[None]]
    ) -> None:
        async def run(number: int) -> None:
            with closing(BenchConnection(self.plan, self.results, number)) as connection:
                await work(connection, number)

        await asyncio.gather(*map(run, range(self.plan.connections)))

    def _own_keys(self, number: int) -> range:
        """Return the keys that only this connection writes."""
        return range(number, self.plan.keys, self.plan.connections)

    async def _send_for_each_key(
        self, operation: Operation, *, patient: bool = True
    ) -> dict[int, BenchResponse]:
        """Run an operation on every key, retrying for up to ``fill_s``. Return the successful responses.

        Unless ``patient``, a connection gives up once no address has responded.
        """
        responses: dict[int, BenchResponse] = {}
        end = monotonic() + self.fill_s

        async def work(connection: BenchConnection, number: int) -> None:
            left = list(self._own_keys(number))
            failures = 0
            while left and monotonic() < end and (patient or failures <= len(self.plan.addresses)):
                failures += 1
                if await connection.is_open():
                    response, outcome = await self._send(connection, operation, left[-1])
                    failures = 0 if response.status else failures
                    if outcome is RequestOutcome.ANSWERED:
                        responses[left.pop()] = response
                    elif response.status == 403:  # a retry would be denied too
                        return

        await self._on_each_connection(work)
        return responses

    async def _mix(
        self, began: float, end: float, connection: BenchConnection, number: int
    ) -> None:
        """Send the plan's mix of requests, at its rate if it has one."""
        plan = self.plan
        choices = random.Random(f"{plan.seed}/{number}" if plan.seed else None)
        operations = list(self.results.tallies)
        weights = [plan.mix[operation] for operation in operations]
        own = self._own_keys(number)
        interval = plan.connections / plan.rate if plan.rate else 0.0
        next_due = began + interval * (number / plan.connections)
        while monotonic() < end:
            if not await connection.is_open():
                continue
            due = now = monotonic()
            if interval:
                if next_due > now:
                    await asyncio.sleep(min(next_due, end) - now)
                    continue
                due, next_due = next_due, next_due + interval
            (operation,) = choices.choices(operations, weights)
            await self._send(connection, operation, choices.choice(own), due)

    async def _send(
        self, connection: BenchConnection, operation: Operation, key: int, due: float | None = None
    ) -> tuple[BenchResponse, RequestOutcome]:
        """Send one request. It is measured only if ``due``, its scheduled time, is given."""
        name, put, value = self.keys.names[key], 0, None
        if operation is Operation.PUT:
            put, value = self.keys.next_value()
        elif operation is Operation.LIST:
            name = name[:-1]
        method, query = _REQUESTS[operation]
        response = await connection.request(method, _path(name) + query, value)
        outcome = _classify(operation, response)
        if due is not None:
            self.results.note(operation, outcome, due, monotonic())
        if operation in WRITES:
            self.keys.note(key, operation, put, outcome)
        if outcome is not RequestOutcome.ANSWERED and response.status:
            text = response.body[:100].decode(errors="replace").strip()
            self.results.note_reason(f"{response.status} {text}")
            if response.retry_later:
                await asyncio.sleep(_RETRY_AFTER_PAUSE_S)
        return response, outcome


def _path(key: str) -> str:
    return "/v1/kv/" + quote(key, safe="/")


def _classify(operation: Operation, response: BenchResponse) -> RequestOutcome:
    status = response.status
    if status == 200 or (status == 404 and operation not in WRITES):
        return RequestOutcome.ANSWERED
    if status in (413, 429) or is_definite_rejection(response.body.decode(errors="replace")):
        return RequestOutcome.REFUSED
    return RequestOutcome.FAILED if 400 <= status < 500 else RequestOutcome.UNKNOWN
