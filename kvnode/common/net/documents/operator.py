"""The responses that describe the members: the autopilot state, and the progress of an upgrade."""

from typing import NotRequired, TypedDict


class ServerStateJson(TypedDict):
    """One member as the leader sees it."""

    ID: str
    Name: str
    Address: str
    NodeStatus: str
    Version: str
    LastContact: str
    LastTerm: int
    LastIndex: int
    Healthy: bool
    StableSince: str
    Status: str
    Meta: dict[str, str]
    NodeType: str


class AutopilotStateJson(TypedDict):
    """The response of ``GET /v1/operator/autopilot/state``. It refers to members by their IDs."""

    Healthy: bool
    FailureTolerance: int
    OptimisticFailureTolerance: int
    Servers: dict[str, ServerStateJson]
    Leader: str
    Voters: list[str]
    ReadReplicas: NotRequired[list[str]]


class MemberVersionJson(TypedDict):
    """A member's version, and the highest feature level that it supports."""

    name: str
    node_id: str
    version: str
    level: int
    connected: bool
    leader: bool


class UpgradeJson(TypedDict):
    """The response of ``GET /upgrade``. ``remaining_s`` is None unless the finalization is scheduled."""

    level: int
    next_level: int
    waiting_for: str
    remaining_s: float | None
    members: list[MemberVersionJson]
