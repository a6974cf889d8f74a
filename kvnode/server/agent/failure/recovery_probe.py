"""Finds the running nodes that ``kvnode operator recover`` and ``reinstate`` would conflict with.

The commands have neither certificates nor the peer secret. A node that rejects them for that reason still
reports its cluster ID, which is enough to count the running voters.
"""

import asyncio
import uuid
from typing import Final, NamedTuple

from kvnode.common.net.cluster_ids import is_related, is_same_or_successor, is_successor
from kvnode.errors import KvnodeError
from kvnode.server.core.raft.types import Membership, NodeId
from kvnode.server.replication.ports import Done, Hello, IdentityRecord
from kvnode.server.replication.replica.futures import wait_for
from kvnode.server.replication.replica.membership.joining.bootstrap import WHO
from kvnode.server.replication.replica.methods import PeerMethod, Request, Response
from kvnode.server.replication.replica.peer_client import call_address
from kvnode.server.replication.replica.requests.intake import LEAD
from kvnode.server.replication.transport.handshake import PROTOCOL, RefusedFrame
from kvnode.server.replication.transport.reports import Reports
from kvnode.server.replication.transport.tcp import TcpTransport

QUERY_TIMEOUT_S: Final = 3.0


class RunningServers(NamedTuple):
    """The names of the servers that responded at their last known addresses."""

    quorum: list[str]
    """Servers of the survivor's cluster, if they include a leader or can elect one. Otherwise empty."""
    recovered: list[str]
    """Servers of a cluster that another recovery has created."""


class _Rejection(Reports):
    """Records the cluster ID in a rejection instead of logging it."""

    cluster_id = ""

    def refused_by_peer(self, host: str, expected: str, refused: RefusedFrame) -> None:
        self.cluster_id = refused.cluster_id


async def find_running_servers(cluster_id: str, membership: Membership) -> RunningServers:
    """Query the servers in a survivor's membership."""
    servers = [m for m in membership.members if m.node_id not in membership.read_replicas]
    found = await asyncio.gather(*(_query(server.address) for server in servers))
    responses = list(zip(servers, found, strict=True))
    ours = {server: leads for server, (found, leads) in responses if found == cluster_id}
    voters = {server.address for server in ours if server.node_id in membership.voters}
    has_quorum = any(ours.values()) or 2 * len(voters) > len(membership.voters)
    recovered = {
        server.name
        for server, (found, _) in responses
        if is_related(found, cluster_id) and not is_successor(cluster_id, found)
    }
    names = {server.name for server in ours}
    return RunningServers(sorted(names) if has_quorum else [], sorted(recovered - names))


async def find_winner(record: IdentityRecord, membership: Membership) -> list[str]:
    """Return the known addresses at which the cluster responds to which a node has yielded."""
    addresses = sorted({record.superseded_at, *(m.address for m in membership.members)} - {""})
    found = await asyncio.gather(*map(_query, addresses))
    return [
        address
        for address, (cluster_id, _) in zip(addresses, found, strict=True)
        if cluster_id != record.cluster_id
        and is_same_or_successor(cluster_id, record.superseded_by)
    ]


async def _query(address: str) -> tuple[str, bool]:
    """Return the ID of the cluster that a node takes part in, if any, and whether it is the leader."""
    transport = TcpTransport(
        Hello(PROTOCOL, "", NodeId(str(uuid.uuid4())), "recover", 1, "", "", 0)
    )
    transport.reports = rejection = _Rejection(transport.loop.time)

    async def call(method: PeerMethod[Request, Response], request: Request) -> Hello:
        def start(done: Done[tuple[Hello, Response]]) -> None:
            call_address(transport, address, method, request, QUERY_TIMEOUT_S, done)

        hello, _ = await wait_for(start)
        return hello

    cluster_id = ""
    try:
        async with asyncio.timeout(QUERY_TIMEOUT_S):
            hello = await call(WHO, None)
            cluster_id = hello.cluster_id
            await call(LEAD, None)
    except KvnodeError, TimeoutError:
        return cluster_id or rejection.cluster_id, False
    finally:
        await transport.close()
    return cluster_id, True
