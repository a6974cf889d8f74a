"""A TCP load balancer on loopback."""

import select
import socket
import socketserver
import threading
from contextlib import suppress


class LoadBalancer(socketserver.ThreadingTCPServer):
    """Forwards each connection to the first of ``ports`` that accepts it.

    Attributes:
        used: The ports that have received a connection.
    """

    daemon_threads = True

    def __init__(self, ports: list[int]) -> None:
        super().__init__(("127.0.0.1", 0), _Forwarder)
        self.ports = ports
        self.used: set[int] = set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class _Forwarder(socketserver.BaseRequestHandler):
    server: LoadBalancer

    def handle(self) -> None:
        for port in self.server.ports:
            with socket.socket() as upstream:
                if upstream.connect_ex(("127.0.0.1", port)) == 0:
                    self.server.used.add(port)
                    with suppress(OSError):
                        _relay(self.request, upstream)
                    return


def _relay(client: socket.socket, upstream: socket.socket) -> None:
    """Copy data in both directions until one side closes its connection."""
    while True:
        for source in select.select([client, upstream], [], [])[0]:
            if not (data := source.recv(65536)):
                return
            (upstream if source is client else client).sendall(data)
