"""A loopback proxy that gives a real S3 server the quirks of other providers."""

import http.client
import re
import ssl
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Self

_NOT_IMPLEMENTED = b"<Error><Code>NotImplemented</Code><Message>Not implemented</Message></Error>"
_SLOW_DOWN = b"<Error><Code>SlowDown</Code><Message>Reduce your request rate</Message></Error>"


class S3Proxy(ThreadingHTTPServer):
    """Forwards signed requests unchanged, except that it rejects bulk deletes and drops encrypted uploads.

    In listings, a path segment ``-`` becomes an empty segment, which a server that stores files cannot hold.
    """

    def __init__(self, upstream: str, certificate: Path | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.upstream = upstream.removeprefix("http://")
        self.stalled_method = ""
        """The last byte of each response to this method is withheld; for PUT, the whole response."""
        self.slow_downs = 0
        """How many of the next requests get ``503 SlowDown``."""
        self.upload_headers: dict[str, str] = {}
        """The headers of the latest PUT, with their names in lower case."""
        self.stopping = threading.Event()
        if certificate is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            self.socket = context.wrap_socket(self.socket, server_side=True)

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    server: S3Proxy

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.command == "PUT":
            self.server.upload_headers = {name.lower(): text for name, text in self.headers.items()}
        is_stalled = self.command == self.server.stalled_method
        if is_stalled and self.command == "PUT":
            self.server.stopping.wait()
            return
        status, headers, content = self._response(body)
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content[:-1] if is_stalled else content)
        if is_stalled:
            self.server.stopping.wait()

    def _response(self, body: bytes) -> tuple[int, list[tuple[str, str]], bytes]:
        if self.server.slow_downs:
            self.server.slow_downs -= 1
            return 503, [], _SLOW_DOWN
        if "x-amz-server-side-encryption" in self.headers:  # rclone rejects it, and it is signed
            return 200, [("ETag", '"encrypted"')], b""
        if "?delete" in self.path:
            return 501, [], _NOT_IMPLEMENTED
        with closing(http.client.HTTPConnection(self.server.upstream)) as connection:
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            content = response.read()
        if "list-type=" in self.path:
            content = re.sub(rb"(?<=/)-(?=/)", b"", content)
        return response.status, response.getheaders(), content

    do_GET = do_PUT = do_POST = do_DELETE = forward  # the names that the base class calls
