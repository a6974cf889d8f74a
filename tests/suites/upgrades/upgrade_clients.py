"""Clients that run during an upgrade: one sends every kind of write, and one fails over."""

import asyncio
import json
import random
import uuid
from collections import Counter

from tests.support.chaos.lock_clients import FailoverClient
from tests.support.http.plain_http import NeverSent, NoResponse, PlainConnection
from tests.support.processes import Cluster, Node

_REQUEST_TIMEOUT_S = 20.0
"""Request timeout. A node without a leader holds a request for 7 s before it returns an error."""


class AllWritesClient:
    """Sends many kinds of writes in random order, for both versions to apply."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self._rng = random.Random(f"everything {number}")
        self._client = FailoverClient(cluster, self._rng)
        self._session = ""
        self.answered: Counter[str] = Counter()

    async def run(self, stop: asyncio.Event) -> None:
        """Send requests until ``stop`` is set."""
        while not stop.is_set():
            what, method, target, body = self._next()
            response = await self._client.try_once(method, target, body)
            if response is not None:
                self.answered[what] += 1
                if what == "session":
                    self._session = json.loads(response.body)["ID"]
            await asyncio.sleep(self._rng.uniform(0.0, 0.04))
        self._client.close()

    def _next(self) -> tuple[str, str, str, bytes]:
        rng = self._rng
        key = f"every/{rng.choice('ab')}/{rng.randrange(6)}"
        value = f"{rng.random()}".encode()
        service = {"Name": f"s{rng.randrange(3)}", "ID": f"s{rng.randrange(6)}", "Port": 1}
        check = {"CheckID": "c", "Name": "c", "Status": rng.choice(("passing", "critical"))}
        node = {"Node": f"ext-{rng.randrange(3)}", "Address": "192.0.2.1"}
        registered = {**node, "Service": {"Service": service["Name"]}, "Check": check}
        verbs = ("set", "delete", "get-or-empty", "delete-tree")
        operations = [
            {
                "KV": {
                    "Verb": rng.choice(verbs),
                    "Key": f"every/b/{rng.randrange(6)}",
                    "Value": "YQ==",
                }
            }
            for _ in range(3)
        ]
        session = {"TTL": "10s", "LockDelay": "1s", "Behavior": rng.choice(("release", "delete"))}
        return rng.choice(
            (
                ("set", "PUT", f"/v1/kv/{key}?flags={rng.randrange(9)}", value),
                ("plain", "POST", f"/kv/{key}", value),
                ("ttl", "PUT", f"/v1/kv/{key}?ttl={rng.randint(1, 5)}s", value),
                ("add", "PUT", f"/v1/kv/every/n?add={rng.randint(-5, 5)}", b""),
                ("copy", "PUT", "/v1/kv/every/b/?copy=every/a/&recurse&overwrite", b""),
                ("move", "PUT", "/v1/kv/every/a/?move=every/b/&recurse&overwrite", b""),
                ("delete", "DELETE", f"/v1/kv/{key}", b""),
                ("delete tree", "DELETE", f"/v1/kv/{key[:-1]}?recurse", b""),
                ("transaction", "PUT", "/v1/txn", json.dumps(operations).encode()),
                ("session", "PUT", "/v1/session/create", json.dumps(session).encode()),
                ("lock", "PUT", f"/v1/kv/{key}?acquire={self._session}", value),
                ("unlock", "PUT", f"/v1/kv/{key}?release={self._session}&keep", b""),
                ("end", "PUT", f"/v1/session/destroy/{self._session or uuid.uuid4()}", b""),
                ("event", "PUT", "/v1/event/fire/every", value),
                ("service", "PUT", "/v1/catalog/register", json.dumps(registered).encode()),
                ("node gone", "PUT", "/v1/catalog/deregister", json.dumps(node).encode()),
                (
                    "agent service",
                    "PUT",
                    "/v1/agent/service/register",
                    json.dumps(service).encode(),
                ),
                ("history", "GET", f"/v1/kv/{key}?history", b""),
            )
        )


class RetryingClient:
    """Tries each node in turn until one succeeds, like a client that is given all addresses."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._connections: dict[str, PlainConnection] = {}
        self.answered = 0
        self.refused_by_all: list[str] = []

    async def run(self, stop: asyncio.Event) -> None:
        """Alternately write and read a key until ``stop`` is set."""
        while not stop.is_set():
            self.answered += 1
            value = f"{self.answered}".encode()
            await self._send("PUT", "/v1/kv/insistent", value)
            found = await self._send("GET", "/v1/kv/insistent?raw")
            if found not in (None, value):
                self.refused_by_all.append(f"{value!r} was written, {found!r} read")
            await asyncio.sleep(0.02)
        for connection in self._connections.values():
            connection.close()

    async def _send(self, method: str, target: str, body: bytes = b"") -> bytes | None:
        reasons = []
        first = self.answered % len(self._cluster.nodes)
        for node in [*self._cluster.nodes[first:], *self._cluster.nodes[:first]]:
            try:
                response = await self._connection_to(node).request(
                    method, target, body, timeout_s=_REQUEST_TIMEOUT_S
                )
            except (NeverSent, NoResponse) as error:
                reasons.append(f"{node.name}: {error!r}")
                continue
            if response.status == 200:
                return response.body
            reasons.append(f"{node.name}: {response.status} {response.body[:200]!r}")
        self.refused_by_all.append(f"{method} {target}: {reasons}")
        return None

    def _connection_to(self, node: Node) -> PlainConnection:
        if node.name not in self._connections:
            connection = PlainConnection(self._cluster.socket, node.host, node.http_port)
            self._connections[node.name] = connection
        return self._connections[node.name]
