"""The references for operations that Consul's command lacks: a short script that does the same work.

Run as ``plain_programs.py NAME [ARGUMENT ...]``, with ``CONSUL_HTTP_ADDR`` and ``CONSUL_HTTP_TOKEN``. Each
program imports only what it needs, because the imports count toward its cost.
"""

import json
import os
import sys
import time
from base64 import b64decode
from collections import Counter
from collections.abc import Callable
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

_CHANGES = 20
_IN_FLIGHT = 16


class Server:
    """One keep-alive connection."""

    def __init__(self) -> None:
        self.url = os.environ["CONSUL_HTTP_ADDR"]
        self.headers = {"X-Consul-Token": os.environ["CONSUL_HTTP_TOKEN"]}
        self._connection = HTTPConnection(self.url.removeprefix("http://"))

    def send(self, method: str, path: str, document: object = None) -> Any:
        body = None if document is None else json.dumps(document)
        self._connection.request(method, path, body, self.headers)
        response = self._connection.getresponse()
        content = response.read()
        if response.status != 200:
            sys.exit(f"{method} {path}: {response.status} {content[:200]!r}")
        return json.loads(content or "null")


def get(server: Server, path: str) -> None:
    print(json.dumps(server.send("GET", path)))


def requests(server: Server, file: str) -> None:
    """Send the requests in a JSON file, one after another."""
    for method, path, document in json.loads(Path(file).read_text()):
        server.send(method, path, document)


def render(server: Server, file: str) -> None:
    from jinja2 import Template

    def key(name: str) -> str:
        (pair,) = server.send("GET", f"/v1/kv/{name}")
        return b64decode(pair["Value"]).decode()

    print(Template(Path(file).read_text()).render(key=key))


def destroy_sessions(server: Server) -> None:
    import asyncio

    import aiohttp

    remaining = [session["ID"] for session in server.send("GET", "/v1/session/list")]

    async def destroy(client: aiohttp.ClientSession) -> None:
        while remaining:
            async with client.put(f"/v1/session/destroy/{remaining.pop()}") as response:
                await response.read()

    async def destroy_all() -> None:
        async with aiohttp.ClientSession(server.url, headers=server.headers) as client:
            await asyncio.gather(*(destroy(client) for _ in range(_IN_FLIGHT)))

    asyncio.run(destroy_all())


def health(server: Server) -> None:
    checks = server.send("GET", "/v1/health/state/any")
    for (service, status), count in Counter(
        (c["ServiceName"], c["Status"]) for c in checks
    ).items():
        print(service, count, status)


def reread_config(server: Server, prefix: str) -> None:
    def has_arrived(value: str) -> bool:
        pairs = server.send("GET", f"/v1/kv/{prefix}?recurse")
        values = {pair["Key"]: b64decode(pair["Value"]).decode() for pair in pairs}
        return values[f"{prefix}changing"] == value

    _print_cost_of_a_change(server, prefix, has_arrived)


def live_config(server: Server, prefix: str) -> None:
    """Do the work of `reread_config` with kvnode's client."""
    from queue import SimpleQueue

    from kvnode.client import SyncKvnodeClient

    seen: SimpleQueue[object] = SimpleQueue()

    def has_arrived(value: str) -> bool:
        return seen.get(timeout=60) == value

    with SyncKvnodeClient() as kv:
        config = kv.live_config(prefix, on_change=lambda now: seen.put(now.get("changing")))
        config.start()
        _print_cost_of_a_change(server, prefix, has_arrived)


def _print_cost_of_a_change(
    server: Server, prefix: str, has_arrived: Callable[[str], bool]
) -> None:
    """Print this process's mean CPU time in milliseconds from a write until it knows the new value."""
    started_s = time.process_time()
    for _ in range(_CHANGES):
        value = time.monotonic_ns()
        server.send("PUT", f"/v1/kv/{prefix}changing", value)
        while not has_arrived(str(value)):
            pass
    print((time.process_time() - started_s) / _CHANGES * 1e3)


if __name__ == "__main__":
    if sys.argv[1:] in ([], ["--help"]):  # argparse would add to every program's cost
        print("usage: plain_programs.py NAME [ARGUMENT ...]")
    else:
        globals()[sys.argv[1]](Server(), *sys.argv[2:])
