"""Chooses a client's cluster and credentials, from its arguments and the environment."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import ClassVar, NamedTuple

from kvnode.client.concurrency.runtime import LOG
from kvnode.client.environment import Environment
from kvnode.client.network.login import SERVICE_ACCOUNT
from kvnode.client.tls import ClientTls
from kvnode.errors import BadRequest, KvnodeError, RemoteProtocolError
from kvnode.text.decoding import trim


class Destination(NamedTuple):
    """The addresses of a cluster, and the credentials for it."""

    addresses: Sequence[str]
    tls: ClientTls | None = None
    token: str = ""
    login: tuple[str, str] | None = None
    """The auth method, and the file with the bearer token."""


class Credentials(NamedTuple):
    """The arguments of ``KvnodeClient`` with these names. None means that one was omitted."""

    tls: ClientTls | None
    token: str | None
    auth_method: str | None
    auth_token_file: str | None

    def destination(self, addresses: Sequence[str] | None, environment: Environment) -> Destination:
        """Complete the arguments. The environment's token and TLS settings go only to its address."""
        tls, token, method, token_file = self
        if addresses is None:
            addresses, tls = environment.addresses(), tls or environment.tls()
            if token is None and not method:
                token = environment.token()
        token = trim(token or "")  # a token read from a file often ends in a newline
        if not token.isprintable():
            raise BadRequest("the token contains a control character")
        if method is None:
            method = environment.text("auth_method")
        if token or not method:
            return Destination(addresses, tls, token)
        if token_file is None:
            token_file = environment.path("auth_token_file") or SERVICE_ACCOUNT
        return Destination(addresses, tls, login=(method, token_file))


class DefaultDestination:
    """The destination of a client without an address. It can change in two cases.

    - ``CONSUL_HTTP_ADDR`` turns out to name Consul, and kvnode runs at the default address. The variable is
      then meant for other applications.
    - The client is used in a test that has its own cluster. It does not return afterwards, because a later
      cleanup would delete real keys.
    """

    of_test: ClassVar[Environment | None] = None
    """The environment of the running test, which the pytest fixtures set."""

    def __init__(self, credentials: Credentials) -> None:
        """Read the environment without connecting."""
        self._credentials = credentials
        self._test = self.of_test
        environment, local = Environment(), Environment(consul=False)
        if environment.text("http_addr").startswith("unix:") and not local.text("http_addr"):
            _warn(local.addresses())
            environment = local
        self._local = local if environment.text("http_addr") != local.text("http_addr") else None
        """The alternative to ``CONSUL_HTTP_ADDR``, until that server has been identified."""
        self.current = credentials.destination(None, environment)

    async def update(self, is_kvnode: Callable[[Destination, bool], Awaitable[bool]]) -> None:
        """Update ``current`` before a request. The second argument of ``is_kvnode`` allows retries.

        Raises:
            KvnodeError: ``CONSUL_HTTP_ADDR`` is unreachable. An outage must not select another cluster.
        """
        if (test := self.of_test) is not None and test is not self._test:
            if test.addresses() != self.current.addresses:  # otherwise keep the connections
                self.current = self._credentials.destination(None, test)
            self._test, self._local = test, None
        if (local := self._local) is None:
            return
        is_consul = False
        # A gateway may pass only some routes, or require a token.
        with suppress(BadRequest, RemoteProtocolError):
            is_consul = not await is_kvnode(self.current, True)
        if is_consul:
            destination = self._credentials.destination(None, local)
            try:
                is_running = await is_kvnode(destination, False)
            except KvnodeError:
                is_running = False
            if self._local is not None:  # otherwise a concurrent request has decided
                self.current = destination if is_running else self.current
                _warn(self.current.addresses)
        self._local = None


def _warn(addresses: Sequence[str]) -> None:
    LOG.warning(
        "kvnode: CONSUL_HTTP_ADDR does not name a kvnode server; using %s. Set KVNODE_HTTP_ADDR to choose "
        "the cluster",
        ", ".join(address.rpartition("@")[2] for address in addresses),  # without passwords
    )
