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
    """One node. ``replica.facade.PodStatus`` explains the fields. Optional ones are absent if unknown."""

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
    version: str
    level: int
    membership: str
    voters: int
    problem: str
    free_bytes: int
    volume_bytes: int
    reads: int
    writes: int
    errors: int
    latency: Sequence[tuple[float, int]]
    warning: str
    contact: str
    conditions: list[ConditionJson]
    build: str
    disconnected: NotRequired[Sequence[str]]
    last_backup: NotRequired[float]
