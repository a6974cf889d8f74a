"""``kvnode members`` and ``kvnode operator``: show and change the cluster's membership."""

import dataclasses
from contextlib import suppress
from typing import Annotated

import typer

from kvnode.cli.connection import ClusterAccess, CommandTimeout, ReadmitAfter, Stale
from kvnode.cli.formatting import format_members
from kvnode.cli.output import (
    Output,
    OutputOption,
    emit,
    emit_json,
    emit_table,
    fail,
    finish,
)
from kvnode.client import KvnodeClient, Member, RaftPeer
from kvnode.errors import KvnodeError, Reason

app = typer.Typer(
    help="Operate the cluster: membership, upgrades and recovery.", no_args_is_help=True
)
raft = typer.Typer(help="Manage Raft peers and leadership.", no_args_is_help=True)
app.add_typer(raft, name="raft")

_ID_PART_MIN = 7
"""The shortest accepted prefix of a node ID."""


def members(
    cluster: ClusterAccess,
    output: OutputOption = Output.text,
) -> None:
    """List the members of the cluster and show the leader.

    Examples: kvnode members · kvnode members --output json --http-addr localhost:8501
    """
    found, leader = cluster.call(_members)
    emit(format_members(found, leader, in_json=output is Output.json))


async def _members(kv: KvnodeClient) -> tuple[tuple[Member, ...], str]:
    return await kv.members(), await kv.leader()


@raft.command("list-peers")
def list_peers(
    cluster: ClusterAccess,
    stale: Stale = False,
    output: OutputOption = Output.text,
) -> None:
    """List the Raft peers.

    Examples: kvnode operator raft list-peers · kvnode operator raft list-peers --stale
    """
    peers = cluster.call(lambda kv: kv.raft_peers(stale=stale))
    if output is Output.json:
        emit_json([dataclasses.asdict(peer) for peer in peers])
        return
    rows = [
        (
            peer.name,
            peer.node_id,
            peer.address,
            "leader" if peer.leader else "follower",
            "true" if peer.voter else "false",
            peer.last_index or "-",
        )
        for peer in peers
    ]
    emit_table(("node", "id", "address", "state", "voter", "last_index"), rows)


@raft.command("transfer-leader")
def transfer_leader(
    cluster: ClusterAccess,
    to: Annotated[
        str, typer.Option("--to", "--id", help="Name or ID of the voter that becomes leader.")
    ] = "",
    output: OutputOption = Output.text,
) -> None:
    """Transfer leadership to another voter, by default the most up-to-date one.

    Examples: kvnode operator raft transfer-leader · kvnode operator raft transfer-leader --to kvnode-1
    """

    async def transfer(kv: KvnodeClient) -> tuple[RaftPeer | None, str | None]:
        target = _find_peer(await kv.raft_peers(), to) if to else None
        try:
            await kv.transfer_leadership(target.node_id if target else None)
        except KvnodeError as error:
            if target and target.leader and error.reason == Reason.NO_OTHER_VOTER:
                fail(f"nothing was changed: {target.name} is already the leader")
            raise
        with suppress(KvnodeError):  # the transfer has succeeded, so this must not fail the command
            return target, next((peer.name for peer in await kv.raft_peers() if peer.leader), None)
        return target, None

    target, leader = cluster.call(transfer)
    name = target.name if target else None
    done = f"transferred leadership to {leader or name or 'another voter'}"
    finish(output, done, to=name, leader=leader)


@raft.command("remove-peer")
def remove_peer(
    cluster: ClusterAccess,
    name: Annotated[str, typer.Option("--name", help="Name of the member.")] = "",
    node_id: Annotated[str, typer.Option("--id", help="ID of the member.")] = "",
    address: Annotated[
        str, typer.Option("--address", help="Peer address of the member, as host:port.")
    ] = "",
    output: OutputOption = Output.text,
) -> None:
    """Permanently remove a member from the cluster. Its data directory is not touched.

    The request is rejected if the remaining reachable voters would not form a quorum. If the node comes
    back, it learns of its removal, moves its old data aside and joins as a new member.

    Examples: kvnode operator raft remove-peer --name kvnode-4
    """
    given = [wanted for wanted in (name, node_id, address) if wanted]
    if len(given) != 1:
        fail("specify exactly one of --name, --id and --address", code=2)

    async def remove(kv: KvnodeClient) -> RaftPeer:
        peer = _find_peer(await kv.raft_peers(), given[0])
        await kv.remove_peer(node_id=peer.node_id)
        return peer

    peer = cluster.call(remove)
    shown = f"removed {peer.name} ({peer.node_id})"
    finish(output, shown, name=peer.name, node_id=peer.node_id)


@app.command("scale")
def scale(
    cluster: ClusterAccess,
    to: Annotated[int, typer.Option("--to", min=1, help="Number of pods after the scale-down.")],
    statefulset: Annotated[
        str,
        typer.Option(
            "--statefulset",
            help="Name of the StatefulSet. Default: derived from the voters' names.",
        ),
    ] = "",
    first_ordinal: Annotated[
        int,
        typer.Option(
            "--first-ordinal",
            min=0,
            help="Lowest ordinal of the StatefulSet (spec.ordinals.start).",
        ),
    ] = 0,
    readmit_after: ReadmitAfter = 300.0,
    timeout: CommandTimeout = 120.0,
    output: OutputOption = Output.text,
) -> None:
    """Remove the surplus members before a StatefulSet is scaled down to the given size.

    Members are removed one at a time, highest ordinal first, and only while a reachable quorum remains.
    If one cannot be removed safely within the timeout, the command exits with 1 and no data is lost.
    Removed nodes stop, and cannot rejoin until --readmit-after has passed. The command succeeds if
    there is nothing to remove.

    Examples: kvnode operator scale --to 3 · kvnode operator scale --to 1 --statefulset kv-kvnode
    """
    # Imported here, because it loads the store, which would slow down `kvnode members`.
    from kvnode.cli.commands.scale import scale_down

    removed = cluster.call(
        lambda kv: scale_down(kv, to, statefulset, first_ordinal, readmit_after, timeout)
    )
    shown = f"{len(removed)} members removed" if removed else "nothing to do"
    finish(output, shown, removed=removed)


def _find_peer(peers: tuple[RaftPeer, ...], wanted: str) -> RaftPeer:
    """Find the peer with the given name, ID, ID prefix or address.

    Raises:
        typer.Exit: No peer matches, or several do (an old and a new incarnation have the same name).
    """
    found = [peer for peer in peers if wanted in (peer.name, peer.node_id, peer.address)]
    if not found and len(wanted) >= _ID_PART_MIN:
        found = [peer for peer in peers if peer.node_id.startswith(wanted.rstrip("…"))]
    if not found:
        fail(f"no such member: {wanted}; the members are {', '.join(peer.name for peer in peers)}")
    if len(found) > 1:
        fail(
            f"{wanted} matches several members: {', '.join(peer.node_id for peer in found)}; use "
            "--id"
        )
    return found[0]
