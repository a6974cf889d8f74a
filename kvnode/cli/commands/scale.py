"""Removes members one by one before a StatefulSet is scaled down, for ``kvnode operator scale``."""

import asyncio

from kvnode.cli.output import print_message
from kvnode.client import KvnodeClient, RaftPeer
from kvnode.errors import BadRequest, NotNow
from kvnode.server.replication.ports import Scale

_PAUSE_S = 0.5


async def scale_down(
    kv: KvnodeClient,
    replicas: int,
    statefulset: str,
    first_ordinal: int,
    readmit_s: float,
    timeout_s: float,
) -> list[str]:
    """Remove the members above the new size, highest ordinal first, and return their names.

    Raises:
        BadRequest: The StatefulSet's name is not given and cannot be derived, or no voter would remain.
        NotNow: A member could not be removed safely within ``timeout_s``.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_s
    removed: list[str] = []
    name = statefulset or _only_statefulset(await kv.raft_peers())
    scale = Scale(name, replicas, first_ordinal)
    while True:
        try:
            peers = await kv.raft_peers()
        except NotNow as error:
            # The request may have reached the node just removed. Behind a Service, a retry reaches
            # another.
            if loop.time() >= deadline:
                raise
            print_message(f"retrying: {error}")
            await asyncio.sleep(_PAUSE_S)
            continue
        surplus = [peer for peer in peers if scale.is_surplus(peer.name)]
        if not surplus:
            return removed
        if not any(peer.voter and not scale.is_surplus(peer.name) for peer in peers):
            raise BadRequest(f"no voter would be left: {name} has no pod below {replicas}")
        highest = max(surplus, key=lambda peer: scale.ordinal(peer.name) or 0)
        try:
            await kv.remove_peer(node_id=highest.node_id, readmit_s=readmit_s)
        except NotNow as error:
            # The removal may have succeeded, which the next listing shows. Otherwise the previous
            # change is not committed yet, or the remaining voters do not currently form a quorum.
            if loop.time() >= deadline:
                raise
            print_message(f"cannot remove {highest.name} yet: {error}")
            await asyncio.sleep(_PAUSE_S)
            continue
        removed.append(highest.name)
        print_message(f"removed {highest.name} ({highest.node_id})")


def _only_statefulset(peers: tuple[RaftPeer, ...]) -> str:
    """Return the part before the ordinal that the names of all voters have in common."""
    names = {peer.name.rpartition("-")[0] for peer in peers if peer.voter}
    if len(names) != 1 or "" in names:
        raise BadRequest(
            "--statefulset: required, because it cannot be derived from the voters' names "
            f"{sorted(names)}"
        )
    return names.pop()
