"""Sends a fixed number of requests over many pipelined connections, as fast as the nodes respond."""

import asyncio
import itertools
from contextlib import closing
from dataclasses import dataclass, field

from tests.support.http.wire import read_response
from tests.support.processes import Node

_VALUE = "v" * 100


@dataclass
class Outcomes:
    """The written keys, by the response to their write."""

    acknowledged: set[str] = field(default_factory=set)
    rejected: set[str] = field(default_factory=set)
    unknown: set[str] = field(default_factory=set)


async def flood(nodes: list[Node], prefix: str, writes: int, connections: int) -> Outcomes:
    """Write new keys under a prefix. Each connection has a read and three writes in flight."""
    outcomes = Outcomes()
    keys = (f"{prefix}/{number}" for number in range(writes))

    async def client(node: Node) -> None:
        reader, writer = await asyncio.open_connection(node.host, node.http_port)
        with closing(writer):
            while batch := list(itertools.islice(keys, 3)):
                rest = (
                    f"HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(_VALUE)}\r\n\r\n{_VALUE}"
                )
                puts = "".join(f"PUT /v1/kv/{key} {rest}" for key in batch)
                writer.write(
                    f"GET /v1/kv/nothing HTTP/1.1\r\nHost: localhost\r\n\r\n{puts}".encode()
                )
                assert (await read_response(reader)).status in {404, 500}
                for key in batch:
                    response = await read_response(reader)
                    if (response.status, response.body) == (200, b"true"):
                        outcomes.acknowledged.add(key)
                        continue
                    assert response.status == 500, response
                    may_retry = "retry-after" in response.headers
                    (outcomes.rejected if may_retry else outcomes.unknown).add(key)

    await asyncio.gather(*(client(nodes[number % len(nodes)]) for number in range(connections)))
    return outcomes
