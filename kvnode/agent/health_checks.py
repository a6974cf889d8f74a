"""Runs the HTTP and TCP health checks that were registered through this node.

The checks are defined in the replicated catalog. Each node runs the ones that it owns, and writes only
changes: a new status immediately, and a new output at most every few minutes. Stable services therefore
add nothing to the log. One task schedules all checks, and each probe runs in a task of its own.
"""

from __future__ import annotations

import asyncio
import random
import ssl
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from operator import attrgetter
from typing import Any, Final, NamedTuple
from weakref import WeakValueDictionary

import aiohttp
import structlog

from kvnode import __version__
from kvnode.errors import KvnodeError
from kvnode.net.addresses import parse_address
from kvnode.replica.facade import ReplicaFacade
from kvnode.store.commands.catalog import UpdateCheck
from kvnode.store.encoding.catalog import CHECK_INDEX, CRITICAL, PASSING, WARNING, Check
from kvnode.store.results import Result
from kvnode.tls.ssl_context import trusting_context

_LOG = structlog.get_logger("kvnode.checks")

INTERVAL_MIN_S: Final = 1.0
TIMEOUT_S: Final = 10.0
"""The timeout of a check that defines none, as in Consul."""
OUTPUT_BYTES_MAX: Final = 4096
OUTPUT_PAUSE_S: Final = 300.0
"""Minimum time between two writes of a new output with an unchanged status."""
PROBES_MAX: Final = 64
"""Concurrent probes; further ones are delayed. Also the most that start in one event-loop iteration."""
SERVICE_PROBES_MAX: Final = PROBES_MAX // 4
"""Concurrent probes of one service name, so that its hanging endpoints do not delay other services."""
POLL_S: Final = 0.25
PAGE_SIZE: Final = 200
"""The number of checks that are read in one event-loop iteration."""
REST_S: Final = 0.025
"""The minimum pause before checks are read again, per page that was read. Any check change in the
cluster triggers a reread, which would otherwise take much of this node's time.
"""
_KINDS: Final = frozenset({"http", "tcp"})


class ProbeResult(NamedTuple):
    """The status and output of one probe."""

    status: str
    output: str


class ResultCounter:
    """Counts the consecutive results of one check, and compares them with its thresholds.

    In Consul, the first probe after an agent restart sets the status. Here the stored status survives a
    restart, and changes only when a threshold is reached.
    """

    def __init__(self, check: Check) -> None:
        """Start from the check's status in the catalog."""
        self._definition = check.definition
        self._successes = check.definition.success_before_passing
        is_bad = check.status == CRITICAL
        self._failures = check.definition.failures_before_critical if is_bad else 0

    def record(self, found: ProbeResult) -> ProbeResult | None:
        """Count a result. Return the check's new status and output, or None if no threshold is reached."""
        definition = self._definition
        if found.status != CRITICAL:
            self._successes, self._failures = self._successes + 1, 0
            return found if self._successes >= definition.success_before_passing else None
        self._successes, self._failures = 0, self._failures + 1
        if self._failures >= definition.failures_before_critical:
            return found
        if 0 < definition.failures_before_warning <= self._failures:
            return found._replace(status=WARNING)
        return None


@dataclass(slots=True)
class _Scheduled:
    """A check and its scheduling state."""

    check: Check
    tally: ResultCounter
    due: float
    """The time of the next probe."""
    written: float
    """The time at which the output was last written."""


class CheckRunner:
    """Runs the checks that one node owns."""

    def __init__(self, replica: ReplicaFacade, node: str) -> None:
        """Create the runner. Probing begins with ``start``."""
        self._replica = replica
        self._node = node
        self._scheduled: dict[str, _Scheduled] = {}
        self._checks_index = -1
        """The index of the check table when it was last read."""
        self._next_refresh = -inf
        self._probes: dict[str, asyncio.Task[None]] = {}
        """The probe tasks by check ID, including those that wait for a slot."""
        self._slots = asyncio.Semaphore(PROBES_MAX)
        self._service_slots: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._task: asyncio.Task[None] | None = None
        self._session: aiohttp.ClientSession | None = None
        self._tls_contexts: dict[bool, ssl.SSLContext] = {}
        """TLS contexts, by whether they verify certificates."""

    def start(self) -> None:
        """Start to schedule checks."""
        self._task = asyncio.get_running_loop().create_task(self._run(), name="checks")

    async def close(self) -> None:
        """Cancel all probes. Idempotent."""
        tasks = [*self._probes.values(), *([self._task] if self._task is not None else [])]
        self._task = None
        for task in tasks:
            task.cancel()
        for task in tasks:
            with suppress(asyncio.CancelledError):
                await task
        if self._session is not None:
            await self._session.close()

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            try:
                await self._refresh(loop.time())
                self._begin_due(loop.time())
            except KvnodeError as error:
                # The store cannot be read now; the replica handles that.
                _LOG.warning("checks_not_read", error=str(error))
            await asyncio.sleep(POLL_S)

    async def _refresh(self, now: float) -> None:
        """Reread the checks if any has changed. The next call picks up changes made during the read."""
        index = self._replica.store.catalog().index(CHECK_INDEX)
        if index == self._checks_index or now < self._next_refresh:
            return
        scheduled: dict[str, _Scheduled] = {}
        last, rest_s = None, 0.0
        while True:
            page = self._replica.store.catalog().checks_after(last, PAGE_SIZE, self._node)
            for check in page:
                if check.is_local and check.type in _KINDS:
                    scheduled[check.check_id] = self._schedule(check, now)
            if len(page) < PAGE_SIZE:
                break
            last, rest_s = page[-1], rest_s + REST_S
            await asyncio.sleep(0)
        # The probe of a removed or redefined check may have a long timeout, and must not keep its slot.
        for check_id, task in self._probes.items():
            if scheduled.get(check_id) is not self._scheduled.get(check_id):
                task.cancel()
        self._scheduled, self._checks_index, self._next_refresh = scheduled, index, now + rest_s

    def _schedule(self, check: Check, now: float) -> _Scheduled:
        entry = self._scheduled.get(check.check_id)
        if entry is None or entry.check.definition != check.definition:
            # Start at a random time within the first interval, so that checks do not all run together.
            due = now + random.uniform(0, _interval_s(check))
            written = entry.written if entry is not None else -inf
            entry = _Scheduled(check, ResultCounter(check), due, written)
        entry.check = check
        return entry

    def _begin_due(self, now: float) -> None:
        due = [entry for entry in self._scheduled.values() if entry.due <= now]
        probes_max = len(self._probes) + PROBES_MAX
        for entry in sorted(due, key=attrgetter("due")):
            if len(self._probes) >= probes_max:
                return
            check_id, interval_s = entry.check.check_id, _interval_s(entry.check)
            entry.due += interval_s
            if entry.due <= now:  # missed probes are skipped
                entry.due = now + interval_s
            if check_id not in self._probes:  # otherwise the previous probe is still running
                probe = self._run_probe(entry.check)
                task = asyncio.get_running_loop().create_task(probe, name=f"check {check_id}")
                self._probes[check_id] = task
                task.add_done_callback(partial(self._on_probe_done, check_id))

    def _on_probe_done(self, check_id: str, task: asyncio.Task[None]) -> None:
        del self._probes[check_id]
        if not task.cancelled() and task.exception() is not None:
            _LOG.error("check_failed", check=check_id, exc_info=task.exception())

    async def _run_probe(self, check: Check) -> None:
        own_slots = self._service_slots.setdefault(
            check.service_name.lower(), asyncio.Semaphore(SERVICE_PROBES_MAX)
        )
        async with own_slots, self._slots:
            probe_result = await self.probe(check)
        current = self._replica.store.catalog().check(self._node, check.check_id)
        if current is None or current.definition != check.definition:
            return
        entry = self._scheduled.get(check.check_id)
        found = entry.tally.record(probe_result) if entry is not None else None
        if entry is None or found is None:
            return
        now = asyncio.get_running_loop().time()
        recent = now - entry.written < OUTPUT_PAUSE_S
        same = current.status == found.status
        if (same and current.output == found.output) or (same and recent):
            return
        command = UpdateCheck(self._node, check.check_id, check.type, *found)

        def done(result: Result | None, _error: KvnodeError | None) -> None:
            if result is not None:  # otherwise the next probe retries the write
                entry.written = now

        self._replica.write(command, done)

    # -- probes -------------------------------------------------------------------------------------

    async def probe(self, check: Check) -> ProbeResult:
        """Run a check once, within its timeout. A failure is returned as a critical result."""
        timeout_s = check.definition.timeout_ns / 1e9 or TIMEOUT_S
        try:
            async with asyncio.timeout(timeout_s):
                found = await (self._http(check) if check.type == "http" else self._tcp(check))
        except TimeoutError:
            found = ProbeResult(CRITICAL, f"{_target(check)}: no answer within {timeout_s:g} s")
        except (OSError, ValueError, aiohttp.ClientError) as error:
            found = ProbeResult(CRITICAL, f"{_target(check)}: {str(error) or type(error).__name__}")
        return ProbeResult(found.status, found.output[:OUTPUT_BYTES_MAX])

    async def _http(self, check: Check) -> ProbeResult:
        definition = check.definition
        tls_context = await self._context(verify=True)
        if self._session is None:
            # Use a new connection for each probe, because accepting one is part of the check.
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(force_close=True, limit=PROBES_MAX, ssl=tls_context),
                cookie_jar=aiohttp.DummyCookieJar(),  # the checks of all tenants share this session
                auto_decompress=False,
                headers={"User-Agent": f"kvnode/{__version__} health check"},
            )
        headers = [(name, value) for name, values in definition.header for value in values]
        method = (definition.method or "GET").upper()
        async with self._session.request(
            method,
            definition.http,
            headers=headers,
            data=definition.body or None,
            ssl=not definition.tls_skip_verify,  # True uses the connector's context
            server_hostname=definition.tls_server_name or None,
            allow_redirects=not definition.disable_redirects,
            max_redirects=10,
        ) as response:
            body = (await response.content.read(OUTPUT_BYTES_MAX)).decode("utf-8", "replace")
            reason = f"{response.status} {response.reason or ''}".strip()
            status = PASSING if 200 <= response.status < 300 else CRITICAL
            if response.status == 429:
                status = WARNING
            return ProbeResult(status, f"HTTP {method} {definition.http}: {reason} Output: {body}")

    async def _tcp(self, check: Check) -> ProbeResult:
        definition = check.definition
        address = parse_address(definition.tcp)
        options: dict[str, Any] = {}
        if definition.tcp_use_tls:
            options["ssl"] = await self._context(verify=not definition.tls_skip_verify)
            options["server_hostname"] = definition.tls_server_name or address.host
        _, writer = await asyncio.open_connection(address.host, address.port, **options)
        writer.close()
        return ProbeResult(PASSING, f"{_target(check)}: Success")

    async def _context(self, *, verify: bool) -> ssl.SSLContext:
        if verify not in self._tls_contexts:
            context = await asyncio.to_thread(trusting_context)
            if not verify:
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            self._tls_contexts[verify] = context
        return self._tls_contexts[verify]


def _target(check: Check) -> str:
    definition = check.definition
    if check.type == "http":
        return f"HTTP {definition.method or 'GET'} {definition.http}"
    return f"TCP{'+TLS' if definition.tcp_use_tls else ''} connect {definition.tcp}"


def _interval_s(check: Check) -> float:
    return max(INTERVAL_MIN_S, check.definition.interval_ns / 1e9)
