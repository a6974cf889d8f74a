"""Clients that record every operation with its timing and outcome.

There are two kinds of keys. *Shared* keys (``h<epoch>/k<n>``) are written by all clients concurrently
and are the input of the linearizability checker. They are replaced with new ones every few seconds to
keep each key's history short. *Ledger* keys (``w/<client>/<n>``) are written once by one client, so an
acknowledged one that is missing at the end is a lost write.

Outcomes are classified as documented in ``docs/reference/api.md``. A response with ``Retry-After``
means that nothing changed, so the operation is recorded as *failed*, and it is a violation if its value
appears later.
"""

import asyncio
import base64
import json
import random
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from tests.support.http.plain_http import NeverSent, NoResponse, PlainConnection
from tests.support.http.wire import Response
from tests.support.linearizability.operations import Operation, Pending, Recorder
from tests.support.processes import Cluster, Node

SHARED_KEYS = 8
EPOCH_S = 12.0
"""How long a set of shared keys is used."""
TIMEOUT_S = 3.0
"""How long a client waits for a response."""
_UNKNOWN = b"the outcome of this write is unknown"
_LARGE_BYTES = 20_000

WEIGHTS = {
    "read": 36,
    "set": 24,
    "cas": 12,
    "ledger": 12,
    "delete": 4,
    "delete_cas": 2,
    "list": 4,
    "names": 2,
    "stale": 4,
    "delete_all": 0.4,
}


@dataclass(frozen=True)
class Listing:
    """A recursive read of an epoch's keys, which must be a consistent snapshot."""

    called: float
    returned: float
    epoch: int
    found: dict[str, int]
    """ModifyIndex of each key in the response."""


@dataclass
class Workload:
    """A set of concurrent clients and their recorded history."""

    cluster: Cluster
    seed: int
    clients: int = 6
    think_s: float = 0.02
    """A client's average pause between a response and its next request."""
    recorder: Recorder = field(default_factory=Recorder)
    ledger: dict[str, str] = field(default_factory=dict)
    """Value of each acknowledged ledger key."""
    in_doubt: dict[str, str] = field(default_factory=dict)
    """Ledger keys whose outcome is unknown."""
    listings: list[Listing] = field(default_factory=list)
    outcomes: Counter[str] = field(default_factory=Counter)
    surprises: list[str] = field(default_factory=list)
    """Undocumented or incorrect responses. Each one fails the test."""
    refusals: Counter[str] = field(default_factory=Counter)
    """Counts of error responses by status and message."""
    acknowledged: list[tuple[float, float]] = field(default_factory=list)
    """The request time and the response time of each acknowledged write."""
    epochs: int = 1
    _stop: asyncio.Event = field(default_factory=asyncio.Event)
    _tasks: list[asyncio.Task[None]] = field(default_factory=list)
    _attempted_values: set[str] = field(default_factory=set)
    """Every value that any client tried to write."""

    async def __aenter__(self) -> Workload:
        self._tasks = [
            asyncio.create_task(_Client(self, number).run(), name=f"client-{number}")
            for number in range(self.clients)
        ]
        self._tasks.append(asyncio.create_task(self._advance_epochs(), name="epochs"))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def stop(self) -> None:
        """Wait for requests in flight, then mark pending operations as unknown. Idempotent."""
        self._stop.set()
        tasks, self._tasks = self._tasks, []
        for result in await asyncio.gather(*tasks, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
        for pending in list(self.recorder.pending.values()):
            pending.unknown()

    @property
    def stopping(self) -> bool:
        return self._stop.is_set()

    @property
    def failed(self) -> bool:
        """Whether a client has exited, which before ``stop`` happens only on an error."""
        return any(task.done() for task in self._tasks)

    async def _advance_epochs(self) -> None:
        while not self._stop.is_set():
            try:
                async with asyncio.timeout(EPOCH_S):
                    await self._stop.wait()
            except TimeoutError:
                self.epochs += 1

    async def pause(self, seconds: float) -> None:
        """Sleep for ``seconds`` or until the workload stops."""
        try:
            async with asyncio.timeout(seconds):
                await self._stop.wait()
        except TimeoutError:
            pass

    async def progress(self, count: int = 1) -> None:
        """Wait until ``count`` more writes are acknowledged, not counting those in flight."""
        goal = len(self.acknowledged) + self.clients + count
        await self.cluster.until(lambda: len(self.acknowledged) >= goal, f"{count} more writes")

    def completed(self) -> int:
        """Return the number of operations that got a definite, non-error response."""
        return sum(n for what, n in self.outcomes.items() if what.endswith(" ok"))


def shared_keys(epoch: int) -> list[str]:
    """Return the names of an epoch's shared keys."""
    return [f"h{epoch}/k{number}" for number in range(SHARED_KEYS)]


class _Client:
    """A client that runs one operation at a time and occasionally switches nodes."""

    def __init__(self, load: Workload, number: int) -> None:
        self._load = load
        self._number = number
        self._rng = random.Random(load.seed * 1000 + number)
        self._name = f"c{number}"
        self._retired = 0
        self._sequence = 0
        self._node = self._rng.choice(load.cluster.nodes)
        self._connections: dict[str, PlainConnection] = {}
        self._seen: dict[str, int] = {}
        """ModifyIndex of a key, as last seen by this client."""

    async def run(self) -> None:
        load, rng = self._load, self._rng
        kinds, weights = list(WEIGHTS), list(WEIGHTS.values())
        try:
            while not load.stopping:
                if rng.random() < 0.05:
                    self._node = rng.choice(load.cluster.nodes)
                kind = rng.choices(kinds, weights)[0]
                succeeded = await getattr(self, f"_{kind}")()
                load.outcomes[f"{kind} {'ok' if succeeded else 'not'}"] += 1
                if not succeeded:
                    self._node = rng.choice(load.cluster.nodes)
                    await load.pause(0.05)
                await load.pause(rng.expovariate(1 / load.think_s))
        finally:
            for connection in self._connections.values():
                connection.close()

    # -- operations: each returns whether it got a definite response -------------------------------

    async def _read(self) -> bool:
        key = self._key()
        pending = self._call("read", key)
        style = self._rng.choice(("/v1/kv/{}", "/v1/kv/{}?raw", "/v1/kv/{}?consistent", "/kv/{}"))
        response = await self._request("GET", style.format(key), pending)
        if response is None:
            return False
        if response.status == 404:
            pending.ok(time.monotonic())
            return True
        value, index = _value_of(response, v1=style in {"/v1/kv/{}", "/v1/kv/{}?consistent"})
        self._seen[key] = index
        pending.ok(time.monotonic(), value=value, index=index)
        return True

    async def _set(self, cas: int | None = None) -> bool:
        key, value = self._key(), self._value()
        return await self._write("set", key, value, cas)

    async def _cas(self) -> bool:
        key = self._key()
        return await self._write("set", key, self._value(), self._condition(key))

    async def _delete(self) -> bool:
        return await self._write("delete", self._key(), None, None)

    async def _delete_cas(self) -> bool:
        key = self._key()
        return await self._write("delete", key, None, self._seen.get(key, 1))

    async def _write(self, kind: str, key: str, value: str | None, cas: int | None) -> bool:
        pending = self._call("set" if kind == "set" else "delete", key, value=value, cas=cas)
        v1 = self._rng.random() < 0.5
        target = f"{'/v1' if v1 else ''}/kv/{key}" + ("" if cas is None else f"?cas={cas}")
        method = "DELETE" if kind == "delete" else self._rng.choice(("PUT", "PUT", "POST"))
        response = await self._request(method, target, pending, (value or "").encode())
        if response is None:
            return False
        applied = response.body == b"true" if v1 else response.status == 200
        now = time.monotonic()
        pending.ok(now, applied=applied, index=response.kvnode_index)
        if applied:
            self._seen[key] = response.kvnode_index
            self._load.acknowledged.append((pending.called, now))
        return True

    async def _ledger(self) -> bool:
        load = self._load
        self._sequence += 1
        key, value = f"w/{self._name}/{self._sequence}", self._value()
        called = time.monotonic()
        response = await self._request("PUT", f"/v1/kv/{key}", None, value.encode(), key)
        if response is None:
            return False
        if response.body != b"true":
            load.surprises.append(f"{key}: a plain write returned {response.body!r}")
        load.ledger[key] = value
        load.acknowledged.append((called, time.monotonic()))
        return True

    async def _list(self) -> bool:
        """Read all keys of the epoch in one request."""
        epoch, called = self._load.epochs, time.monotonic()
        response = await self._request("GET", f"/v1/kv/h{epoch}/?recurse", None)
        if response is None:
            return False
        items = json.loads(response.body) if response.status == 200 else []
        found = {item["Key"]: item for item in items}
        now = time.monotonic()
        for key in shared_keys(epoch):
            item = found.pop(key, None)
            value = None if item is None else base64.b64decode(item["Value"]).decode()
            index = None if item is None else item["ModifyIndex"]
            self._note_read(key, called, now, value, index)
        if found:
            self._load.surprises.append(f"a list of h{epoch}/ holds {sorted(found)}")
        indexes = {item["Key"]: int(item["ModifyIndex"]) for item in items}
        self._load.listings.append(Listing(called, now, epoch, indexes))
        return True

    async def _names(self) -> bool:
        """List the epoch's key names, and record each absent key as a read of a missing key."""
        epoch, called = self._load.epochs, time.monotonic()
        response = await self._request("GET", f"/kv/h{epoch}/?keys", None)
        if response is None:
            return False
        names = set(json.loads(response.body))
        now = time.monotonic()
        for key in shared_keys(epoch):
            if key not in names:
                self._note_read(key, called, now, None, None)
        return True

    async def _stale(self) -> bool:
        """Do a stale read. The value may be old, but some client must have written it."""
        response = await self._request("GET", f"/v1/kv/{self._key()}?stale", None)
        if response is None:
            return False
        if response.status == 200:
            value, _ = _value_of(response, v1=True)
            if value not in self._load._attempted_values:
                self._load.surprises.append(f"a stale read showed {value!r:.80}")
        return True

    async def _delete_all(self) -> bool:
        """Delete the epoch's keys recursively, and record one delete per key at the same index."""
        epoch = self._load.epochs
        pendings = [self._call("delete", key) for key in shared_keys(epoch)]
        response = await self._request("DELETE", f"/v1/kv/h{epoch}/?recurse", pendings)
        if response is None:
            return False
        now = time.monotonic()
        for pending in pendings:
            pending.ok(now, applied=True, index=response.kvnode_index)
        self._load.acknowledged.append((pendings[0].called, now))
        return True

    # -- helpers ------------------------------------------------------------------------------------

    async def _request(
        self,
        method: str,
        target: str,
        pending: Pending | Sequence[Pending] | None,
        body: bytes = b"",
        ledger_key: str = "",
    ) -> Response | None:
        """Send a request. If it fails or times out, record that on ``pending`` and return None."""
        calls = [pending] if isinstance(pending, Pending) else list(pending or ())
        node = self._node
        try:
            connection = self._connection(node)
            response = await connection.request(method, target, body, timeout_s=TIMEOUT_S)
        except NeverSent:
            for call in calls:
                call.failed()
            return None
        except NoResponse:
            self._record_unknown(calls, ledger_key, body)
            return None
        outcome = _classify(method, target, response)
        if outcome == "ok":
            return response
        text = response.body.decode(errors="replace").strip()
        self._load.refusals[f"{response.status} {text[:100]}"] += 1
        if outcome == "refused":
            for call in calls:
                call.failed()
        else:
            if outcome == "surprise":
                self._load.surprises.append(
                    f"{method} {target} -> {node.name}: {response.status} {text[:200]}"
                )
            self._record_unknown(calls, ledger_key, body)
        return None

    def _record_unknown(self, calls: Sequence[Pending], ledger_key: str, body: bytes) -> None:
        """Record an unknown outcome. The client continues under a new name, as the call stays open."""
        for call in calls:
            call.unknown()
        if ledger_key:
            self._load.in_doubt[ledger_key] = body.decode()
        self._retired += 1
        self._name = f"c{self._number}.{self._retired}"

    def _connection(self, node: Node) -> PlainConnection:
        found = self._connections.get(node.url)
        if found is None:
            found = PlainConnection(self._load.cluster.socket, node.host, node.http_port)
            self._connections[node.url] = found
        return found

    def _call(
        self, kind: str, key: str, *, value: str | None = None, cas: int | None = None
    ) -> Pending:
        assert kind in {"set", "delete", "read"}
        now = time.monotonic()
        return self._load.recorder.call(
            self._name,
            kind,  # type: ignore[arg-type]  # asserted above
            key,
            now,
            value=value,
            cas=cas,
        )

    def _note_read(
        self, key: str, called: float, now: float, value: str | None, index: int | None
    ) -> None:
        operation = Operation(self._name, "read", key, called, now, value, index=index)
        self._load.recorder.operations.append(operation)

    def _key(self) -> str:
        return self._rng.choice(shared_keys(self._load.epochs))

    def _value(self) -> str:
        self._sequence += 1
        size = _LARGE_BYTES if self._rng.random() < 0.01 else self._rng.randrange(200)
        value = f"{self._number}-{self._sequence}-" + "x" * size
        self._load._attempted_values.add(value)
        return value

    def _condition(self, key: str) -> int:
        """Return a CAS index: usually the last one seen, and sometimes an outdated one."""
        seen = self._seen.get(key, 0)
        return max(0, seen - 1) if self._rng.random() < 0.15 else seen


def _value_of(response: Response, *, v1: bool) -> tuple[str, int]:
    if v1:
        (item,) = json.loads(response.body)
        return base64.b64decode(item["Value"] or "").decode(), int(item["ModifyIndex"])
    index = response.headers.get("x-kvnode-index") or response.headers["x-consul-index"]
    return response.body.decode(), int(index)


def _classify(method: str, target: str, response: Response) -> str:
    """Classify a response as ``ok``, ``refused`` (no effect), ``unknown`` or ``surprise``."""
    status = response.status
    if status == 200:
        return "ok"
    if method == "GET":
        if status == 404:
            return "ok"
        return "refused" if "retry-after" in response.headers else _failed_read(response)
    if status == 409 and "cas=" in target and target.startswith("/kv/"):
        return "ok"
    if status in {500, 503, 429} and "retry-after" in response.headers:
        return "refused"
    if status in {500, 504} and _UNKNOWN in response.body:
        return "unknown"
    return "surprise"


def _failed_read(response: Response) -> str:
    """Classify a failed read. A read has no effect, so its outcome is never unknown."""
    return "refused" if response.status in {500, 503, 504} and response.body else "surprise"


def written(operations: Sequence[Operation]) -> Callable[[str], list[Operation]]:
    """Return a function that lists a key's applied writes in index order."""
    per_key: dict[str, list[Operation]] = {}
    for operation in operations:
        if operation.kind != "read" and operation.applied and operation.index is not None:
            per_key.setdefault(operation.key, []).append(operation)
    for found in per_key.values():
        found.sort(key=lambda op: op.index or 0)
    return lambda key: per_key.get(key, [])
