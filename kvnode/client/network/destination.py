"""Chooses a client's cluster and credentials, from its arguments and the environment."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import ClassVar, NamedTuple

from kvnode.client.environment import Environment
from kvnode.client.network.login import SERVICE_ACCOUNT
from kvnode.client.tls import ClientTls
from kvnode.common.text.decoding import trim
from kvnode.errors import BadRequest, RemoteProtocolError


class Destination(NamedTuple):
    """The addresses of a cluster, and the credentials for it."""

    addresses: Sequence[str]
    tls: ClientTls | None = None
    token: str = ""
    login: tuple[str, str] | None = None
    """The auth method, and the file with the bearer token."""
    http_auth: str = ""
    """``user:password`` for a proxy in front of the cluster."""


class Credentials(NamedTuple):
    """The arguments of ``KvnodeClient`` with these names. None means that one was omitted."""

    tls: ClientTls | None
    token: str | None
    auth_method: str | None
    auth_token_file: str | None
    http_auth: str | None = None

    def destination(self, addresses: Sequence[str] | None, environment: Environment) -> Destination:
        """Complete the arguments. The environment's credentials and TLS settings go only to its address."""
        tls, token, method, token_file, http_auth = self
        if addresses is None:
            addresses, tls = environment.addresses(), tls or environment.tls()
            if token is None and not method:
                token = environment.token()
            if http_auth is None:
                http_auth = environment.http_auth()
        token = trim(token or "")  # a token read from a file often ends in a newline
        if not token.isprintable():
            raise BadRequest("the token contains a control character")
        if method is None:
            method = environment.text("auth_method")
        if token or not method:
            return Destination(addresses, tls, token, http_auth=http_auth or "")
        if token_file is None:
            token_file = environment.path("auth_token_file") or SERVICE_ACCOUNT
        return Destination(addresses, tls, login=(method, token_file), http_auth=http_auth or "")


class DefaultDestination:
    """The destination of a client without an address.

    ``CONSUL_HTTP_ADDR`` counts only if it names kvnode, because it may be meant for other applications. In a
    test that has its own cluster, the client moves there. It does not return afterwards, because a later
    cleanup would delete real keys.
    """

    of_test: ClassVar[Environment | None] = None
    """The environment of the running test, which the pytest fixtures set."""

    def __init__(self, credentials: Credentials) -> None:
        """Read the environment without connecting."""
        self._credentials = credentials
        self._test = self.of_test
        environment, own = Environment(), Environment(consul=False)
        self._is_unverified = environment.text("http_addr") != own.text("http_addr")
        """Whether the address is that of ``CONSUL_HTTP_ADDR``, and its server has yet to be identified."""
        self._is_socket = self._is_unverified and environment.text("http_addr").startswith("unix:")
        self.current = credentials.destination(None, own if self._is_socket else environment)

    async def update(self, is_kvnode: Callable[[Destination], Awaitable[bool]]) -> None:
        """Update ``current`` before a request.

        Raises:
            BadRequest: Only ``CONSUL_HTTP_ADDR`` is set, and its server is not kvnode.
            KvnodeError: That server is unreachable.
        """
        if (test := self.of_test) is not None and test is not self._test:
            if test.addresses() != self.current.addresses:  # otherwise keep the connections
                self.current = self._credentials.destination(None, test)
            self._test, self._is_unverified = test, False
        if not self._is_unverified:
            return
        is_foreign = self._is_socket
        # A gateway may pass only some routes, or require a token.
        with suppress(BadRequest, RemoteProtocolError):
            is_foreign = is_foreign or not await is_kvnode(self.current)
        if is_foreign:
            raise BadRequest(
                "CONSUL_HTTP_ADDR does not name a kvnode server; set KVNODE_HTTP_ADDR to choose the cluster"
            )
        self._is_unverified = False
