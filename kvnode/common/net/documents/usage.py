"""The responses of ``/usage``, ``/quotas`` and ``/limits``."""

from typing import Final, TypedDict

_FREE_FRACTION_MIN: Final = 0.1


class PrefixUsageJson(TypedDict):
    """The number and the total size of the keys under a prefix."""

    Prefix: str
    Keys: int
    Bytes: int


class KeyUsageJson(PrefixUsageJson):
    """The response of ``GET /usage/keys/``."""

    Children: list[PrefixUsageJson]
    Truncated: bool
    KeyBytesMax: int
    ValueBytesMax: int


class QuotaJson(PrefixUsageJson):
    """One item of ``GET /quotas``. None means no limit."""

    MaxKeys: int | None
    MaxBytes: int | None


def fullness(quota: QuotaJson) -> tuple[str, list[str]]:
    """Return "full", "nearly full" or an empty string, and the amounts that are at their limits.

    A quota rejects the write that would exceed it, so its usage usually stops short of the limit. It is
    nearly full if less than a tenth is free, or if another key of the average size would not fit.
    """
    amounts, is_reached = [], False
    for unit, used, limit in (
        ("keys", quota["Keys"], quota["MaxKeys"]),
        ("bytes", quota["Bytes"], quota["MaxBytes"]),
    ):
        if limit is None:
            continue
        average = used / max(1, quota["Keys"])
        if limit - used < max(1, average, limit * _FREE_FRACTION_MIN):
            amounts.append(f"{used} of {limit} {unit}")
            is_reached = is_reached or used >= limit
    return ("full" if is_reached else "nearly full") if amounts else "", amounts


def describe_if_full(quota: QuotaJson) -> str:
    """Describe a quota that is full or nearly so. Return an empty string for any other."""
    state, amounts = fullness(quota)
    if not state:
        return ""
    return f"{quota['Prefix']!r} is {state} ({', '.join(amounts)}); writes that do not fit are rejected"


class LimitJson(TypedDict):
    """One item of ``GET /limits``."""

    Client: str
    Kind: str
    RequestsPerSecond: float
    Description: str


class LoadJson(TypedDict):
    """The load that one client causes."""

    Connections: int
    Watchers: int
    ReadsPerSecond: float
    WritesPerSecond: float
    RejectedPerSecond: float
    DeniedPerSecond: float
    BytesPerSecond: float
    Cost: float
    MainRequest: str


class AddressLoadJson(LoadJson):
    """The load of an IP address."""

    Address: str


class TokenLoadJson(LoadJson):
    """The load of a token."""

    Accessor: str
    Description: str
    AuthMethod: str
    Status: str
    LastAddress: str


class NodeUsageJson(TypedDict):
    """The response of ``GET /usage/clients``."""

    Node: str
    Connections: int
    MaxConnections: int
    Tokens: list[TokenLoadJson]
    Addresses: list[AddressLoadJson]
    Truncated: bool


class NodeLoadJson(LoadJson):
    """The part of a client's load that one member serves."""

    Node: str


class ClusterClientJson(TypedDict):
    """The fields that ``/usage/cluster`` adds to a client. The busiest node is first."""

    LimitPerSecond: float
    Nodes: list[NodeLoadJson]


class ClusterAddressJson(AddressLoadJson, ClusterClientJson):
    """The load of an IP address on all members."""


class ClusterTokenJson(TokenLoadJson, ClusterClientJson):
    """The load of a token on all members."""


class QueriedMemberJson(TypedDict):
    """A member that was queried. ``Error`` is empty if it responded."""

    Name: str
    Server: bool
    Error: str


class ClusterUsageJson(TypedDict):
    """The response of ``GET /usage/cluster``."""

    Members: list[QueriedMemberJson]
    Tokens: list[ClusterTokenJson]
    Addresses: list[ClusterAddressJson]
    Anonymous: bool
    Truncated: bool


class DeniedClientJson(TypedDict):
    """A token at an address that lacks permissions."""

    Address: str
    Accessor: str
    Anonymous: bool
    Description: str
    Lacks: list[str]
    AgeSeconds: int
    Nodes: list[str]


class ObservingMemberJson(TypedDict):
    """How completely one member knows the clients that lack a permission."""

    Name: str
    Server: bool
    Error: str
    DefaultPolicy: str
    ObservedSeconds: int


class DenialsJson(TypedDict):
    """The response of ``GET /usage/denials``."""

    SinceSeconds: float
    Members: list[ObservingMemberJson]
    Clients: list[DeniedClientJson]
    Truncated: bool
    HasOlder: bool
