"""Turns the operations of a benchmark into requests, and classifies their responses."""

import json
from base64 import b64decode, b64encode
from random import Random
from time import monotonic
from typing import Final, NamedTuple, assert_never
from urllib.parse import quote

from kvnode.cli.bench.connection import NO_RESPONSE, BenchConnection, BenchResponse
from kvnode.cli.bench.fixtures import INSTANCES, Fixtures
from kvnode.cli.bench.keys import KeyTracker, writer_of
from kvnode.cli.bench.plan import VALUE_BYTES_MIN, BenchPlan, Operation, RequestOutcome
from kvnode.cli.bench.results import Results
from kvnode.common.net.error_texts import is_definite_rejection

_ANSWERED: Final = RequestOutcome.ANSWERED


class OperationResult(NamedTuple):
    """The result of an operation."""

    response: BenchResponse
    """The response to its last request."""
    outcome: RequestOutcome
    setup_s: float = 0.0
    """The time of preparatory requests, which is not part of the latency."""


class BenchClient:
    """One simulated client, which performs one operation at a time. Call ``close`` at the end.

    Attributes:
        connection: Await its ``is_open`` before each operation.
        own_keys: The keys that only this client writes.
        random: The source of its choices, seeded by the plan.
    """

    def __init__(
        self, number: int, plan: BenchPlan, results: Results, keys: KeyTracker, fixtures: Fixtures
    ) -> None:
        """Create the client without connecting."""
        self.number = number
        self.connection = BenchConnection(plan, results, number)
        self.own_keys = range(number, plan.keys, plan.connections)
        self.random = Random(f"{plan.seed}/{number}" if plan.seed else None)
        self._watcher = BenchConnection(plan, results, number + 1)
        self._keys = keys
        self._fixtures = fixtures

    def close(self) -> None:
        """Close the connections."""
        self.connection.close()
        self._watcher.close()

    async def perform(self, operation: Operation, key: int) -> OperationResult:
        """Perform an operation on one of ``own_keys``. Catalog and session operations ignore the key."""
        fixtures = self._fixtures
        match operation:
            case Operation.GET:
                reply = await self._get(self.connection, key)
            case Operation.PUT:
                reply = await self._put(key, *self._keys.next_value())
            case Operation.STALE:
                reply = await self._read(self._path(key) + "?raw&stale")
            case Operation.LIST:
                reply = await self._read(self._path(key)[:-1] + "?keys")
            case Operation.RECURSE:
                reply = await self._read(self._path(key)[:-2] + "?recurse")
            case Operation.DELETE:
                reply = _classify(await self.connection.request("DELETE", self._path(key)))
                self._keys.note(key, 0, reply.outcome)
            case Operation.TXN:
                reply = await self._transaction(key)
            case Operation.LOCK:
                reply = await self._lock(key)
            case Operation.WATCH:
                reply = await self._watch(key)
            case Operation.HEALTH:
                path = f"/v1/health/service/{fixtures.service(self.random.randrange(INSTANCES))}"
                reply = _classify(await self.connection.request("GET", path + "?passing"))
            case Operation.REGISTER:
                output = f"{self.random.getrandbits(64):x}"
                reply = await self.put(*fixtures.register(self.random.randrange(INSTANCES), output))
            case Operation.RENEW:
                reply = await self.put(f"/v1/session/renew/{fixtures.session}", b"")
            case _:
                assert_never(operation)
        return reply

    async def put(self, path: str, body: bytes) -> OperationResult:
        """Send a PUT request to any route."""
        return _classify(await self.connection.request("PUT", path, body))

    async def remove(self, key: int) -> OperationResult:
        """Delete a key by compare-and-set if it holds a value of this run, and otherwise leave it."""
        current = await self.connection.request("GET", self._path(key), whole_body=True)
        if current.status != 200:
            return _classify_read(current)
        try:
            (entry,) = json.loads(current.body)
            # X-Consul-Index would not do, because it can be higher, as after a snapshot restore.
            value, index = b64decode(entry["Value"] or ""), entry["ModifyIndex"]
        except ValueError, LookupError, TypeError:
            return OperationResult(current, RequestOutcome.FAILED)
        if writer_of(value) != self._keys.run_id:
            return OperationResult(
                current._replace(body=b""), _ANSWERED
            )  # the caller retains each response
        path = f"{self._path(key)}?cas={index}"
        return _classify_conditional(await self.connection.request("DELETE", path))

    async def _get(self, connection: BenchConnection, key: int) -> OperationResult:
        response = await connection.request("GET", self._path(key) + "?raw")
        if response.status in (200, 404):
            value = response.body if response.status == 200 else None
            self._keys.check(key, value, response.body_bytes)
        return _classify_read(response)

    def _path(self, key: int) -> str:
        return "/v1/kv/" + quote(self._keys.names[key], safe="/")

    async def _read(self, path: str) -> OperationResult:
        return _classify_read(await self.connection.request("GET", path))

    async def _put(self, key: int, put: int, value: bytes, query: str = "") -> OperationResult:
        response = await self.connection.request("PUT", self._path(key) + query, value)
        reply = _classify_conditional(response)
        self._keys.note(key, put, reply.outcome)
        return reply

    async def _transaction(self, key: int) -> OperationResult:
        put, value = self._keys.next_value()
        written, names = (key, self.random.choice(self.own_keys)), self._keys.names
        encoded = b64encode(value).decode()
        steps = [{"Verb": "set", "Key": names[each], "Value": encoded} for each in written]
        steps.append({"Verb": "get", "Key": names[key]})
        reply = await self.put("/v1/txn", json.dumps([{"KV": step} for step in steps]).encode())
        for each in set(written):
            self._keys.note(each, put, reply.outcome)
        return reply

    async def _lock(self, key: int) -> OperationResult:
        session = self._fixtures.session
        reply = await self._put(key, *self._keys.next_value(), f"?acquire={session}")
        if reply.outcome is not _ANSWERED:
            return reply
        return await self._put(key, *self._keys.next_value(), f"?release={session}")

    async def _watch(self, key: int) -> OperationResult:
        """Put a value while a blocking query waits for it."""
        began, watcher, path = monotonic(), self._watcher, self._path(key) + "?raw"
        if not await watcher.is_open():
            return OperationResult(NO_RESPONSE, RequestOutcome.REFUSED)
        seen = await self._get(watcher, key)
        if seen.outcome is not _ANSWERED:
            return OperationResult(seen.response, RequestOutcome.REFUSED)  # nothing was written
        pending = watcher.request("GET", f"{path}&index={seen.response.consul_index}")
        setup_s = monotonic() - began
        put, value = self._keys.next_value()
        written = await self._put(key, put, value)
        if written.outcome is not _ANSWERED:
            if not pending.done():
                watcher.close()
                await pending
            return written
        seen = _classify_read(await pending)
        if seen.outcome is _ANSWERED and not seen.response.body.startswith(value[:VALUE_BYTES_MIN]):
            # A blocking query may return without a change. The put has been acknowledged by now.
            seen = await self._get(watcher, key)
        return OperationResult(seen.response, seen.outcome, setup_s)


def _classify(response: BenchResponse) -> OperationResult:
    status = response.status
    if status == 200:
        return OperationResult(response, _ANSWERED)
    if status in (413, 429) or is_definite_rejection(response.body.decode(errors="replace")):
        return OperationResult(response, RequestOutcome.REFUSED)
    return OperationResult(
        response, RequestOutcome.FAILED if 400 <= status < 500 else RequestOutcome.UNKNOWN
    )


def _classify_read(response: BenchResponse) -> OperationResult:
    """Classify a read of keys, for which a missing key is a valid result."""
    return OperationResult(response, _ANSWERED) if response.status == 404 else _classify(response)


def _classify_conditional(response: BenchResponse) -> OperationResult:
    """Classify a write, whose response is ``false`` if its condition did not hold."""
    if response.status == 200 and response.body.strip() == b"false":
        return OperationResult(response, RequestOutcome.REFUSED)
    return _classify(response)
