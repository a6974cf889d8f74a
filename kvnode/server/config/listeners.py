"""The ports on which a node serves its HTTP API."""

from typing import NamedTuple

from kvnode.server.config.settings import Config


class HttpListener(NamedTuple):
    """One port of the HTTP server."""

    flag: str
    """The flag that sets the port, for messages."""
    hosts: str
    """The listen addresses, separated by spaces."""
    port: int
    """0 means a free port."""
    is_tls: bool


def http_listeners(config: Config) -> list[HttpListener]:
    """Return the enabled ports. The first one is the address that the node advertises."""
    is_tls = bool(config.tls_cert_file) and config.tls_http
    listeners = (
        HttpListener("--http-port", config.client, config.http_port, is_tls),
        HttpListener("--tls-port", config.tls_client or config.client, config.tls_port, True),
    )
    return [listener for listener in listeners if listener.port >= 0]


def wants_https(config: Config) -> bool:
    """Whether a certificate, if there is one, is used for clients and not only for peers."""
    return config.tls_http or config.tls_port >= 0
