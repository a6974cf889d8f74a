"""A reverse proxy that serves the API under a path prefix, and its own 404 page elsewhere."""

from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import urlsplit

from tests.support.waiting import HANG_S

PAGE = b"<html><head><title>404 Not Found</title></head><body>nginx</body></html>"


@contextmanager
def proxied(
    node: str,
    below: str = "/consul",
    *,
    authorization: str = "",
    redirect: str = "",
    seen: list[str | None] | None = None,
) -> Iterator[str]:
    """Proxy ``node`` under the prefix ``below``, and yield the proxy's URL without the prefix.

    The proxy can require an ``authorization`` header, record each one in ``seen``, or ``redirect`` to a URL.
    """

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def _forward(self) -> None:
            length = int(self.headers.get("Content-Length", "0"))
            body = self.rfile.read(length)
            if seen is not None:
                seen.append(self.headers["Authorization"])
            if authorization and self.headers["Authorization"] != authorization:
                self._respond(401, [("WWW-Authenticate", 'Basic realm="kv"')], b"")
                return
            if redirect:
                self._respond(307, [("Location", redirect + self.path)], b"")
                return
            if not self.path.startswith(f"{below}/"):
                self._respond(404, [("Content-Type", "text/html")], PAGE)
                return
            connection = HTTPConnection(urlsplit(node).netloc, timeout=HANG_S)
            try:
                token = self.headers["X-Consul-Token"]
                headers = {"X-Consul-Token": token} if token else {}
                connection.request(self.command, self.path.removeprefix(below), body, headers)
                response = connection.getresponse()
                content = response.read()
                heads = [(n, v) for n, v in response.getheaders() if n.lower() not in _HOP_HEADERS]
                self._respond(response.status, heads, content)
            finally:
                connection.close()

        do_GET = do_PUT = do_DELETE = do_POST = _forward

        def _respond(self, status: int, heads: list[tuple[str, str]], body: bytes) -> None:
            self.send_response_only(status)
            for name, value in (*heads, ("Content-Length", str(len(body)))):
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            """Disable request logging."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    thread = Thread(target=server.serve_forever, args=[0.01], daemon=True)
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}"
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


_HOP_HEADERS = frozenset({"content-length", "transfer-encoding", "connection"})
