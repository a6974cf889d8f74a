"""The data written to the volumes of released versions, and the requests that read it back.

``python -m tests.suites.upgrades.make_volumes`` fills volumes using real nodes of a released version and
records their responses. ``test_volumes.py`` opens the volumes with the current version and replays the
requests.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Container
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import aiohttp

from tests.support.ports import free_ports
from tests.support.processes import Cluster, Node
from tests.support.released import ROOT, extract

FOLDER: Final = ROOT / "tests/suites/upgrades/volumes"
FLAGS: Final = (
    "--idempotency-window-s=604800",
    "--node-failure-s=86400",
    "--session-ttl-min-s=1",
)
"""Long time limits, so that no data expires during a slow test."""
KEPT_HEADERS: Final = (
    "X-Consul-Index",
    "X-Kvnode-Index",
    "X-Kvnode-Flags",
    "X-Kvnode-TTL",
    "X-Kvnode-Oldest-Index",
    "X-Kvnode-Count",
)
TEN_YEARS: Final = "87600h"
AGENT: Final = "agent"
"""The name of a node that is not a server."""
CACHE_ADDRESSES: Final = ("kv-1.invalid", "KV-0.invalid:80", "https://me:secret@[::1]:8501/proxy/")
"""The addresses of the client whose cache is stored. They determine the file's name, and are never used."""


@dataclass
class Exchange:
    """A request and its response."""

    method: str
    target: str
    status: int = 0
    headers: dict[str, str] = field(default_factory=dict)
    body: Any = ""
    """The response body: parsed JSON, a string, or ``{"base64": …}`` for binary data."""
    sent: str = ""
    idempotency_key: str = ""
    node: str = ""
    """The node that received the request."""
    token: str = ""
    """The ACL token of the request. Without one, the node uses its default token."""


@dataclass
class Record:
    """The JSON file stored with a volume: version, flags, node names and recorded exchanges."""

    version: str
    flags: list[str]
    nodes: list[str]
    exchanges: list[Exchange]

    def save(self, name: str) -> None:
        plain = asdict(self)
        plain["exchanges"] = [
            {key: value for key, value in exchange.items() if value not in ("", {})}
            for exchange in plain["exchanges"]
        ]
        lines = ",\n  ".join(json.dumps(exchange) for exchange in plain.pop("exchanges"))
        head = json.dumps(plain)[:-1]
        (FOLDER / f"{name}.json").write_text(f'{head}, "exchanges": [\n  {lines}\n]}}\n')

    @classmethod
    def load(cls, name: str) -> Record:
        plain = json.loads((FOLDER / f"{name}.json").read_text())
        plain["exchanges"] = [Exchange(**exchange) for exchange in plain["exchanges"]]
        return cls(**plain)


def names() -> list[str]:
    """Return the names of all stored volumes and snapshot archives."""
    return sorted(path.stem for path in FOLDER.glob("*.json"))


def unpack(name: str, place: Path) -> None:
    """Unpack a volume into one directory per node, in the layout of ``Node.directory``."""
    extract(FOLDER / f"{name}.tar.xz", place)


def nodes_on(place: Path, record: Record, environment: dict[str, str]) -> list[Node]:
    """Create nodes on free ports for the volumes in ``place``."""
    count = len(record.nodes)
    ports = free_ports(2 * count)
    joins = [f"--retry-join=127.0.0.1:{port}" for port in ports[count:]]
    # No peer connects to a single node, so it can advertise a fixed address. This keeps its catalog
    # entry unchanged.
    place_flags = joins if count > 1 else ["--advertise=127.0.0.1:8300"]
    servers = sum(name != AGENT for name in record.nodes)
    return [
        Node(
            name,
            place / name,
            ports[number],
            ports[count + number],
            [
                "--server=false" if name == AGENT else f"--bootstrap-expect={servers}",
                *place_flags,
                *record.flags,
            ],
            environment=environment,
        )
        for number, name in enumerate(record.nodes)
    ]


async def send_exchange(cluster: Cluster, exchange: Exchange) -> Exchange:
    """Send the request of an exchange, and return a copy with the new response."""
    node = next(node for node in cluster.nodes if node.name == exchange.node)
    headers = {"Idempotency-Key": exchange.idempotency_key} if exchange.idempotency_key else {}
    if exchange.token:
        headers["X-Consul-Token"] = exchange.token
    async with cluster.session.request(
        exchange.method, node.url + exchange.target, data=exchange.sent.encode(), headers=headers
    ) as response:
        body = await response.read()
        kept = {name: response.headers[name] for name in KEPT_HEADERS if name in response.headers}
        return replace(
            exchange, status=response.status, headers=kept, body=_readable(body, response)
        )


def _readable(body: bytes, response: aiohttp.ClientResponse) -> Any:
    if response.content_type == "application/json":
        return json.loads(body)
    try:
        return body.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(body).decode()}


class Author:
    """Writes one record of every kind that a volume of 0.1.0 can hold."""

    flags: tuple[str, ...] = FLAGS
    archived: tuple[str, ...] = ("/v1/kv/?recurse", "/kv/ttl/years?ttl", "/v1/session/list")
    """The reads whose responses a restored snapshot archive must reproduce."""

    def __init__(self, cluster: Cluster, node: Node) -> None:
        self._cluster = cluster
        self._node = node
        self.exchanges: list[Exchange] = []
        self.synced_sizes: dict[Path, int] = {}
        """The part of each of the storage engine's log files that a power failure would leave."""
        """The idempotent writes followed by all reads, each with its response."""

    async def _send(
        self, method: str, target: str, sent: Any = "", *, key: str = "", token: str = ""
    ) -> Any:
        text = sent if isinstance(sent, str) else json.dumps(sent)
        question = Exchange(
            method, target, sent=text, idempotency_key=key, node=self._node.name, token=token
        )
        responded = await send_exchange(self._cluster, question)
        assert responded.status == 200, responded
        if key:
            self.exchanges.append(responded)
        return responded.body

    async def write(self) -> None:
        await self._keys()
        sessions = await self._sessions()
        await self._catalog_entries()
        await self._idempotent_writes()
        for number in range(3):
            await self._send("PUT", f"/v1/event/fire/deploy-{number}", f"v{number}")
        autopilot = {
            "CleanupDeadServers": True,
            "LastContactThreshold": "3s",
            "MaxTrailingLogs": 99,
        }
        await self._send("PUT", "/v1/operator/autopilot/configuration", autopilot)
        await self._read(sessions)

    async def _keys(self) -> None:
        send = self._send
        await send("PUT", "/v1/kv/app/greeting?flags=42", "hello")
        await send("PUT", "/v1/kv/app/greeting?flags=18446744073709551615", "good evening")
        await send("PUT", "/v1/kv/app/empty")
        await send("PUT", "/v1/kv/app/long", "0123456789abcdef" * 100)
        await send("PUT", "/v1/kv/app/m%C3%BCller%20%2F%20s%C3%B6hne", "käse\n")
        for number in range(20):
            await send("PUT", f"/v1/kv/many/{number:02}?flags={number}", f"value {number}")
        for number in range(0, 20, 3):
            await send("DELETE", f"/v1/kv/many/{number:02}")
        for key in ("gone/a", "gone/b/c"):
            await send("PUT", f"/v1/kv/{key}", "soon gone")
        await send("DELETE", "/v1/kv/gone/?recurse")
        await send("PUT", "/v1/kv/ttl/years?ttl=" + TEN_YEARS, "still here")
        await send("PUT", "/v1/kv/ttl/moment?ttl=1s", "over soon")
        await send("PUT", "/v1/kv/count?add=40")
        await send("PUT", "/v1/kv/count?add=2")
        await send("PUT", "/v1/kv/copied/?copy=many/&recurse")
        await send("PUT", "/v1/kv/moved/?move=copied/&recurse")
        index = (await send("GET", "/v1/kv/app/empty"))[0]["ModifyIndex"]
        await send("PUT", f"/v1/kv/app/empty?cas={index}", "not any more")
        verbs = [
            {"KV": {"Verb": "set", "Key": "txn/a", "Value": "YQ==", "Flags": 7}},
            {"KV": {"Verb": "set", "Key": "txn/b", "Value": "Yg=="}},
            {"KV": {"Verb": "delete", "Key": "app/long"}},
        ]
        await send("PUT", "/v1/txn", verbs)

    async def _sessions(self) -> list[str]:
        send = self._send
        bodies = (
            {"Name": "with TTL", "TTL": "86400s", "LockDelay": "20s"},
            {"Name": "for ever", "NodeChecks": [], "Behavior": "delete"},
            {"Name": "ended", "TTL": "86400s", "LockDelay": "60s"},
        )
        created = [(await send("PUT", "/v1/session/create", body))["ID"] for body in bodies]
        assert await send("PUT", f"/v1/kv/locks/ttl?acquire={created[0]}&flags=3", "first") is True
        assert await send("PUT", f"/v1/kv/locks/ever?acquire={created[1]}", "second") is True
        assert await send("PUT", f"/v1/kv/locks/free?acquire={created[0]}", "third") is True
        assert await send("PUT", f"/v1/kv/locks/free?release={created[0]}", "free") is True
        assert await send("PUT", f"/v1/kv/locks/delayed?acquire={created[2]}", "fourth") is True
        assert await send("PUT", f"/v1/session/destroy/{created[2]}") is True
        return created

    async def _catalog_entries(self) -> None:
        send = self._send
        check = {"TTL": "86400s", "Status": "passing", "Notes": "a report a day"}
        meta = {"team": "x"}
        web = {"Name": "web", "ID": "web-1", "Port": 80, "Tags": ["prod"], "Meta": meta}
        await send("PUT", "/v1/agent/service/register", {**web, "Check": check})
        await send("PUT", "/v1/agent/check/warn/service:web-1?note=slow")
        database = {
            "Node": "db-1",
            "Address": "192.0.2.7",
            "NodeMeta": {"rack": "3"},
            "Service": {"ID": "pg", "Service": "postgres", "Port": 5432, "Tags": ["primary"]},
            "Checks": [{"CheckID": "pg:up", "Name": "up", "Status": "critical", "ServiceID": "pg"}],
        }
        await send("PUT", "/v1/catalog/register", database)
        gone = {"Node": "db-2", "Address": "192.0.2.8", "Service": {"Service": "postgres"}}
        await send("PUT", "/v1/catalog/register", gone)
        await send("PUT", "/v1/catalog/deregister", {"Node": "db-2"})
        await send("PUT", "/v1/agent/service/maintenance/web-1?enable=true&reason=paint")

    async def _idempotent_writes(self) -> None:
        """Send writes with an idempotency key, which must get the same response on every replay."""
        await self._send("PUT", "/v1/kv/visits?add=5", key="once-1")
        await self._send("PUT", "/v1/kv/once?flags=5", "first", key="once-2")
        await self._send("PUT", "/v1/kv/once?cas=0", "second", key="once-3")
        operations = [{"KV": {"Verb": "set", "Key": "once/txn", "Value": "YQ=="}}]
        await self._send("PUT", "/v1/txn", operations, key="once-4")

    async def _read(self, sessions: list[str]) -> None:
        """Wait for the short TTL to expire, then record reads of all the data."""

        async def over() -> bool:
            return await self._cluster.get(self._node, "ttl/moment") is None

        await self._cluster.until(over, "the key has expired")
        index = (await self._send("GET", "/v1/kv/app/greeting"))[0]["CreateIndex"]
        targets = [
            "/v1/kv/?recurse",
            "/v1/kv/?recurse&ttl",
            "/v1/kv/?keys&separator=/",
            "/v1/kv/app/greeting?raw",
            f"/v1/kv/app/greeting?as_of={index}",
            *(f"/v1/kv/{key}?history" for key in ("app/greeting", "app/long", "ttl/moment")),
            *(f"/v1/kv/{key}?history" for key in ("gone/b/c", "locks/delayed", "moved/02")),
            "/v1/kv/gone/?recurse",
            "/v1/kv/many/?keys",
            "/kv/ttl/years?ttl",
            "/kv/app/greeting",
            "/v1/session/list",
            *(f"/v1/session/info/{session}" for session in sessions),
            "/v1/catalog/nodes",
            "/v1/catalog/services",
            *(f"/v1/catalog/service/{name}" for name in ("web", "postgres")),
            *(f"/v1/health/service/{name}" for name in ("web", "postgres")),
            "/v1/health/state/any",
            "/v1/catalog/node/db-1",
            "/v1/agent/services",
            "/v1/agent/checks",
            "/v1/event/list",
            "/v1/operator/autopilot/configuration",
        ]
        for target in targets:
            await self._record(target)

    async def _record(
        self, target: str, token: str = "", statuses: Container[int] = (200, 404)
    ) -> None:
        """Send a GET request and keep its response."""
        request = Exchange("GET", target, node=self._node.name, token=token)
        exchange = await send_exchange(self._cluster, request)
        assert exchange.status in statuses, exchange
        self.exchanges.append(exchange)
