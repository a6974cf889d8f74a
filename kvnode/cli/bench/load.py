"""The phases of a benchmark: create its data, run the load, verify the keys, delete the data."""

import asyncio
import json
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, nullcontext
from itertools import accumulate
from math import ceil
from time import monotonic
from typing import Any, Final

from kvnode.cli.bench.client import BenchClient, OperationResult
from kvnode.cli.bench.connection import BenchResponse
from kvnode.cli.bench.fixtures import INSTANCES, Fixtures, SetupRequest
from kvnode.cli.bench.keys import KeyTracker, LostWrite, writer_of
from kvnode.cli.bench.plan import BenchPlan, Operation, RequestOutcome
from kvnode.cli.bench.results import Results
from kvnode.errors import BadRequest, PeerUnreachable

_FINAL_STATUSES: Final = frozenset({*range(300, 500), 501}) - {408, 425, 429}
"""The request is redirected, invalid or denied, so a retry would be rejected too."""
_PROXY_ADVICE: Final = {
    **dict.fromkeys((301, 302, 303, 307, 308), "use the address to which the proxy redirects"),
    **dict.fromkeys(
        (401, 407), "set KVNODE_HTTP_AUTH to the user:password that the proxy requires"
    ),
    405: "let the proxy pass GET, PUT and DELETE, or use the nodes' own addresses",
}
_RETRY_RATE_MAX: Final = 100.0
"""The retries per second of all connections outside the measurement, unless the plan's rate is lower."""
_CONSUL_LINK: Final = re.compile(rb" See https://\S+")
"""It would displace the name of the setting from the shortened message of a 413."""
_RETRY_AFTER_PAUSE_S: Final = 0.1
"""The delay after a response with Retry-After, so that the connections do not all retry immediately."""
_STOP_POLL_S: Final = 0.1
"""How often a client that waits for its next request at a low rate checks for ``stop``."""

Observers = AbstractAsyncContextManager[float | None]


class BenchmarkRun:
    """One benchmark run. Call ``fill``, ``run`` and optionally ``verify`` and ``clean``, in this order.

    Attributes:
        results: The measurements, which can be read during the run.
        keys: The permitted values of each key.
        fixtures: The session and the services.
        client_numbers: The clients of this process.
        process_usage: The document of ``Lateness`` from each other process that sent the last load.
        fill_s: How long ``fill``, ``verify`` and ``clean`` continue without progress.
        progress: How far one of those three has come, or empty.
        is_stopped: Whether ``stop`` was called.
    """

    def __init__(self, plan: BenchPlan, lifetime_s: float = 0.0) -> None:
        """Prepare the run without connecting. ``lifetime_s`` is the total duration of several runs."""
        self.plan = plan
        self.results = Results(plan, monotonic)
        self.keys = KeyTracker(plan)
        self.fixtures = Fixtures(plan, self.keys.run_id, lifetime_s or plan.duration_s)
        self.client_numbers = range(plan.connections)
        self.process_usage: list[dict[str, Any]] = []
        self.progress = ""
        self.is_stopped = False
        self.fill_s = max(30.0, plan.timeout_s * 3)
        self._owns_keys = False
        self._statuses: set[int] = set()
        """The statuses of all responses in the last ``_send_all``."""
        self._end = 0.0

    async def fill(self) -> None:
        """Write every key once, so that reads find a value, and create the fixtures. This is not measured.

        Raises:
            BadRequest: A key exists, and no benchmark wrote it. Nothing was changed.
            PeerUnreachable: Some data could not be read or written.
        """
        for key, response in (await self._prepare(Operation.GET, "read")).items():
            if response.status == 200 and not writer_of(response.body):
                raise BadRequest(
                    f"the benchmark would overwrite {self.keys.names[key]}; choose another --prefix"
                )
        self._owns_keys = True
        if Operation.LOCK in self.results.tallies:  # a crashed run may have left locks
            await self._prepare(Operation.DELETE, "unlocked")
        await self._prepare(Operation.PUT, "written")
        self.keys.begin()
        if self.fixtures.needs_session:
            await self._create_session()
        if self.fixtures.needs_services:
            created = await self._register([*map(self.fixtures.register, range(INSTANCES))])
            self._require(
                len(created),
                INSTANCES,
                "service instances could be registered",
                "a --mix without health and register",
            )

    @property
    def _was_denied(self) -> bool:
        """Whether the ACLs or a proxy denied all of the last requests, which then had no effect."""
        return bool(self._statuses) and self._statuses <= {403, *_PROXY_ADVICE}

    async def _create_session(self) -> None:
        """Use the server's node, or the run's own if the token may not touch the sessions of others."""
        fixtures = self.fixtures
        created = await self._put_all([fixtures.create_session()])
        if self._was_denied and await self._register([fixtures.register_node()]):
            self.results.reasons.clear()
            created = await self._put_all([fixtures.create_session(on_own_node=True)])
        self._require(
            len(created), 1, "sessions could be created", "a --mix without lock and renew"
        )
        fixtures.session = json.loads(created[0].body)["ID"]

    async def _register(self, requests: Sequence[SetupRequest]) -> dict[int, BenchResponse]:
        had_node = self.fixtures.may_have_node
        self.fixtures.may_have_node = True  # also if the requests are interrupted
        created = await self._put_all(requests)
        self.fixtures.may_have_node = had_node or not self._was_denied
        return created

    async def _prepare(self, operation: Operation, verb: str) -> dict[int, BenchResponse]:
        responses = await self._on_each_key(operation, verb)
        if self._was_denied:
            self._owns_keys = False
        self._require(
            len(responses),
            self.plan.keys,
            f"keys could be {verb}",
            "a --prefix that the token may write",
        )
        return responses

    def _require(self, done: int, needed: int, what: str, alternative: str) -> None:
        if done < needed:
            remedies = {_PROXY_ADVICE[each] for each in self._statuses & _PROXY_ADVICE.keys()}
            if self._statuses == {403}:
                remedies.add(f"use {alternative}, or another token")
            advice = "".join(f"; {remedy}" for remedy in sorted(remedies))
            raise PeerUnreachable(
                f"only {done} of {needed} {what} before the load: "
                f"{self.results.summarize_reasons() or 'no node responded'}{advice}"
            )

    def reset(self, plan: BenchPlan) -> None:
        """Start new results for another ``run`` on the same data, with another rate or duration."""
        self.plan = plan
        self.results = Results(plan, monotonic)

    async def run(self, observers: Observers | None = None) -> None:
        """Send requests for ``duration_s``, then wait up to ``timeout_s`` for those in flight.

        The clock and ``observers`` start after connecting, because TLS handshakes would count as latency.
        They may yield a time in the future at which to start.
        """
        with self._clients() as clients:
            connected = await asyncio.gather(*(client.connection.is_open() for client in clients))
            async with observers or nullcontext() as start:
                if start:
                    await asyncio.sleep(start - monotonic())
                began = start or monotonic()
                with self._measuring(began):
                    for _ in range(connected.count(False)):
                        self.results.note_lost_connection()
                    await asyncio.gather(*(self._mix(began, client) for client in clients))

    @contextmanager
    def _measuring(self, began: float) -> Iterator[None]:
        self._end = began + self.plan.duration_s
        self.results.begin(began)
        if self.is_stopped:
            self.stop()
        try:
            yield
        finally:
            self.results.end(max(began, min(monotonic(), self._end)))

    def close(self) -> None:
        """Release whatever ``run`` retains between its calls."""

    def stop(self) -> None:
        """End every phase but ``clean`` early. Each still waits for its requests in flight."""
        self.is_stopped = True
        if (now := monotonic()) < self._end:
            self._end = now
            self.results.interrupted = True

    async def verify(self) -> list[LostWrite]:
        """Read every key, and return those for which this or an earlier get found a loss.

        Raises:
            PeerUnreachable: Some keys could not be read, so the verification is inconclusive.
        """
        found = await self._on_each_key(Operation.GET, "read back")
        if len(found) < self.plan.keys:
            raise PeerUnreachable(
                f"{self.plan.keys - len(found)} keys could not be read back: "
                f"{self.results.summarize_reasons()}"
            )
        return sorted(self.keys.lost.values())

    async def clean(self, *, keep_keys: bool = False) -> list[str]:
        """Delete the benchmark's data, but no other keys under the prefix. Describe what may remain."""
        if not self._owns_keys:
            return []
        left = []
        removals = [*self.fixtures.removals()]
        if removals and len(await self._put_all(removals, patient=False)) < len(removals):
            left.append(f"the session or catalog node {self.fixtures.node}")
        if not keep_keys:
            deleted = await self._send_all(
                "keys deleted", self.plan.keys, BenchClient.remove, patient=False
            )
            if len(deleted) < self.plan.keys:
                left.append(f"{self.plan.keys - len(deleted)} keys under {self.plan.prefix}")
        return left

    # -- the work of each client ----------------------------------------------------------------------

    @contextmanager
    def _clients(self) -> Iterator[list[BenchClient]]:
        clients = [
            BenchClient(number, self.plan, self.results, self.keys, self.fixtures)
            for number in self.client_numbers
        ]
        try:
            yield clients
        finally:
            for client in clients:
                client.close()

    async def _on_each_key(self, operation: Operation, verb: str) -> dict[int, BenchResponse]:
        return await self._send_all(
            f"keys {verb}",
            self.plan.keys,
            lambda client, key: client.perform(operation, key),
            patient=True,
        )

    async def _put_all(
        self, requests: Sequence[SetupRequest], *, patient: bool = True
    ) -> dict[int, BenchResponse]:
        return await self._send_all(
            "catalog and session requests",
            len(requests),
            lambda client, number: client.put(*requests[number]),
            patient=patient,
        )

    async def _send_all(
        self,
        label: str,
        count: int,
        send: Callable[[BenchClient, int], Awaitable[OperationResult]],
        *,
        patient: bool,
    ) -> dict[int, BenchResponse]:
        """Send ``count`` numbered requests, until none succeeds for ``fill_s``. Return the successes.

        Unless ``patient``, a client gives up once no address has responded, but ignores ``stop``.
        """
        responses: dict[int, BenchResponse] = {}
        statuses: set[int] = set()
        end = monotonic() + self.fill_s
        retry_turn = asyncio.Lock()
        retry_interval_s = 1 / max(1, min(self.plan.rate or _RETRY_RATE_MAX, _RETRY_RATE_MAX))

        async def wait_to_retry() -> None:
            async with retry_turn:
                if monotonic() < end and not (patient and self.is_stopped):
                    await asyncio.sleep(retry_interval_s)

        async def work(client: BenchClient) -> None:
            nonlocal end
            left = list(range(client.number, count, self.plan.connections))
            failures = 0
            while left and monotonic() < end:
                gives_up = self.is_stopped if patient else failures > len(self.plan.addresses)
                if gives_up:
                    return
                failures += 1
                if await client.connection.is_open():
                    response, outcome, _ = await send(client, left[-1])
                    statuses.add(response.status)
                    failures = 0 if response.status else failures
                    if outcome is RequestOutcome.ANSWERED:
                        responses[left.pop()] = response
                        end = monotonic() + self.fill_s
                        self.progress = f"{len(responses):,} of {count:,} {label}"
                        continue
                    await self._note_failure(response)
                    if response.status in _FINAL_STATUSES:
                        return
                    await wait_to_retry()

        self.progress = f"0 of {count:,} {label}"
        with self._clients() as clients:
            await asyncio.gather(*map(work, clients))
        self.progress = ""
        self._statuses = statuses
        return responses

    async def _mix(self, began: float, client: BenchClient) -> None:
        """Send the plan's mix of requests, at its rate if it has one."""
        plan = self.plan
        operations = list(self.results.tallies)
        weights = list(accumulate(plan.mix[operation] for operation in operations))
        interval = plan.connections / plan.rate if plan.rate else 0.0
        next_due = began + interval * (client.number / plan.connections)
        try:
            while monotonic() < self._end:
                if not await client.connection.is_open():
                    continue
                due = now = monotonic()
                if interval:
                    if next_due > now:
                        await asyncio.sleep(min(next_due, self._end, now + _STOP_POLL_S) - now)
                        continue
                    due, next_due = next_due, next_due + interval
                (operation,) = client.random.choices(operations, cum_weights=weights)
                reply = await client.perform(operation, client.random.choice(client.own_keys))
                completed = monotonic()
                self.results.busy_s += completed - now
                self.results.note(operation, reply.outcome, due + reply.setup_s, completed)
                if reply.outcome is not RequestOutcome.ANSWERED:
                    await self._note_failure(reply.response)
                elif reply.response.status == 404:
                    self.results.tallies[operation].not_found += 1
        finally:
            if interval and next_due < self._end:
                self.results.unsent += ceil((self._end - next_due) / interval)

    async def _note_failure(self, response: BenchResponse) -> None:
        if response.status:
            text = _CONSUL_LINK.sub(b"", response.body)[:200].decode(errors="replace")
            self.results.note_reason(" ".join([str(response.status), *text.split()]))
            if response.retry_later:
                await asyncio.sleep(_RETRY_AFTER_PAUSE_S)
