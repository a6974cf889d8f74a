"""The only reader of the connection variables, for the client and the command line.

The command line's fast start imports this module, so it imports little.
"""

from __future__ import annotations  # otherwise inspect.signature fails on the lazy imports

import os
from typing import TYPE_CHECKING, Final

from kvnode.common.text.decoding import decode_text, trim
from kvnode.errors import BadRequest

if TYPE_CHECKING:
    from kvnode.client.tls import ClientTls

DEFAULT_ADDRESS: Final = "http://127.0.0.1:8500"
VARIABLES: Final = {
    "http_addr": ("KVNODE_HTTP_ADDR", "CONSUL_HTTP_ADDR"),
    "ssl": ("KVNODE_HTTP_SSL", "CONSUL_HTTP_SSL"),
    "ssl_verify": ("KVNODE_HTTP_SSL_VERIFY", "CONSUL_HTTP_SSL_VERIFY"),
    "ca_file": ("KVNODE_CACERT", "CONSUL_CACERT", "KVNODE_TLS_CA_FILE"),
    "client_cert": ("KVNODE_CLIENT_CERT", "CONSUL_CLIENT_CERT"),
    "client_key": ("KVNODE_CLIENT_KEY", "CONSUL_CLIENT_KEY"),
    "tls_server_name": ("KVNODE_TLS_SERVER_NAME", "CONSUL_TLS_SERVER_NAME"),
    "token": ("KVNODE_HTTP_TOKEN", "CONSUL_HTTP_TOKEN"),
    "token_file": ("KVNODE_HTTP_TOKEN_FILE", "CONSUL_HTTP_TOKEN_FILE"),
    "http_auth": ("KVNODE_HTTP_AUTH", "CONSUL_HTTP_AUTH"),
    "auth_method": ("KVNODE_AUTH_METHOD",),
    "auth_token_file": ("KVNODE_AUTH_TOKEN_FILE",),
}
"""The variables of each setting, in order of precedence."""
_TOKEN_ORDER: Final = (
    ("token", "KVNODE_HTTP_TOKEN"),
    ("token_file", "KVNODE_HTTP_TOKEN_FILE"),
    ("token_file", "CONSUL_HTTP_TOKEN_FILE"),  # Consul prefers the file
    ("token", "CONSUL_HTTP_TOKEN"),
)
_FALSE: Final = frozenset({"0", "f", "false", "no", "off"})


class Environment:
    """The connection settings that result from explicit options and the current variables.

    Args:
        options: Values by the names in ``VARIABLES``. Even an empty one overrides its variables.
        consul: Whether to read the ``CONSUL_*`` variables.
    """

    def __init__(self, options: dict[str, str] | None = None, *, consul: bool = True) -> None:
        self._options = {name: trim(value) for name, value in (options or {}).items()}
        self._verbatim = {
            name: os.environ.get(name, "") if consul or name.startswith("KVNODE_") else ""
            for names in VARIABLES.values()
            for name in names
        }
        self._variables = {name: trim(value) for name, value in self._verbatim.items()}

    def text(self, setting: str) -> str:
        """Return a setting, or an empty string."""
        values = (self._variables[name] for name in VARIABLES[setting])
        return self._options.get(setting, next(filter(None, values), ""))

    def path(self, setting: str) -> str:
        """Return a setting that names a file, with ``~`` expanded."""
        return os.path.expanduser(self.text(setting))

    def addresses(self) -> list[str]:
        """Return the addresses of the nodes. ``KVNODE_HTTP_SSL`` forces HTTPS."""
        listed = self._options.get("http_addr", self.text("http_addr") or DEFAULT_ADDRESS)
        addresses = split_addresses(listed)
        if not self._boolean("ssl", default=False):
            return addresses
        return ["https://" + address.rpartition("://")[2] for address in addresses]

    def token(self) -> str:
        """Return the ACL token, or an empty string. Either option overrides all variables.

        Raises:
            BadRequest: The token file cannot be read.
        """
        if token := self._options.get("token"):
            return token
        if path := self._options.get("token_file"):
            return _read_token("--token-file", path)
        for setting, name in _TOKEN_ORDER:
            value = "" if setting in self._options else self._variables[name]
            if value and (token := value if setting == "token" else _read_token(name, value)):
                return token
        return ""

    def http_auth(self) -> str:
        """Return ``user:password`` for a proxy, or an empty string. Spaces and quotes are part of it."""
        names = VARIABLES["http_auth"]
        return next((self._verbatim[name] for name in names if self._variables[name]), "")

    def tls(self) -> ClientTls:
        """Return the TLS settings, without reading their files."""
        from kvnode.client.tls import ClientTls

        return ClientTls(
            ca_file=self.path("ca_file"),
            cert_file=self.path("client_cert"),
            key_file=self.path("client_key"),
            server_name=self.text("tls_server_name"),
            verify=self._boolean("ssl_verify", default=True),
        )

    def _boolean(self, setting: str, *, default: bool) -> bool:
        value = self.text(setting)
        return value.lower() not in _FALSE if value else default


def basic_authorization(http_auth: str) -> dict[str, str]:
    """Return the header for ``user:password`` or ``user`` (RFC 7617), or no header for an empty string."""
    if not http_auth:
        return {}
    from binascii import b2a_base64

    user, _, password = http_auth.partition(":")
    credentials = f"{user}:{password}".encode(errors="surrogateescape")
    return {"Authorization": f"Basic {b2a_base64(credentials, newline=False).decode()}"}


def split_addresses(listed: str) -> list[str]:
    """Split addresses that are separated by commas or whitespace."""
    return [trim(part) for part in listed.replace(",", " ").split() if trim(part)]


def _read_token(source: str, path: str) -> str:
    try:
        with open(os.path.expanduser(path), "rb") as file:
            return trim(decode_text(file.read()))
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise BadRequest(f"{source} {path}: {reason}") from error
