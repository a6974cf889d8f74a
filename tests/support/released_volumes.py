"""The frozen volumes of released versions, and the requests that read their data back.

``python -m tests.suites.upgrades.make_volumes`` fills volumes using real nodes of a released version and
records their responses. ``test_volumes.py`` opens the volumes with the current version and replays the
requests.
"""

import base64
import json
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final

import aiohttp

from tests.support.ports import free_ports
from tests.support.processes import Cluster, Node
from tests.support.released import ROOT, extract

FOLDER: Final = ROOT / "tests/suites/upgrades/volumes"
KEPT_HEADERS: Final = (
    "X-Consul-Index",
    "X-Kvnode-Index",
    "X-Kvnode-Flags",
    "X-Kvnode-TTL",
    "X-Kvnode-Oldest-Index",
    "X-Kvnode-Count",
)
AGENT: Final = "agent"
"""The name of a node that is not a server."""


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


def names(*kinds: str) -> list[str]:
    """Return the names of the stored volumes or snapshot archives of these kinds, oldest first."""
    stems = {path.name.removesuffix(".tar.xz").removesuffix(".snap") for path in FOLDER.iterdir()}
    chosen = [name for name in stems if name.partition("-")[2] in kinds]
    return sorted(chosen, key=lambda name: ([*map(int, name.partition("-")[0].split("."))], name))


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
