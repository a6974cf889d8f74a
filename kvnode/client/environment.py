"""Reads the connection settings from the environment variables that the command line also uses."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from kvnode.client.tls import ClientTls
from kvnode.errors import BadRequest
from kvnode.text.decoding import decode_text, trim

_FALSE: Final = frozenset({"0", "f", "false", "no", "off"})


def default_addresses() -> list[str]:
    """Return the addresses in ``KVNODE_HTTP_ADDR``, or else the default address of a local node."""
    return base_addresses(_variable("HTTP_ADDR") or "http://127.0.0.1:8500")


def base_addresses(http_addr: str) -> list[str]:
    """Split a list of addresses. ``KVNODE_HTTP_SSL`` or ``CONSUL_HTTP_SSL`` forces HTTPS."""
    addresses = [trim(part) for part in trim(http_addr).replace(",", " ").split() if trim(part)]
    if not boolean_variable("HTTP_SSL", default=False):
        return addresses
    return ["https://" + address.rpartition("://")[2] for address in addresses]


def default_token() -> str:
    """Return the token in ``KVNODE_HTTP_TOKEN`` or ``KVNODE_HTTP_TOKEN_FILE``, or an empty string.

    Raises:
        BadRequest: The token file cannot be read.
    """
    token, path = _variable("HTTP_TOKEN"), _path("HTTP_TOKEN_FILE")
    if token or not path:
        return token
    try:
        return decode_text(Path(path).read_bytes())
    except (OSError, ValueError) as error:
        raise BadRequest(f"cannot read the token file {path}: {error}") from error


def default_tls() -> ClientTls:
    """Return the TLS settings in ``KVNODE_CACERT`` and the related variables."""
    return ClientTls(
        ca_file=_path("CACERT") or _path("TLS_CA_FILE"),
        cert_file=_path("CLIENT_CERT"),
        key_file=_path("CLIENT_KEY"),
        server_name=_variable("TLS_SERVER_NAME"),
        verify=boolean_variable("HTTP_SSL_VERIFY", default=True),
    )


def boolean_variable(name: str, *, default: bool) -> bool:
    """Return the value of ``KVNODE_<name>`` or ``CONSUL_<name>`` as a boolean."""
    value = _variable(name)
    return value.lower() not in _FALSE if value else default


def _variable(name: str) -> str:
    return trim(os.environ.get(f"KVNODE_{name}") or os.environ.get(f"CONSUL_{name}", ""))


def _path(name: str) -> str:
    return os.path.expanduser(_variable(name))
