"""The peer methods with which a member reports its settings and its clients; see ``member_query``."""

from typing import Final, NamedTuple

from kvnode.server.replication.replica.methods import Audience, PeerMethod


class UsageQuery(NamedTuple):
    """Selects the costliest tokens and addresses."""

    limit: int
    address: str = ""
    """If set, only this address and the tokens that were seen at it."""


class Load(NamedTuple):
    """A client's use of a node. The floats are rates per second."""

    connections: int
    watchers: int
    reads: float
    writes: float
    rejected: float
    denied: float
    transferred_bytes: float
    cost: float


class MainRequest(NamedTuple):
    """The kind of request that causes most of a client's cost."""

    route: str = ""
    key: bytes = b""
    is_folder: bool = False
    """True if the requests name different keys that begin with ``key``."""


class ClientUsage(NamedTuple):
    """A token or an address on one node."""

    key: str
    """The same on all nodes. That of a token must not be shown, because it can be a secret."""
    accessor: str
    description: str
    address: str
    load: Load
    main_request: MainRequest


class NodeUsage(NamedTuple):
    """The response to a ``UsageQuery``."""

    tokens: tuple[ClientUsage, ...] = ()
    addresses: tuple[ClientUsage, ...] = ()
    is_truncated: bool = False
    has_anonymous: bool = False
    """Whether the query's address has sent requests without a token."""


class DenialsQuery(NamedTuple):
    """Selects the clients that most recently lacked a permission."""

    since_s: float
    limit: int


class DeniedClient(NamedTuple):
    """A token at an address that lacks permissions on one node."""

    accessor: str
    """Empty if the token is unknown, or if its accessor ID is also its secret."""
    address: str
    lacks: tuple[str, ...]
    age_s: float


class NodeDenials(NamedTuple):
    """The response to a ``DenialsQuery``."""

    policy: str = "off"
    """The node's default policy, or ``off`` without ACLs."""
    observed_s: float = 0.0
    """The period in which the node has missed no client."""
    clients: tuple[DeniedClient, ...] = ()
    is_truncated: bool = False
    older: int = 0
    """The number of clients that lacked a permission only before the query's period."""


DENIALS: Final = PeerMethod("denials", Audience.MEMBERS, DenialsQuery, NodeDenials)
SETTINGS: Final = PeerMethod("settings", Audience.MEMBERS, None, str)
"""The response is a JSON object."""
USAGE: Final = PeerMethod("usage", Audience.MEMBERS, UsageQuery, NodeUsage)
