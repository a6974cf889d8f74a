"""``kvnode members`` and ``kvnode operator``: show and change the cluster's membership."""

from __future__ import annotations

import dataclasses
from typing import Annotated

import typer

from kvnode.cli.connection import Cluster, WholeTimeout
from kvnode.cli.durations import duration_option
from kvnode.cli.formatting import members_shown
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

app = typer.Typer(help="Look after the cluster.", no_args_is_help=True)
raft = typer.Typer(help="The Raft group: peers and leadership.", no_args_is_help=True)
app.add_typer(raft, name="raft")

_ID_PART_MIN = 7
"""So much of an id is enough, as far as a narrow terminal shows it."""


def members(
    cluster: Cluster,
    output: OutputOption = Output.text,
) -> None:
    """Print the nodes that the asked one knows, and who leads.

    Examples: kvnode members · kvnode members --output json --http-addr localhost:8501
    """
    found, leader = cluster.ask(_members)
    emit(members_shown(found, leader, in_json=output is Output.json))


async def _members(kv: KvnodeClient) -> tuple[tuple[Member, ...], str]:
    return await kv.members(), await kv.leader()


@raft.command("list-peers")
def list_peers(
    cluster: Cluster,
    stale: Annotated[
        bool, typer.Option("--stale", help="Ask this node alone, even without a leader.")
    ] = False,
    output: OutputOption = Output.text,
) -> None:
    """Print the members of the Raft group.

    Examples: kvnode operator raft list-peers · kvnode operator raft list-peers --stale
    """
    peers = cluster.ask(lambda kv: kv.raft_peers(stale=stale))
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
    cluster: Cluster,
    to: Annotated[str, typer.Option("--to", "--id", help="Name or id of the voter to lead.")] = "",
    output: OutputOption = Output.text,
) -> None:
    """Hand leadership to a voter; without --to, to the one that is furthest ahead.

    Examples: kvnode operator raft transfer-leader · kvnode operator raft transfer-leader --to kvnode-1
    """

    async def transfer(kv: KvnodeClient) -> str | None:
        target = _one(await kv.raft_peers(), to) if to else None
        await kv.transfer_leadership(target.node_id if target else None)
        return target.name if target else None

    name = cluster.ask(transfer)
    shown = name or "the voter that is furthest ahead"
    finish(output, f"leadership was handed to {shown}", to=name)


@raft.command("remove-peer")
def remove_peer(
    cluster: Cluster,
    name: Annotated[str, typer.Option("--name", help="Name of the member.")] = "",
    node_id: Annotated[str, typer.Option("--id", help="Id of the member.")] = "",
    address: Annotated[str, typer.Option("--address", help="Its peer address, host:port.")] = "",
    output: OutputOption = Output.text,
) -> None:
    """Remove a member for good: a node that will not come back. Its data directory is not touched.

    Refused where the voters that are left and reachable would be no majority. Should the node come
    back, it is told that it was removed, sets its data aside, and joins as a new member.

    Examples: kvnode operator raft remove-peer --name kvnode-4
    """
    given = [wanted for wanted in (name, node_id, address) if wanted]
    if len(given) != 1:
        fail("give exactly one of --name, --id and --address", code=2)

    async def remove(kv: KvnodeClient) -> RaftPeer:
        peer = _one(await kv.raft_peers(), given[0])
        await kv.remove_peer(node_id=peer.node_id)
        return peer

    peer = cluster.ask(remove)
    shown = f"removed {peer.name} ({peer.node_id})"
    finish(output, shown, name=peer.name, node_id=peer.node_id)


@app.command("scale")
def scale(
    cluster: Cluster,
    to: Annotated[int, typer.Option("--to", min=1, help="How many pods there will be.")],
    statefulset: Annotated[
        str,
        typer.Option(
            "--statefulset", help="Name of the StatefulSet; by default that of the voters."
        ),
    ] = "",
    first_ordinal: Annotated[
        int, typer.Option("--first-ordinal", min=0, help="spec.ordinals.start.")
    ] = 0,
    readmit_after: Annotated[
        float,
        duration_option("--readmit-after", most=3600, help="For so long the names stay out."),
    ] = 300.0,
    timeout: WholeTimeout = 120.0,
    output: OutputOption = Output.text,
) -> None:
    """Remove the members that a StatefulSet of this size has no place for, ahead of scaling it down.

    One at a time from the top, and never below a majority that answers: whoever cannot be spared within the
    time ends this with code 1, and nothing is lost. The nodes stop; their names stay out for a while, so that
    they do not come back before the StatefulSet is smaller. Nothing to remove is success.

    Examples: kvnode operator scale --to 3 · kvnode operator scale --to 1 --statefulset kv-kvnode
    """
    from kvnode.cli.commands.scale import scale_down  # with the store: not for kvnode members

    removed = cluster.ask(
        lambda kv: scale_down(kv, to, statefulset, first_ordinal, readmit_after, timeout)
    )
    shown = f"{len(removed)} members removed" if removed else "nothing to do"
    finish(output, shown, removed=removed)


def _one(peers: tuple[RaftPeer, ...], wanted: str) -> RaftPeer:
    """Find the one peer of that name, id, beginning of an id, or address.

    Raises:
        typer.Exit: There is none, or two have this name (an old incarnation beside a new one).
    """
    found = [peer for peer in peers if wanted in (peer.name, peer.node_id, peer.address)]
    if not found and len(wanted) >= _ID_PART_MIN:
        found = [peer for peer in peers if peer.node_id.startswith(wanted.rstrip("…"))]
    if not found:
        fail(f"no such member: {wanted}; there are {', '.join(peer.name for peer in peers)}")
    if len(found) > 1:
        fail(f"{wanted} is not one member: {', '.join(peer.node_id for peer in found)}; give --id")
    return found[0]
