"""Connects to a node with Consul's HTTP flags."""

import atexit
import json
import os
from typing import TYPE_CHECKING, Any, Final

from kvnode.cli.consul.flags import Line
from kvnode.cli.fast_start.commands import plain_target
from kvnode.cli.fast_start.key_api import KeyApi, Query
from kvnode.client.environment import VARIABLES, Environment
from kvnode.errors import BadRequest, RemoteProtocolError

if TYPE_CHECKING:
    from kvnode.cli.connection import ClusterAccess

_TIMEOUT_S: Final = 30.0


def connection_options(line: Line) -> dict[str, str]:
    """Return the connection flags by the names of ``Environment``, with ``-ca-path`` turned into a file.

    Raises:
        BadRequest: The line selects a namespace or a partition.
    """
    for name in ("namespace", "partition"):
        if line.text(name) not in ("", "default"):
            raise BadRequest(f"-{name} is not supported: kvnode has no {name}s")
    given = {flag.name.replace("-", "_"): flag.value for flag in line.flags}
    # In Consul, an empty flag leaves the variable in effect.
    options = {name: value for name, value in given.items() if value and name in VARIABLES}
    directory = line.text("ca-path") or os.environ.get("CONSUL_CAPATH")
    if directory and not Environment(options).text("ca_file"):
        options["ca_file"] = _bundle_certificates(directory)
    return options


def _bundle_certificates(directory: str) -> str:
    """Return a temporary file with the content of all files under a directory.

    OpenSSL can search a directory, but only by hashed names, whereas Consul reads every file.
    """
    import tempfile
    from pathlib import Path

    files = sorted(path for path in Path(directory).expanduser().rglob("*") if path.is_file())
    if not files:
        raise BadRequest(f"the CA path {directory} is not a directory with certificates")
    descriptor, name = tempfile.mkstemp(prefix="kvnode-ca-", suffix=".pem")
    atexit.register(os.unlink, name)
    with os.fdopen(descriptor, "wb") as bundle:
        bundle.write(b"\n".join(path.read_bytes() for path in files))
    return name


class Api(KeyApi):
    """The HTTP API of the node that a command line names."""

    def __init__(self, line: Line, timeout_s: float | None = None) -> None:
        """Read the connection flags. ``timeout_s`` overrides ``-timeout``."""
        environment = Environment(connection_options(line))
        limit_s = timeout_s or line.seconds("timeout", _TIMEOUT_S, least=0.1)
        datacenter = line.text("datacenter")

        def connect() -> ClusterAccess:
            from kvnode.cli.connection import ClusterAccess

            cluster = ClusterAccess.from_environment(environment, limit_s)
            cluster.require_datacenter(datacenter)
            return cluster

        target = plain_target(environment, limit_s)
        super().__init__(connect, None if datacenter else target)
        self.is_stale = line.is_on("stale")

    def read(self, path: str, query: Query | None = None) -> Any:
        """Return the JSON of a route, or None for 404. ``path`` is already encoded."""
        response = self.request("GET", path, {**(query or {}), "stale": self.is_stale})
        return None if response.status == 404 else _parse(response.body)

    def read_keys(self, key: str, query: Query) -> list[Any]:
        """Return the entries or names that a read of a key or prefix selects."""
        return _parse(self.items(key, {**query, "stale": self.is_stale})) or []


def _parse(content: bytes) -> Any:
    try:
        return json.loads(content)
    except ValueError as error:
        raise RemoteProtocolError(f"expected JSON, got {content[:200]!r}") from error
