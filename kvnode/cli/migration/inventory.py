"""Everything that a migration must preserve, as one cluster reports it."""

from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final, NamedTuple

from kvnode.cli.migration.records import Record
from kvnode.client import Source
from kvnode.server.core.store.encoding.catalog import CRITICAL, MEMBER_CHECK, PASSING, WARNING
from kvnode.server.core.store.migration import MIGRATION_KEY

MARKER: Final = MIGRATION_KEY.decode()
MAINTENANCE_CHECKS: Final = ("_node_maintenance", "_service_maintenance:")
"""The prefixes of the IDs of the checks that implement maintenance mode."""


class Labeled(NamedTuple):
    """An ACL object or a prepared query, with its name in the report."""

    label: str
    record: Record


class Instance(NamedTuple):
    """A service instance as its clients see it. Its node may change in a migration."""

    service: str
    address: str
    port: int
    tags: tuple[str, ...]

    def __str__(self) -> str:
        tags = f" with the tags {', '.join(self.tags)}" if self.tags else ""
        return f"{self.service} at {self.address}:{self.port}{tags}"


class InstanceRecords(NamedTuple):
    """The catalog records of an instance."""

    instance: Instance
    node: str
    service: Record
    checks: list[Record]
    """Its own checks, and those of its node."""

    @property
    def service_id(self) -> str:
        """The ID, which is unique on the node."""
        return str(self.service["ID"])

    @property
    def status(self) -> str:
        """The worst status of the checks."""
        statuses = {check["Status"] for check in self.checks}
        if CRITICAL in statuses:
            return CRITICAL
        return PASSING if statuses <= {PASSING} else WARNING

    @property
    def is_in_maintenance(self) -> bool:
        """Whether the instance or its node is in maintenance mode."""
        return any(check["CheckID"].startswith(MAINTENANCE_CHECKS) for check in self.checks)


class Member(NamedTuple):
    """A kvnode member, as ``GET /settings`` reports it."""

    name: str
    is_server: bool
    settings: Record
    error: str = ""


class Grantee(NamedTuple):
    """A token or a role, with all policies that apply to it."""

    policy_ids: frozenset[str]
    has_service_identity: bool = False


class Policy(NamedTuple):
    """An ACL policy."""

    name: str
    rules: str


@dataclass(kw_only=True)
class Inventory:
    """The contents of one cluster."""

    keys: Source = field(default_factory=lambda: Source.of(()))
    key_index: int = 0
    """The index of the keys just before they were read."""
    highest_index: int = 0
    """The highest index in any response."""
    default_policy: str = ""
    """``allow`` or ``deny``, or empty if ACLs are disabled."""
    acls: dict[str, Labeled] = field(default_factory=dict)
    queries: dict[str, Labeled] = field(default_factory=dict)
    sessions: dict[str, Record] = field(default_factory=dict)
    nodes: dict[str, Record] = field(default_factory=dict)
    checks: list[Record] = field(default_factory=list)
    registrations: list[InstanceRecords] = field(default_factory=list)

    def live_checks(self) -> set[tuple[str, str]]:
        """Return the node and the ID of each check that is not critical."""
        return {(one["Node"], one["CheckID"]) for one in self.checks if one["Status"] != CRITICAL}

    def member_nodes(self) -> set[str]:
        """Return the nodes that have a server or an agent. The others are external."""
        return {check["Node"] for check in self.checks if check["CheckID"] == MEMBER_CHECK}


@dataclass(kw_only=True)
class ConsulInventory(Inventory):
    """The contents of Consul, and the configuration of the agent that was contacted."""

    config: Record = field(default_factory=dict)
    """The agent's ``DebugConfig``, by dotted path."""
    encrypts_gossip: bool = False
    default_token: str = ""
    """The accessor ID for requests without a token; empty if they are anonymous."""
    first_key_index: int = 0
    """The index of the keys before either cluster was read."""
    read_by: datetime = field(default_factory=lambda: datetime.now(UTC))
    """The time on Consul's clock by which the tokens had been read."""
    policies: dict[str, Policy] = field(default_factory=dict)
    """By ID."""
    grantees: set[Grantee] = field(default_factory=set)
    client_agents: set[str] = field(default_factory=set)
    """The nodes that have an agent, but not a server."""
    running_members: set[str] = field(default_factory=set)
    unsupported: set[str] = field(default_factory=set)
    """The stored objects of features that kvnode lacks."""


@dataclass(kw_only=True)
class KvnodeInventory(Inventory):
    """The contents of kvnode, and the settings of all its members."""

    migration_index: int = 0
    """The index up to which records are from an unfinished migration; 0 if there is none."""
    members: list[Member] = field(default_factory=list)
    quotas: list[Record] = field(default_factory=list)
