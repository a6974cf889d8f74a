"""A node on a copy of a running node's volume exits, but a real successor starts (RC-52).

Peer secrets stand in for network rules: a node reaches only those that accept its first secret.
"""

from __future__ import annotations

import shutil
import signal
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from kvnode.agent.startup.copy_marker import CopyMarker
from kvnode.replica.membership.joining.rollback import LATEST_PROCESS
from tests.support import released
from tests.support.mistakes import established
from tests.support.ports import free_ports
from tests.support.processes import (
    Cluster,
    Node,
    Writers,
    check_no_write_lost,
    cluster_nodes,
    running,
)

pytestmark = pytest.mark.slow


def set_secrets(node: Node, *names: str) -> None:
    path = node.directory / "secrets"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(f"{name * 32}\n" for name in names))
    node.environment = node.environment | {"KVNODE_PEER_SECRET_FILE": str(path)}


async def reload_secrets(node: Node, *names: str) -> None:
    set_secrets(node, *names)
    assert (await node.request("PUT", "/v1/agent/reload")).status == 200


def copy_nodes(cluster: Cluster, *originals: Node) -> list[Node]:
    """Snapshot the nodes' volumes, and return stopped nodes with other ports that list only each other."""
    ports = free_ports(2 * len(originals))
    peer_ports = ports[len(originals) :]
    joins = [f"--retry-join=127.0.0.1:{port}" for port in peer_ports]
    copies = []
    for original, http_port, peer_port in zip(originals, ports, peer_ports, strict=False):
        directory = original.directory.with_name(f"copy-{peer_port}")
        original.snapshot_volume(directory / "data")
        copies.append(
            replace(
                original, directory=directory, http_port=http_port, peer_port=peer_port, flags=joins,
                environment={}, process=None,
            )
        )  # fmt: skip
    cluster.nodes += copies
    return copies


def sync_volume(stopped: Node, copy: Node) -> None:
    """Bring a copy up to date, but leave its marker."""
    for name in ("raft", "state"):
        shutil.rmtree(copy.data / name)
    shutil.copytree(stopped.data, copy.data, dirs_exist_ok=True)


async def rejection(copy: Node) -> str:
    """Start a copy, require that it exits before it serves, and return its error."""
    since, identity = copy.log_end, (copy.data / "identity.json").read_text()
    copy.start()
    assert await copy.exited() == 1
    assert not copy.events("node_started", since=since)
    assert (copy.data / "identity.json").read_text() == identity
    (event,) = copy.events("node_cannot_start", since=since)
    assert "staging copy" in event["advice"]
    return event["error"]


async def check_unharmed(cluster: Cluster, originals: list[Node]) -> None:
    for node in originals:
        await cluster.write(node, "unharmed", node.name)
        assert not node.events("identity_conflict_seen", "node_must_stop")


@pytest.mark.parametrize("release", [None, pytest.param("0.7.0", marks=pytest.mark.integration)])
async def test_copies_of_all_volumes_exit_and_the_originals_keep_serving(
    tmp_path: Path, release: str | None
) -> None:
    originals = cluster_nodes(
        tmp_path, environment=released.environment(release) if release else {}
    )
    async with running(list(originals)) as cluster:
        await cluster.ready()
        async with Writers(Cluster(originals, cluster.session), 2, "w", paced=True) as writers:
            await writers.progress()
            copies = copy_nodes(cluster, *originals)
            for copy in copies:
                copy.start()
            for copy, original in zip(copies, originals, strict=True):
                assert await copy.exited() == 1
                assert not copy.events("node_started")
                (event,) = copy.events("node_cannot_start")
                assert f"is running at 127.0.0.1:{original.peer_port}" in event["error"]
            await writers.progress()
        check_no_write_lost(writers, await cluster.dump(originals[0], "w/"))
        await check_unharmed(cluster, originals)
        assert release or cluster.events("copy_seen")


async def test_copy_finds_an_original_that_has_moved_and_does_not_replace_it_later(
    tmp_path: Path,
) -> None:
    originals = cluster_nodes(tmp_path)
    async with running(list(originals)) as cluster:
        await cluster.ready()
        original = originals[2]
        (copy,) = copy_nodes(cluster, original)
        original.kill()
        (original.peer_port,) = free_ports(1)
        original.start()
        await cluster.write(original, "k", "newer than the copy")
        await cluster.ready()
        assert await cluster.get(original, "k")
        assert f"is running at 127.0.0.1:{original.peer_port}" in await rejection(copy)

        original.kill()
        assert "in the file COPY" in await rejection(copy)
        original.start()
        await check_unharmed(cluster, originals)

        original.kill()
        sync_volume(original, copy)
        copy.start()
        await cluster.write(copy, "k", "a current copy replaces its stopped original")


async def test_copy_that_reaches_only_another_member_exits(tmp_path: Path) -> None:
    originals = cluster_nodes(tmp_path, 2)
    member, original = originals
    set_secrets(member, "a", "b")
    set_secrets(original, "a")
    async with running(list(originals)) as cluster:
        await cluster.ready()
        (copy,) = copy_nodes(cluster, original)
        set_secrets(copy, "b")
        assert f"is running at 127.0.0.1:{original.peer_port}" in await rejection(copy)
        await check_unharmed(cluster, originals)


def test_member_tells_a_paused_process_from_one_that_has_gone() -> None:
    cluster = established()
    member, _, original = cluster.machines
    visitor = original.transport.hello._replace(cluster_id="", node_id="visitor")

    def state() -> tuple[bool, bool]:
        response = member.serve(visitor, LATEST_PROCESS.name, original.record.node_id)
        cluster.until(lambda: response.calls)
        return response.value.is_connected, response.value.is_running

    assert state() == (True, True)
    cluster.network.cuts.add((original.name, member.name))
    assert state() == (True, False)
    original.kill()
    cluster.run(0.1)
    assert state() == (False, False)


async def test_copy_whose_network_comes_up_late_exits(tmp_path: Path) -> None:
    originals = cluster_nodes(tmp_path, 2)
    for node in originals:
        set_secrets(node, "a")
    async with running(list(originals)) as cluster:
        await cluster.ready()
        (copy,) = copy_nodes(cluster, originals[1])
        set_secrets(copy, "b")
        copy.start()
        await cluster.until(lambda: copy.events("node_started"), "silence lets the copy start")
        set_secrets(copy, "a")
        copy.signal(signal.SIGHUP)
        assert await copy.exited() == 1
        assert copy.events("node_must_stop")[0]["reason"] == "CopiedDirectory"
        assert not copy.events("peer_connected", "leader_known")
        await check_unharmed(cluster, originals)


@pytest.mark.parametrize("takes_addresses", [False, True])
async def test_rejected_copies_run_once_they_are_isolated(
    tmp_path: Path, takes_addresses: bool
) -> None:
    """The same happens when a whole cluster moves, or is restored from snapshots at its own addresses."""
    originals = cluster_nodes(tmp_path, 2)
    async with running(list(originals)) as cluster:
        await cluster.ready()
        await cluster.write(originals[0], "k", "copied")
        copies = copy_nodes(cluster, *originals)
        await cluster.write(originals[0], "k", "later")
        assert await cluster.get(originals[1], "k") == "later"
        await rejection(copies[1])
        marker = copies[1].data / "COPY"
        assert marker.exists()
        for original in originals:
            original.kill()
        for copy, original in zip(copies, originals, strict=True):
            if takes_addresses:
                copy.peer_port = original.peer_port
            copy.start()
            await cluster.until(partial(copy.events, "node_started"), "the copy starts")
        await cluster.ready()
        assert await cluster.get(copies[1], "k") == "copied"
        await cluster.until(lambda: not marker.exists(), "the marker is deleted")


async def test_copy_of_a_quiet_cluster_stays_out_until_it_has_the_address_of_its_original(
    tmp_path: Path,
) -> None:
    """At that address, it is like the successor of a force-deleted pod."""
    async with running(cluster_nodes(tmp_path, 2)) as cluster:
        await cluster.ready()
        member, old = cluster.nodes
        await cluster.write(member, "k", "v")
        assert await cluster.get(old, "k")
        (successor,) = copy_nodes(cluster, old)
        await rejection(successor)
        assert await cluster.get(member, "k")
        old.kill()
        assert "in the file COPY" in await rejection(successor)
        sync_volume(old, successor)
        successor.peer_port = old.peer_port
        successor.start()
        await cluster.write(successor, "k", "w")


@pytest.mark.parametrize(
    ("original_index", "last_index", "own_address", "member_index", "is_blocked"),
    [
        (9, 9, "copy:1", 9, True),
        (9, 9, "original:1", 9, False),
        (12, 9, "original:1", 12, True),
        (12, 9, "copy:1", 10, False),
        (12, 12, "copy:1", 12, False),
    ],
    ids=["quiet", "successor", "same host name", "restored cluster", "synced again"],
)
def test_marker_blocks_only_a_copy(
    original_index: int, last_index: int, own_address: str, member_index: int, is_blocked: bool
) -> None:
    marker = CopyMarker(9, "original:1", original_index, ["member:1"])
    responses = {"member:1": member_index, "sibling:1": 99}
    assert marker.blocking_address(last_index, own_address, responses) == "member:1" * is_blocked


async def test_older_process_does_not_keep_an_admitted_successor_from_restarting(
    tmp_path: Path,
) -> None:
    nodes = cluster_nodes(tmp_path)
    for node in nodes:
        set_secrets(node, "a", "b")
    *members, old = nodes
    async with running(list(nodes)) as cluster:
        await cluster.ready()
        await cluster.make_leader(members[0])
        (successor,) = copy_nodes(cluster, old)
        old.signal(signal.SIGSTOP)
        successor.wipe()
        shutil.copytree(old.data, successor.data)
        set_secrets(successor, "b")
        for member in members:
            await reload_secrets(member, "b")
        successor.start()
        await cluster.write(successor, "k", "v")

        # The successor reaches the old process, but the members cannot tell that one to stop.
        successor.kill()
        old.signal(signal.SIGCONT)
        await cluster.until(lambda: cluster.status(old), "the old process responds")
        successor.start()
        await cluster.write(successor, "k", "w")
        assert old.is_running

        await reload_secrets(old, "b")
        assert await old.exited() == 1
        await check_unharmed(cluster, [successor])
