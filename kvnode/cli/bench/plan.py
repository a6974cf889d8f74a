"""The parameters of a benchmark, and the possible outcomes of a request."""

import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from enum import Enum
from functools import partial
from typing import Final

from yarl import URL

from kvnode.client.tls import ClientTls
from kvnode.errors import BadRequest

VALUE_BYTES_MIN: Final = 24
"""The space that a value needs to identify its write."""


class Operation(Enum):
    """The kinds of requests."""

    PUT = "put"
    GET = "get"
    STALE = "stale"
    """A get that any node serves from its local state."""
    DELETE = "delete"
    LIST = "list"
    """Lists the keys that differ from a given one only in the last digit."""
    RECURSE = "recurse"
    """Reads the values of the keys that differ from a given one only in the last two digits."""
    TXN = "txn"
    """A transaction that sets two keys and reads one."""
    LOCK = "lock"
    """Acquires and releases an uncontended lock."""
    WATCH = "watch"
    """A put, measured until a blocking query on the next address returns its value."""
    HEALTH = "health"
    """Lists the passing instances of a service."""
    REGISTER = "register"
    """Changes the output of an instance's check in the catalog."""
    RENEW = "renew"
    """Renews a session."""


WRITES: Final = frozenset(map(Operation, ("put", "delete", "txn", "lock", "watch", "register")))


class RequestOutcome(Enum):
    """The outcome of a request."""

    ANSWERED = "answered"
    REFUSED = "refused"
    """The server reports that nothing happened."""
    FAILED = "failed"
    """The request was invalid."""
    UNKNOWN = "unknown"
    """There was no response, or it does not show whether the request took effect."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchPlan:
    """The parameters of a benchmark run."""

    addresses: Sequence[URL]
    mix: Mapping[Operation, int]
    """The weight of each operation."""
    connections: int = 32
    duration_s: float = 10.0
    rounds: int = 1
    """The number of equal parts of ``duration_s`` that are also measured separately."""
    rate: float = 0.0
    """Total requests per second. With 0, each connection sends its next request as soon as it has a
    response.
    """
    keys: int = 1000
    """The number of keys. At least ``connections``, because each connection has its own."""
    value_bytes: int = 100
    prefix: str = "kvnode-bench/"
    timeout_s: float = 10.0
    tls: ClientTls = field(default_factory=ClientTls)
    ssl: ssl.SSLContext | None = None
    """Built from ``tls`` if an address needs it."""
    token: str = field(default="", repr=False)
    """The ACL token that every request carries."""
    headers: Mapping[URL, Mapping[str, str]] = field(default_factory=dict, repr=False)
    """Further headers of the requests to each address, such as the credentials for a proxy."""
    seed: int = 0

    def __post_init__(self) -> None:
        """Validate the parameters.

        Raises:
            BadRequest: A parameter is out of range.
        """
        if not self.addresses:
            raise BadRequest("no address given")
        if self.ssl is None and any(url.scheme == "https" for url in self.addresses):
            object.__setattr__(self, "ssl", self.tls.context())
        if not self.token.isprintable():
            raise BadRequest("the ACL token contains a control character")
        if not any(self.mix.values()) or min(self.mix.values()) < 0:
            raise BadRequest("the mix needs a positive weight, and no negative ones")
        if not 1 <= self.connections <= self.keys:
            raise BadRequest("there must be at least one connection, and a key for each")
        if self.value_bytes < VALUE_BYTES_MIN:
            raise BadRequest(f"a value must have at least {VALUE_BYTES_MIN} bytes")
        if self.duration_s <= 0 or self.rate < 0 or self.timeout_s <= 0:
            raise BadRequest(
                "the duration and timeout must be positive, and the rate must not be negative"
            )
        if not self.prefix or self.prefix.startswith("/"):
            raise BadRequest("the prefix must not be empty or begin with a slash")

    def __reduce__(self) -> tuple[Callable[[], BenchPlan], tuple[()]]:
        """Omit the SSL context, which cannot be pickled."""
        values = {each.name: getattr(self, each.name) for each in fields(self)}
        del values["ssl"]
        return partial(BenchPlan, **values), ()
