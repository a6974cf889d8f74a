"""The response of ``GET /pods?format=json``."""

from collections.abc import Sequence
from typing import NotRequired, TypedDict


class ConditionJson(TypedDict):
    """A condition that holds on a node; see ``kvnode.conditions``."""

    code: str
    severity: str
    message: str
    remedy: str


class PodJson(TypedDict):
    """One node. ``replica.facade.PodStatus`` explains the fields. Earlier versions omit the optional ones."""

    address: str
    reachable: bool
    error: str
    name: str
    node_id: str
    cluster_id: str
    role: str
    term: int
    applied_index: int
    lag: int
    keys: int
    digest_index: int
    digest: str
    version: NotRequired[str]
    level: NotRequired[int]
    membership: NotRequired[str]
    voters: NotRequired[int]
    problem: NotRequired[str]
    free_bytes: NotRequired[int]
    volume_bytes: NotRequired[int]
    reads: NotRequired[int]
    writes: NotRequired[int]
    errors: NotRequired[int]
    latency: NotRequired[Sequence[tuple[float, int]]]
    warning: NotRequired[str]
    contact: NotRequired[str]
    conditions: NotRequired[list[ConditionJson]]
    build: NotRequired[str]
    disconnected: NotRequired[Sequence[str]]
    last_backup: NotRequired[float]
