"""Lock clients and prefix watchers that record the responses they receive, with timestamps."""

import asyncio
import base64
import itertools
import json
import random
import time
from contextlib import closing
from dataclasses import dataclass, field
from typing import Any

from tests.support.http.plain_http import NeverSent, NoResponse, PlainConnection
from tests.support.http.wire import Response
from tests.support.processes import Cluster

TTL_S = 5.0
LOCK_DELAY_S = 1.0
_REQUEST_TIMEOUT_S = 15.0
"""Request timeout. A node without a leader holds a request for 7 s before it returns an error."""


class FailoverClient:
    """Sends one request at a time to a running node, and switches nodes if there is no response."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._connection: PlainConnection | None = None

    async def try_once(self, method: str, target: str, body: bytes = b"") -> Response | None:
        """Send a request once. Return None if it was not sent, failed or has an unknown outcome."""
        if self._connection is None:
            running = [node for node in self._cluster.nodes if node.is_running]
            if not running:
                await asyncio.sleep(0.05)
                return None
            node = self._rng.choice(running)
            self._connection = PlainConnection(self._cluster.socket, node.host, node.http_port)
        try:
            response = await self._connection.request(
                method, target, body, timeout_s=_REQUEST_TIMEOUT_S
            )
        except NeverSent, NoResponse:
            self.close()
            await asyncio.sleep(0.02)
            return None
        return response if response.status in (200, 404) else None

    async def retry(self, method: str, target: str, body: bytes = b"") -> Response:
        """Retry a request until it succeeds. The request must be idempotent."""
        while (response := await self.try_once(method, target, body)) is None:
            self.close()
        return response

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


@dataclass
class Hold:
    """One successful lock acquisition, as the client saw it."""

    key: str
    session: str
    index: int
    """Raft index of the acquisition."""
    notified_at: float
    renewed_at: float
    """When the last successful renewal was sent. The session must live for at least one TTL from then."""
    released: int = 0
    """Raft index of the release, or 0 if the lock was not released or the outcome is unknown."""
    release_requested_at: float = 0.0
    """When a release with an unknown outcome was sent, or 0 if there was none."""
    destroyed_at: float = 0.0
    """When the request to destroy the session was sent, or 0 if it was not."""


@dataclass
class LockHistory:
    """The observations of all lock clients."""

    holds: list[Hold] = field(default_factory=list)
    refused: int = 0
    sessions: int = 0
    violations: list[str] = field(default_factory=list)


class Locker:
    """Acquires locks until stopped. It releases each lock, or destroys or abandons the session."""

    def __init__(
        self,
        cluster: Cluster,
        number: int,
        keys: list[str],
        notes: LockHistory,
        stop: asyncio.Event,
    ) -> None:
        self._rng = random.Random(f"locker {number}")
        self._client = FailoverClient(cluster, self._rng)
        self._number = number
        self._keys = keys
        self._notes = notes
        self._stop = stop

    async def run(self) -> None:
        while not self._stop.is_set():
            await self._run_session()
        self._client.close()

    async def _run_session(self) -> None:
        """Create a session, try to acquire one lock with it, and hold the lock for a while."""
        renewed_at = time.monotonic()
        body = {"TTL": f"{TTL_S:g}s", "LockDelay": f"{LOCK_DELAY_S:g}s", "Name": f"c{self._number}"}
        created = await self._client.try_once(
            "PUT", "/v1/session/create", json.dumps(body).encode()
        )
        if created is None:
            return
        session = json.loads(created.body)["ID"]
        self._notes.sessions += 1
        key = self._rng.choice(self._keys)
        for _ in range(self._rng.randint(1, 60)):
            if self._stop.is_set():
                break
            if time.monotonic() - renewed_at > TTL_S / 3:
                alive, renewed_at = await self._renew(session, renewed_at)
                if not alive:
                    return
            value = f"{self._number} {session}".encode()
            response = await self._client.try_once("PUT", f"/v1/kv/{key}?acquire={session}", value)
            if response is None:
                break  # the acquisition may still be applied, so destroy the session
            if response.body == b"true":
                hold = Hold(key, session, response.kvnode_index, time.monotonic(), renewed_at)
                self._notes.holds.append(hold)
                await self._hold(hold)
                return
            self._notes.refused += 1
            await asyncio.sleep(self._rng.uniform(0.02, 0.3))
        await self._client.retry("PUT", f"/v1/session/destroy/{session}")

    async def _hold(self, hold: Hold) -> None:
        until = time.monotonic() + self._rng.uniform(0.0, 2.5)
        while time.monotonic() < until:
            alive, hold.renewed_at = await self._renew(hold.session, hold.renewed_at)
            if not alive:
                return
            seen = await self._client.try_once("GET", f"/v1/kv/{hold.key}?consistent")
            if seen is not None:
                owner = json.loads(seen.body)[0].get("Session") if seen.status == 200 else None
                age = time.monotonic() - hold.renewed_at
                if owner != hold.session and age < TTL_S:
                    self._record_violation(f"{hold} was lost after {age:.2f} s to {owner}")
            await asyncio.sleep(self._rng.uniform(0.05, 0.4))
        way = self._rng.random()
        if way < 0.6:
            target = f"/v1/kv/{hold.key}?release={hold.session}"
            requested_at = time.monotonic()
            response = await self._client.try_once("PUT", target, b"free")
            hold.release_requested_at = requested_at if response is None else 0.0
            if response is not None and response.body == b"true":
                hold.released = response.kvnode_index
                await self._client.retry("PUT", f"/v1/session/destroy/{hold.session}")
                return
        if way < 0.9:
            hold.destroyed_at = time.monotonic()
            await self._client.retry("PUT", f"/v1/session/destroy/{hold.session}")

    async def _renew(self, session: str, renewed_at: float) -> tuple[bool, float]:
        sent = time.monotonic()
        response = await self._client.try_once("PUT", f"/v1/session/renew/{session}")
        if response is None:
            return True, renewed_at
        if response.status == 200:
            return True, sent
        age = time.monotonic() - renewed_at
        if age < TTL_S:
            self._record_violation(
                f"session {session} expired {age:.2f} s after a renewal, TTL {TTL_S}"
            )
        return False, renewed_at

    def _record_violation(self, text: str) -> None:
        self._notes.violations.append(text)


def check_holds(notes: LockHistory) -> None:
    """Check mutual exclusion by index, that no session expired early, and that lock-delay held."""
    assert not notes.violations, notes.violations[:5]
    by_key: dict[str, list[Hold]] = {}
    for hold in notes.holds:
        by_key.setdefault(hold.key, []).append(hold)
    for holds in by_key.values():
        holds.sort(key=lambda hold: hold.index)
        for one, other in itertools.pairwise(holds):
            assert one.index < other.index, (one, other)
            assert one.session != other.session, (one, other)
            if one.released:
                assert one.released < other.index, (one, other)
            elif one.release_requested_at:  # a release that was applied causes no lock-delay
                assert other.notified_at >= one.release_requested_at, (one, other)
            elif one.destroyed_at:
                assert other.notified_at >= one.destroyed_at + LOCK_DELAY_S, (one, other)
            else:
                assert other.notified_at >= one.renewed_at + TTL_S + LOCK_DELAY_S, (one, other)


class Watcher:
    """Watches a prefix with blocking queries on any node, and keeps the latest result."""

    def __init__(self, cluster: Cluster, number: int, prefix: str) -> None:
        self._client = FailoverClient(cluster, random.Random(f"watcher {number}"))
        self.prefix = prefix
        self.index = 0
        self.state: dict[str, tuple[str, int]] = {}
        self.wakes = 0
        self.fell: list[tuple[int, int]] = []

    async def run(self) -> None:
        with closing(self._client):
            while True:
                await self._query()

    async def _query(self) -> None:
        target = f"/v1/kv/{self.prefix}?recurse&wait=10s&index={self.index}"
        response = await self._client.try_once("GET", target)
        if response is None:
            self._client.close()
            return
        index = int(response.headers["x-consul-index"])
        if index < self.index:
            self.fell.append((self.index, index))
        self.wakes += index != self.index
        self.index = index
        self.state = pairs(response)


def pairs(response: Response) -> dict[str, tuple[str, int]]:
    """Return the value and ModifyIndex of each key in the response to a recursive read."""
    found: list[dict[str, Any]] = json.loads(response.body) if response.status == 200 else []
    return {
        item["Key"]: (base64.b64decode(item["Value"] or "").decode(), item["ModifyIndex"])
        for item in found
    }


async def write_under(
    cluster: Cluster, number: int, prefix: str, stop: asyncio.Event, counts: dict[str, int]
) -> None:
    """Put and delete random keys under a prefix until ``stop`` is set."""
    rng = random.Random(f"writer {number}")
    send = FailoverClient(cluster, rng)
    sequence = 0
    while not stop.is_set():
        sequence += 1
        key = f"{prefix}{rng.randrange(5)}"
        way = rng.random()
        if way < 0.75:
            response = await send.try_once("PUT", f"/v1/kv/{key}", f"{sequence}".encode())
        elif way < 0.95:
            response = await send.try_once("DELETE", f"/v1/kv/{key}")
        else:
            response = await send.try_once("DELETE", f"/v1/kv/{prefix}?recurse")
        counts["acknowledged" if response is not None else "unknown"] += 1
        await asyncio.sleep(rng.uniform(0.0, 0.1))
    send.close()


async def final_states_are_seen(cluster: Cluster, watchers: list[Watcher]) -> None:
    """Check that every watcher reaches the final state after the writes stop."""
    send = FailoverClient(cluster, random.Random(32))

    async def all_seen() -> bool:
        # A write with an unknown outcome may still be applied, so read the state each time.
        final = pairs(await send.retry("GET", "/v1/kv/watched/?recurse"))
        return all(watcher.state == under(final, watcher.prefix) for watcher in watchers)

    await cluster.until(all_seen, "every watcher saw the final state")
    send.close()


def under(final: dict[str, tuple[str, int]], prefix: str) -> dict[str, tuple[str, int]]:
    return {key: pair for key, pair in final.items() if key.startswith(prefix)}
