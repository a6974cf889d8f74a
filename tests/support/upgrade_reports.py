"""Stands in for nodes of any release, with fixed responses to the requests of ``kvnode operator upgrade``."""

import json
import socket
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

from kvnode import __version__
from kvnode.server.core.feature_levels import LEVEL, LEVEL_FLOOR
from tests.support import released

Routes = dict[str, tuple[int, Any]]
"""The status and the body for each path. A body that is not a string is sent as JSON."""

BELOW = LEVEL_FLOOR - 1
OLD, PREVIOUS = ("0.9.0-dev", BELOW), (released.PREVIOUS, LEVEL_FLOOR)
CURRENT, UNKNOWN = (__version__, LEVEL), ("", 0)
DENIED: Routes = {"/upgrade": (403, "Permission denied")}
FIRST_RELEASE: Routes = {"/pods": (200, [{"name": "kvnode-0"}])}
_NO_ROUTE = (404, "Invalid URL path: if attempting to use the HTTP API, ensure the path starts")


def status(level: int, *builds: tuple[str, int], leader: int | None = 0) -> Routes:
    """Return ``/upgrade`` with a member for each version and level."""
    members = [
        {
            "name": f"kvnode-{n}", "node_id": f"id-{n}", "version": version, "level": own,
            "connected": bool(version), "leader": n == leader,
        }
        for n, (version, own) in enumerate(builds)
    ]  # fmt: skip
    next_level = max([level, *(own for _, own in builds)])
    return {"/upgrade": (200, {"level": level, "next_level": next_level, "members": members})}


@contextmanager
def fake_nodes(
    nodes: Sequence[Routes | None], tokens: list[str] | None = None
) -> Iterator[tuple[list[str], int]]:
    """Yield the nodes' hosts and their common port. None does not listen. ``tokens`` collects those sent."""
    hosts = [f"127.0.0.{number + 2}" for number in range(len(nodes))]
    with ExitStack() as stack:
        reserved = stack.enter_context(socket.socket())
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        for host, routes in zip(hosts, nodes, strict=True):
            if routes is not None:
                stack.enter_context(_serving(host, port, routes, [] if tokens is None else tokens))
        yield hosts, port


@contextmanager
def _serving(host: str, port: int, routes: Routes, tokens: list[str]) -> Iterator[None]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            tokens.append(self.headers.get("X-Consul-Token", ""))
            code, body = routes.get(self.path.partition("?")[0], _NO_ROUTE)
            content = (body if isinstance(body, str) else json.dumps(body)).encode()
            self.send_response(code)
            self.send_header("X-Kvnode-Node", host)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        do_POST = do_GET

        def log_message(self, *_: Any) -> None:
            pass

    with HTTPServer((host, port), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
