"""Searches for another running process with this node's identity (RC-52).

The search queries the stored and the discovered addresses, asks each member whether it still hears from
that node, and follows the address that the member knows.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from kvnode.server.agent.startup.visitor import ADDRESSES_MAX, query
from kvnode.server.core.raft.types import NodeId
from kvnode.server.replication.ports import IdentityRecord
from kvnode.server.replication.replica.membership.joining.namesake import NAMESAKE
from kvnode.server.replication.replica.membership.joining.rollback import LATEST_PROCESS
from kvnode.server.replication.replica.methods import POD
from kvnode.server.replication.transport.tcp import TcpTransport


class Original(NamedTuple):
    """Another running process with this node's identity."""

    address: str
    boot: int
    applied_index: int
    reported_at: str
    """The address of the node that reported it, which may be the process itself."""


@dataclass(slots=True)
class Findings:
    """The result of one search."""

    originals: list[Original] = field(default_factory=list)
    admitted_boot: int = 0
    """The latest boot of this volume that a member has admitted."""
    has_response: bool = False
    """Whether another process of this node's cluster has responded."""
    has_silent_process: bool = False
    """Whether a member is connected to an earlier process that did not respond. It may only be paused."""

    @property
    def is_conclusive(self) -> bool:
        """Whether an original would have been found."""
        return self.has_response and not self.has_silent_process

    @property
    def current_originals(self) -> list[Original]:
        """The originals that no admitted process of this volume has succeeded."""
        return [each for each in self.originals if each.boot >= self.admitted_boot]


class OriginalSearch:
    """One search."""

    def __init__(self, visitor: TcpTransport, record: IdentityRecord, *, by_name: bool) -> None:
        """Prepare the search. A ``record`` without a cluster ID matches the nodes of any cluster.

        With ``by_name``, a member with the record's name is an original even if it has another node ID.
        """
        self._visitor = visitor
        self._record = record
        self._by_name = by_name
        self._queried: set[str] = set()
        self._findings = Findings()

    async def run(
        self, stored: Sequence[str], discover: Callable[[], Awaitable[list[str]]]
    ) -> Findings:
        """Query the stored addresses, without waiting for the discovery, and the discovered ones."""

        async def query_discovered() -> None:
            await asyncio.gather(*map(self._query, (await discover())[:ADDRESSES_MAX]))

        await asyncio.gather(*map(self._query, stored), query_discovered())
        return self._findings

    async def _query(self, address: str) -> None:
        """Add what the node at an address knows about this node to the findings."""
        if not address or address in self._queried:
            return
        self._queried.add(address)
        response = await query(self._visitor, address, POD, None)
        if response is None:
            return
        hello, summary = response
        record, findings = self._record, self._findings
        is_this_cluster = bool(hello.cluster_id) and record.cluster_id in ("", hello.cluster_id)
        if not is_this_cluster or (record.runs and hello.runs[:1] == record.runs[:1]):
            return
        findings.has_response = True
        applied_index = summary.applied_index if summary else 0
        if hello.node_id == record.node_id:
            findings.originals.append(Original(hello.address, hello.boot, applied_index, address))
        elif self._by_name and hello.name == record.name:
            # That node has replaced this one, so its boot number starts again.
            findings.originals.append(Original(hello.address, record.boot, applied_index, address))
        else:
            await asyncio.gather(
                self._ask_member(address, record.node_id), self._follow_namesake(address)
            )

    async def _ask_member(self, address: str, node_id: NodeId) -> None:
        """Ask a member for the latest process of a node that it has admitted."""
        response = await query(self._visitor, address, LATEST_PROCESS, node_id)
        latest = response[1] if response else None
        if latest is None:
            return
        record, findings = self._record, self._findings
        if latest.run in record.runs:
            findings.admitted_boot = max(findings.admitted_boot, latest.boot)
        if latest.run in record.runs[:1]:
            return
        findings.has_silent_process |= latest.is_connected and not latest.is_running
        if latest.is_running:
            boot = latest.boot if node_id == record.node_id else record.boot
            findings.originals.append(Original(latest.address, boot, latest.applied_index, address))

    async def _follow_namesake(self, address: str) -> None:
        """Query the address at which a member last saw this node's name. An older release reports no ID."""
        if response := await query(self._visitor, address, NAMESAKE, None):
            namesake = response[1]
            await self._query(namesake.address)
            if self._by_name and namesake.node_id not in ("", self._record.node_id):
                await self._ask_member(address, NodeId(namesake.node_id))
