"""A load generator of many clients that watch one prefix with back-to-back blocking queries.

The number of clients and the duration are limited. After reading an index from stdin, it exits once
every client has seen that index. It prints one JSON object with the counts of responses, errors and
index decreases. Run it as ``python -m tests.overload.watchers``.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import re
import sys
import time
from collections import Counter
from typing import cast

_HEAD = re.compile(rb"HTTP/1.1 (\d+).*?\r\n\r\n", re.DOTALL)
_LENGTH = re.compile(rb"\r\nContent-Length: (\d+)", re.IGNORECASE)
_INDEX = re.compile(rb"\r\nX-Consul-Index: (\d+)", re.IGNORECASE)


class Watcher(asyncio.Protocol):
    """A connection that runs one blocking query at a time."""

    def __init__(self, path: str, counts: Counter[str]) -> None:
        self.index = 1
        self.last = b""
        """The latest response."""
        self._path = path
        self._counts = counts
        self._buffer = bytearray()
        self._need = 0
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._send_request()

    def _send_request(self) -> None:
        assert self._transport is not None
        request = f"GET {self._path}&index={self.index}&wait=60s HTTP/1.1\r\nHost: x\r\n\r\n"
        self._transport.write(request.encode())

    def data_received(self, data: bytes) -> None:
        buffer = self._buffer
        buffer += data
        if len(buffer) < self._need:
            return
        head = _HEAD.match(buffer)
        if head is None:
            return
        length = _LENGTH.search(buffer, 0, head.end())
        assert length is not None
        self._need = head.end() + int(length[1])
        if len(buffer) < self._need:
            return
        index = _INDEX.search(buffer, 0, head.end())
        self._counts[head[1].decode()] += 1
        if index is None:
            self._counts["without index"] += 1
            self._counts[bytes(buffer[head.end() :][:100]).decode()] += 1
        else:
            self._counts["fell"] += int(index[1]) < self.index
            self.index = int(index[1])
            self.last = bytes(buffer[head.end() :])
        buffer.clear()
        self._need = 0
        self._send_request()

    def connection_lost(self, exc: Exception | None) -> None:
        self._counts["lost"] += 1


async def run(options: argparse.Namespace) -> dict[str, object]:
    loop = asyncio.get_running_loop()
    counts: Counter[str] = Counter()
    host, port = options.target.rsplit(":", 1)
    watchers = []
    for _ in range(options.count):
        _, watcher = await loop.create_connection(
            lambda: Watcher(options.path, counts), host, int(port)
        )
        watchers.append(watcher)
    print("watching", flush=True)
    began = time.monotonic()
    goal = int(await loop.run_in_executor(None, sys.stdin.readline) or sys.maxsize)
    while time.monotonic() < began + options.seconds:
        if all(watcher.index >= goal for watcher in watchers):
            break
        await asyncio.sleep(0.05)
    return {
        "counts": dict(counts),
        "per_second": round(counts["200"] / (time.monotonic() - began)),
        "indexes": sorted({watcher.index for watcher in watchers}),
        "different": len({watcher.last for watcher in watchers}),
    }


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--target", required=True)
    parser.add_argument(
        "--path", required=True, help="path with a query string; index and wait are added"
    )
    parser.add_argument("--count", type=int, required=True)
    parser.add_argument("--seconds", type=float, required=True)
    options = parser.parse_args()
    try:
        import uvloop
    except ImportError:
        print(json.dumps(asyncio.run(run(options))))
    else:
        with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
            print(json.dumps(runner.run(run(options))))


if __name__ == "__main__":
    main()
