"""Stops a node that starts on a copy of a running node's volume (RC-52).

To the members, such a copy looks like a restart. They would admit it, and stop the original as outdated
(RC-54). Before a process uses its identity, it therefore looks for another process that has it. It queries
the stored and the discovered addresses, asks each member whether it still hears from that node, and
follows the address that the member knows.

| Result of the search | The process |
|---|---|
| Another process runs, and no member has admitted a later one from this volume | exits |
| Another process runs, but a member has admitted a later one from this volume | starts; it is the successor |
| Another process runs, and may be using this very directory | waits, and searches again |
| Nodes of the cluster respond, and none knows of another process | starts |
| No node responds, or a member is connected to a silent process | starts as ``Hello.may_be_copy`` |

A supervisor keeps restarting a copy, which would sooner or later pass while its original restarts. A
rejection therefore leaves a ``copy_marker``.

If the locks of a shared volume are local to each host, the other process may be this one's predecessor in
the same directory. It then stops within ``TAKEOVER_WAIT_S`` (``disk.lock``), whereas the original of a copy
keeps running. An original that happens to stop during that wait is replaced, as if it had been down from the
start. Only a copy that had all of its entries at the first search, and was not rejected before, waits at all.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple, NoReturn, Protocol

import structlog

from kvnode.agent.settings import peer_address
from kvnode.agent.startup.copy_marker import MARKER_NAME, CopyMarker
from kvnode.agent.startup.visitor import ADDRESSES_MAX, query, visitor_transport
from kvnode.agent.tasks.address_hints import load_hints
from kvnode.agent.tasks.security import Security
from kvnode.config import Config
from kvnode.disk.data_dir import DataDir
from kvnode.disk.lock import TAKEOVER_WAIT_S
from kvnode.errors import CopiedDirectory, DirectoryInUse, DiskFailed, MustStop, VolumeRolledBack
from kvnode.ports import Recovered
from kvnode.raft.types import Membership, NodeId
from kvnode.replica.membership.joining.namesake import NAMESAKE
from kvnode.replica.membership.joining.rollback import LATEST_PROCESS
from kvnode.replica.methods import POD
from kvnode.replica.replica import Replica
from kvnode.scheduling.tasks import spawn
from kvnode.transport.tcp import TcpTransport

_LOG = structlog.get_logger("kvnode.agent")

STORED_ADDRESSES_MAX: Final = 16
RETRY_S: Final = 1.0
"""The pause between the searches of a process that no member has admitted yet."""


class ProcessControl(Protocol):
    """Ends or restarts the node's process; see ``agent.process``."""

    def fail(self, error: MustStop) -> None:
        """Log the error, and exit."""

    def start_over(self) -> NoReturn:
        """Replace the process with a fresh one."""


class _Original(NamedTuple):
    """Another running process with this node's identity."""

    address: str
    boot: int
    applied_index: int
    reported_at: str
    """The address of the node that reported it, which may be the process itself."""
    run: int = 0
    term: int = 0
    """Known only if the process itself has responded."""


@dataclass(slots=True)
class _Findings:
    """The result of one search."""

    queried: set[str] = field(default_factory=set)
    applied_indexes: dict[str, int] = field(default_factory=dict)
    """The applied index of each other process of this node's cluster that responded, by address."""
    originals: list[_Original] = field(default_factory=list)
    admitted_boot: int = 0
    """The latest boot of this volume that a member has admitted."""
    has_silent_process: bool = False
    """Whether a member is connected to an earlier process that did not respond. It may only be paused."""

    @property
    def is_conclusive(self) -> bool:
        return bool(self.applied_indexes) and not self.has_silent_process

    @property
    def current_originals(self) -> list[_Original]:
        """The originals that no admitted process of this volume has succeeded."""
        return [each for each in self.originals if each.boot >= self.admitted_boot]


class CopyCheck:
    """Searches for another process with the identity in this node's data directory."""

    def __init__(
        self,
        config: Config,
        process: ProcessControl,
        security: Security,
        data_dir: DataDir,
        log: Recovered,
        discover: Callable[[], Awaitable[list[str]]],
        *,
        has_adopted_name: bool,
    ) -> None:
        """With ``has_adopted_name``, any member with the stored name is the original; see ``stored_name``."""
        self._config = config
        self._process = process
        self._security = security
        self._data_dir = data_dir
        self._record = record = data_dir.record
        self._discover = discover
        self._has_adopted_name = has_adopted_name
        self._stored = _stored_addresses(record.node_id, log.membership)
        self._last_index = log.base.last.index + len(log.entries)
        self._term = log.hard_state.term
        self._marker = CopyMarker.read(config.data_dir)
        self._hints = load_hints(config.data_dir)
        self._last_search: asyncio.Task[None] | None = None
        """The event loop keeps only weak references to tasks."""

    async def run(self) -> bool:
        """Search, and return whether this node may still be a copy, because the search was inconclusive.

        Raises:
            CopiedDirectory: The directory is a copy.
            DirectoryInUse: A later process has taken the directory over.
        """
        if not self._record.cluster_id:
            return False
        findings = await self._search()
        if self._may_share_directory(findings):
            await asyncio.sleep(TAKEOVER_WAIT_S)
            findings = await self._search()
        try:
            self._reject_copy(findings)
        except CopiedDirectory:
            self._data_dir.forget_start()
            raise
        return not findings.is_conclusive

    async def run_until_admitted(self, replica: Replica) -> None:
        """Repeat the search while it is inconclusive, in case the network comes up late or a pause ends."""
        transport = replica.transport
        while transport.hello.may_be_copy:
            await asyncio.sleep(RETRY_S)
            findings = _Findings() if _is_admitted(replica) else await self._search()
            if not replica.node.life.may_vote:
                return  # it may be writing the corruption marker, which ``fail`` takes care of
            if not _is_admitted(replica):
                if self._may_share_directory(findings):
                    # A member could admit this process while it waits, so the next one waits in ``run``.
                    _LOG.warning("copy_check_restarted", address=findings.originals[0].address)
                    self._process.start_over()
                try:
                    self._reject_copy(findings)
                except (CopiedDirectory, DirectoryInUse) as error:
                    self._process.fail(error)
                    return
            if findings.is_conclusive or _is_admitted(replica):
                transport.hello = transport.hello._replace(may_be_copy=False)
        if self._marker.addresses:
            CopyMarker.delete(self._config.data_dir)

    def fail(self, transport: TcpTransport, error: MustStop) -> None:
        """End the process after a fatal error of the replica.

        A member may reject a copy as rolled back before the next search has found its original. The remedy
        for a rollback would let the copy take its original's seat, so the process searches once more.
        """
        if isinstance(error, VolumeRolledBack) and transport.hello.may_be_copy:
            self._last_search = spawn(self._search_and_fail(transport, error), name="copy check")
        else:
            self._process.fail(error)

    async def _search_and_fail(self, transport: TcpTransport, rollback: VolumeRolledBack) -> None:
        """The corruption marker stays until ``COPY`` exists, so that a crash leaves at least one of them."""
        error: MustStop = rollback
        try:
            await transport.close()  # no other member may admit this process meanwhile
            self._reject_copy(await self._search())
        except CopiedDirectory as copied:
            error = copied
            if CopyMarker.read(self._config.data_dir).applies_to(self._last_index):
                self._data_dir.unmark_corrupt(rollback)
        except DirectoryInUse as taken_over:
            error = taken_over
        finally:
            self._process.fail(error)

    def _may_share_directory(self, findings: _Findings) -> bool:
        """Whether every original has started on this volume, and has no state that the volume lacks."""
        originals = findings.current_originals
        if not originals or self._marker.applies_to(self._last_index):
            return False
        return all(
            each.run in self._record.runs
            and each.applied_index <= self._last_index
            and each.term <= self._term
            for each in originals
        )

    def _reject_copy(self, findings: _Findings) -> None:
        """The messages do not call this volume the copy, because a copy may have displaced its original."""
        directory, name, marker = self._config.data_dir, self._record.name, self._marker
        if originals := findings.current_originals:
            with suppress(DiskFailed):
                self._data_dir.watch_epoch()  # a later process in this directory is not an original
            addresses = {*marker.addresses, *(each.reported_at for each in originals)}
            applied_index = max(each.applied_index for each in originals)
            address = originals[0].address
            CopyMarker(self._last_index, address, applied_index, sorted(addresses)).write(directory)
            raise CopiedDirectory(
                f"{directory} belongs to the node named {name!r}, which is running at {address}. One of "
                "the two volumes is probably a copy of the other"
            )
        own_address = str(peer_address(self._config))
        if reached := marker.blocking_address(
            self._last_index, own_address, findings.applied_indexes
        ):
            raise CopiedDirectory(
                f"{directory} belongs to the node named {name!r}, whose cluster is running at {reached}. An "
                f"earlier start found that node running at {marker.original_address}, so one of the two "
                f"volumes is probably a copy of the other. That is recorded in the file {MARKER_NAME}; "
                "delete it only if that process is gone for good"
            )

    async def _search(self) -> _Findings:
        findings = _Findings()
        async with visitor_transport(self._config, self._security, self._hints) as visitor:

            async def query_all(addresses: list[str]) -> None:
                await asyncio.gather(*(self._query(visitor, each, findings) for each in addresses))

            async def query_discovered() -> None:
                await query_all((await self._discover())[:ADDRESSES_MAX])

            await asyncio.gather(
                query_all([*self._stored, *self._marker.addresses]), query_discovered()
            )
        return findings

    async def _query(self, visitor: TcpTransport, address: str, findings: _Findings) -> None:
        """Add what the node at an address knows about this node to ``findings``."""
        if not address or address in findings.queried:
            return
        findings.queried.add(address)
        response = await query(visitor, address, POD, None)
        if response is None:
            return
        hello, summary = response
        record = self._record
        if hello.cluster_id != record.cluster_id or hello.runs[:1] == record.runs[:1]:
            return
        applied_index = findings.applied_indexes[address] = summary.applied_index if summary else 0
        if hello.node_id == record.node_id:
            run, term = hello.runs[0] if hello.runs else 0, summary.term if summary else 0
            original = _Original(hello.address, hello.boot, applied_index, address, run, term)
            findings.originals.append(original)
        elif self._has_adopted_name and hello.name == record.name:
            # That node has replaced this one, so its boot number starts again.
            findings.originals.append(_Original(hello.address, record.boot, applied_index, address))
        else:
            await asyncio.gather(
                self._ask_member(visitor, address, findings),
                self._follow_move(visitor, address, findings),
            )

    async def _ask_member(self, visitor: TcpTransport, address: str, findings: _Findings) -> None:
        """Ask a member for the latest process of this node that it has admitted."""
        response = await query(visitor, address, LATEST_PROCESS, self._record.node_id)
        latest = response[1] if response else None
        if latest is None:
            return
        if latest.run in self._record.runs:
            findings.admitted_boot = max(findings.admitted_boot, latest.boot)
        if latest.run == self._record.runs[0]:
            return
        findings.has_silent_process |= latest.is_connected and not latest.is_running
        if latest.is_running:
            original = _Original(
                latest.address, latest.boot, latest.applied_index, address, latest.run
            )
            findings.originals.append(original)

    async def _follow_move(self, visitor: TcpTransport, address: str, findings: _Findings) -> None:
        """Query the address at which a member last saw this node. An older release reports only that."""
        if response := await query(visitor, address, NAMESAKE, None):
            await self._query(visitor, response[1].address, findings)


def _is_admitted(replica: Replica) -> bool:
    return replica.raft.leader_id is not None or any(replica.transport.connected().values())


def _stored_addresses(node_id: NodeId, membership: Membership) -> list[str]:
    """Return the addresses with which this node and its peers joined, those of read replicas last."""
    other_replicas = membership.read_replicas - {node_id}
    members = sorted(membership.members, key=lambda member: member.node_id in other_replicas)
    if node_id in membership.read_replicas:  # read replicas do not connect to each other
        members = [member for member in members if member.node_id not in other_replicas]
    return [member.address for member in members[:STORED_ADDRESSES_MAX]]
