"""Has other servers repeat a probe that got no response, because the fault may be the prober's (RC-87).

Up to two *witnesses* probe concurrently. The first row that applies decides:

| Witnesses | Result | Reason |
|---|---|---|
| One gets a response | That response | A faulty server can miss a response, but cannot invent one |
| One also fails | The failure | Of two servers, at least one is healthy |
| They are overloaded, or there are none | The first result | A dead instance must not stay listed |
| None responds, or has the same definition | None | This server is probably cut off or behind |

Critical checks are confirmed too. Otherwise a new or recovered instance would never pass while its prober
cannot reach it.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

from kvnode.common.scheduling.tasks import cancel_all, spawn
from kvnode.errors import KvnodeError
from kvnode.server.agent.checks import slots
from kvnode.server.agent.checks.dialer import timeout_s
from kvnode.server.agent.checks.prober import OUTPUT_LENGTH_MAX
from kvnode.server.agent.checks.results import ProbeResult
from kvnode.server.core.store.encoding.catalog import CRITICAL, PASSING, WARNING, Check
from kvnode.server.replication.replica.probing import Probing

SLOT_WAIT_S: Final = 2.0
"""The time that a witness may take beyond the check's timeout, to wait for a slot."""
TRANSIT_S: Final = 1.0
"""The time allowed for a request and its response to travel."""
SPREAD_S: Final = 0.1
"""Once one witness has reported, the other has until this long after the check's timeout."""
REQUESTS_MAX: Final = 4096
"""The number of probes for peers that may run or wait, and of checks that are remembered as slow."""
OVERLOADED: Final = False
"""The response of a witness that has no capacity for the probe."""


class Confirmation:
    """One probe of a check by the witnesses. Creating it sends the requests."""

    def __init__(self, probing: Probing, check: Check) -> None:
        witnesses = probing.witnesses()
        limit_s = timeout_s(check.definition)
        self._is_response_required = witnesses.is_response_required
        self._pending = len(witnesses.peers)
        self._results: list[ProbeResult] = []
        self._changed = asyncio.Event()
        self._deadline = asyncio.get_running_loop().time() + limit_s + SPREAD_S
        for peer in witnesses.peers:
            probing.request_probe(peer, check, limit_s + SLOT_WAIT_S + TRANSIT_S, self._on_response)

    def _on_response(self, response: object, _error: KvnodeError | None) -> None:
        self._pending -= 1
        self._changed.set()
        if response is OVERLOADED:
            self._is_response_required = False
        elif (result := _parse(response)) is not None:
            self._results.append(result)

    async def decide(self, own: ProbeResult) -> ProbeResult | None:
        """Return the result that counts, given this server's ``own``, or None if no result does."""
        results = self._results
        with suppress(TimeoutError):
            while self._pending and not any(result.has_response for result in results):
                self._changed.clear()
                async with asyncio.timeout_at(self._deadline if results else None):
                    await self._changed.wait()
        if not results:
            return None if self._is_response_required else own
        for result in results:
            if result.has_response:
                return result
        # The statuses differ only for UDP, where silence passes. A failure still takes two servers.
        failures = [result for result in (own, *results) if result.status == CRITICAL]
        if len(failures) >= 2:
            return failures[0]
        return next(result for result in (own, *results) if result.status != CRITICAL)


def _parse(response: object) -> ProbeResult | None:
    match response:
        case (str(status), str(output), bool(has_response), *_) if status in (
            PASSING,
            WARNING,
            CRITICAL,
        ):
            return ProbeResult(status, output[:OUTPUT_LENGTH_MAX], has_response)
        case _:
            return None


class Witness:
    """Runs the probes that peers request, within this node's limit on concurrent probes."""

    def __init__(
        self, probe_slots: slots.ProbeSlots, probe: Callable[[Check], Awaitable[ProbeResult]]
    ) -> None:
        self._slots = probe_slots
        self._probe = probe
        self._tasks: set[asyncio.Task[None]] = set()
        self._slow: set[str] = set()
        """The IDs of the checks whose last probe was slow, which must stay out of the reserved slots."""

    def serve(self, check: Check, respond: Callable[[object], None]) -> None:
        """Respond with the fields of a ``ProbeResult``, with ``OVERLOADED``, or on shutdown with None."""
        if len(self._tasks) >= REQUESTS_MAX:
            respond(OVERLOADED)
            return
        task = spawn(self._serve(check, respond), name=f"confirm {check.check_id}")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Cancel all probes."""
        await cancel_all(self._tasks)

    async def _serve(self, check: Check, respond: Callable[[object], None]) -> None:
        response: object = None
        probe = partial(self._timed_probe, check)
        try:
            async with asyncio.timeout(timeout_s(check.definition) + SLOT_WAIT_S):
                response = tuple(await self._slots.run(probe, is_slow=check.check_id in self._slow))
        except TimeoutError:
            response = OVERLOADED
        finally:
            respond(response)

    async def _timed_probe(self, check: Check) -> ProbeResult:
        loop = asyncio.get_running_loop()
        started_at = loop.time()
        if len(self._slow) >= REQUESTS_MAX:
            self._slow.clear()
        self._slow.add(check.check_id)
        result = await self._probe(check)
        if loop.time() - started_at < slots.QUICK_S:
            self._slow.discard(check.check_id)
        return result
