"""A node on a copy of a running node's volume exits, but a real successor starts (RC-52).

Peer secrets stand in for network rules: a node reaches only those that accept its first secret.
"""

from __future__ import annotations

import json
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


def patch(node: Node, *patches: str) -> None:
    node.module = ("tests.agent.patched_node", ",".join(patches))


def share_volume(cluster: Cluster, old: Node) -> Node:
    """Return a stopped node on another host, which mounts the directory of ``old`` but not its locks."""
    (successor,) = copy_nodes(cluster, old)
    successor.wipe()
    successor.data.symlink_to(old.data)
    patch(successor, "host_local_locks")
    for engine_lock in old.data.glob("state/*/LOCK"):
        engine_lock.unlink()
    return successor


async def restart(cluster: Cluster, node: Node) -> None:
    """Start a stopped node, and wait until the running ones have stored its run."""
    node.start()
    await cluster.write(node, "restarted", node.name)
    run = str(json.loads((node.data / "identity.json").read_text())["identity"]["runs"][0])
    peers = [each for each in cluster.others(node) if each.is_running]
    await cluster.until(
        lambda: all(run in (peer.data / "identity.json").read_text() for peer in peers),
        "the peers have stored the run",
    )


async def check_rebuilt(cluster: Cluster, node: Node, old_id: str) -> None:
    async def has_replaced_its_member() -> bool:
        members = await cluster.members(cluster.nodes[0])
        voters = {member["ID"] for member in members if member["Voter"]}
        return len(voters) == 3 and old_id not in voters

    await cluster.until(has_replaced_its_member, "the node has replaced its old member")
    await cluster.until(partial(cluster.is_ready, node), "the node is ready")
    assert await cluster.get(node, "restarted") == node.name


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
    assert "copy of" in event["error"]
    return event["error"]


async def check_unharmed(cluster: Cluster, originals: list[Node]) -> None:
    for node in originals:
        await cluster.write(node, "unharmed", node.name)
        assert not node.events("identity_conflict_seen", "node_must_stop")


@pytest.mark.parametrize(
    "release", [None, pytest.param(released.PREVIOUS, marks=pytest.mark.integration)]
)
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
        assert cluster.events("copy_seen")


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
        (event,) = copy.events("node_must_stop", "node_cannot_start")
        assert event["reason"] == "CopiedDirectory"
        assert (copy.data / "COPY").exists()
        assert not copy.events("peer_connected", "leader_known")
        await check_unharmed(cluster, originals)


async def test_copy_that_a_member_rejects_as_rolled_back_is_called_a_copy_and_does_not_heal(
    tmp_path: Path,
) -> None:
    originals = cluster_nodes(tmp_path)
    for node in originals:
        set_secrets(node, "a")
    async with running(list(originals)) as cluster:
        await cluster.ready()
        original = originals[2]
        (copy,) = copy_nodes(cluster, original)
        original.kill()
        await restart(cluster, original)
        set_secrets(copy, "b")
        patch(copy, "no_periodic_search")
        copy.flags = [*original.flags, "--heal-corruption"]
        copy.start()
        await cluster.until(lambda: copy.events("node_started"), "silence lets the copy start")
        set_secrets(copy, "a")
        copy.signal(signal.SIGHUP)
        (event,) = await cluster.until(lambda: copy.events("node_must_stop"), "the copy stops")
        assert event["reason"] == "CopiedDirectory"
        assert await copy.exited() == 1
        assert copy.events("volume_rolled_back")
        assert not copy.events("callback_failed", "peer_connected")
        assert not (copy.data / "DAMAGED").exists()

        original.kill()
        assert "in the file COPY" in await rejection(copy)
        await restart(cluster, original)
        assert original.node_id == copy.node_id


@pytest.mark.parametrize("is_cut_off", [False, pytest.param(True, marks=pytest.mark.integration)])
async def test_old_volume_without_a_running_original_is_marked_and_rebuilt(
    tmp_path: Path, is_cut_off: bool
) -> None:
    """If it is cut off at its start, it searches once more in vain."""
    nodes = cluster_nodes(tmp_path)
    for node in nodes:
        set_secrets(node, "a")
    async with running(nodes) as cluster:
        await cluster.ready()
        node, old_id = nodes[2], nodes[2].node_id
        old_volume = node.snapshot_volume(tmp_path / "old")
        node.kill()
        await restart(cluster, node)
        node.kill()
        node.wipe()
        old_volume.rename(node.data)
        since = node.log_end
        if is_cut_off:
            set_secrets(node, "b")
            patch(node, "no_periodic_search")
        node.start()
        if is_cut_off:
            await cluster.until(lambda: node.events("node_started", since=since), "the node starts")
            set_secrets(node, "a")
            node.signal(signal.SIGHUP)
        assert await node.exited() == 1
        node.start()
        assert await node.exited() == 1
        first, second = node.events("node_must_stop", "node_cannot_start")
        assert "--heal-corruption, or move its data directory aside" in first["error"]
        assert "If this node is a copy" in second["advice"]
        assert (first["reason"], second["reason"]) == ("VolumeRolledBack", "CorruptLog")
        assert (node.data / "DAMAGED").exists()
        assert not (node.data / "COPY").exists()

        if is_cut_off:
            node.wipe()
        else:
            node.flags.append("--heal-corruption")
        node.start()
        await check_rebuilt(cluster, node, old_id)


async def test_successor_in_a_shared_directory_serves_although_locks_are_local(
    tmp_path: Path,
) -> None:
    async with running(cluster_nodes(tmp_path, 2)) as cluster:
        await cluster.ready()
        member, old = cluster.nodes
        await cluster.write(member, "k", "v")
        assert await cluster.get(old, "k")
        successor = share_volume(cluster, old)
        successor.start()
        (event,) = await cluster.until(
            lambda: successor.events("node_started", "node_cannot_start"), "the check ends"
        )
        assert event["event"] == "node_started", event
        assert await old.exited() == 1
        assert old.events("node_must_stop")[0]["reason"] == "DirectoryInUse"
        assert await cluster.get(successor, "k") == "v"
        await check_unharmed(cluster, [member, successor])
        assert not (successor.data / "COPY").exists()


@pytest.mark.integration
async def test_successor_that_finds_its_predecessor_only_after_its_start_serves(
    tmp_path: Path,
) -> None:
    """The predecessor has not noticed the takeover yet, as after a pause."""
    member, old = nodes = cluster_nodes(tmp_path, 2)
    for node in nodes:
        set_secrets(node, "a")
    patch(old, "no_epoch_watch")
    async with running(nodes) as cluster:
        await cluster.ready()
        await cluster.write(member, "k", "v")
        assert await cluster.get(old, "k")
        successor = share_volume(cluster, old)
        set_secrets(successor, "b")
        successor.start()
        await cluster.until(lambda: successor.events("node_started"), "silence lets it start")
        set_secrets(successor, "a")
        successor.signal(signal.SIGHUP)
        await cluster.until(
            lambda: (
                successor.events("copy_check_restarted", "node_must_stop") or not old.is_running
            ),
            "the successor finds its predecessor, unless a write has stopped that",
        )
        old.kill()
        await cluster.write(successor, "after", "1")
        assert await cluster.get(successor, "k") == "v"


@pytest.mark.integration
async def test_process_that_has_lost_its_directory_does_not_mark_it_as_a_copy(
    tmp_path: Path,
) -> None:
    originals = cluster_nodes(tmp_path, 2)
    for node in originals:
        set_secrets(node, "a")
    async with running(list(originals)) as cluster:
        await cluster.ready()
        (node,) = copy_nodes(cluster, originals[1])
        await cluster.write(originals[1], "k", "v")
        assert await cluster.get(originals[1], "k")
        set_secrets(node, "b")
        patch(node, "no_epoch_watch")
        node.start()
        await cluster.until(lambda: node.events("node_started"), "silence lets it start")
        (node.data / "LOCK").write_text("epoch=9 pid=1 host=other\n")
        set_secrets(node, "a")
        node.signal(signal.SIGHUP)
        assert await node.exited() == 1
        assert node.events("node_must_stop")[0]["reason"] == "DirectoryInUse"
        assert not (node.data / "COPY").exists()


async def test_copy_waits_for_its_original_to_stop_only_once_and_only_if_it_is_current(
    tmp_path: Path,
) -> None:
    """Otherwise a restart of the original during the wait would give the copy its seat."""
    originals = cluster_nodes(tmp_path, 2)
    async with running(list(originals)) as cluster:
        await cluster.ready()
        original = originals[1]
        (outdated,) = copy_nodes(cluster, original)
        await cluster.write(original, "k", "v")
        assert await cluster.get(original, "k")
        (current,) = copy_nodes(cluster, original)
        await rejection(current)
        for copy in (outdated, current):
            patch(copy, "endless_takeover_wait")
            assert "is running at" in await rejection(copy)
        await check_unharmed(cluster, originals)


@pytest.mark.integration
async def test_copy_does_not_wait_for_an_original_that_has_restarted_since(tmp_path: Path) -> None:
    """The copy has all entries, but the original's process has not started on its directory."""
    async with running(cluster_nodes(tmp_path)) as cluster:
        await cluster.ready()
        original = cluster.others(await cluster.leader())[0]
        original.kill()
        identity = (original.data / "identity.json").read_text()
        await restart(cluster, original)
        (copy,) = copy_nodes(cluster, original)
        (copy.data / "identity.json").write_text(identity)
        patch(copy, "endless_takeover_wait")
        assert "is running at" in await rejection(copy)


@pytest.mark.integration
async def test_original_returns_after_a_copy_has_taken_its_seat(tmp_path: Path) -> None:
    async with running(cluster_nodes(tmp_path)) as cluster:
        await cluster.ready()
        original = cluster.nodes[2]
        (copy,) = copy_nodes(cluster, original)
        original.kill()
        sync_volume(original, copy)
        await restart(cluster, copy)
        assert f"is running at 127.0.0.1:{copy.peer_port}" in await rejection(original)
        (event,) = original.events("node_cannot_start")
        assert "not affected" not in event["advice"]
        assert "If it is the original" in event["advice"]
        assert event["reason"] == "CopiedDirectory"

        copy.kill()
        original.flags.append("--heal-corruption")
        assert "in the file COPY" in await rejection(original), "a clone has the same flags"
        (original.data / "COPY").unlink()
        original.start()
        await check_rebuilt(cluster, original, copy.node_id)


@pytest.mark.integration
async def test_rejected_volume_starts_once_its_marker_is_deleted_or_as_a_new_node(
    tmp_path: Path,
) -> None:
    async with running(cluster_nodes(tmp_path, 2)) as cluster:
        await cluster.ready()
        member, old = cluster.nodes
        await cluster.write(member, "k", "v")
        assert await cluster.get(old, "k")
        (moved,), (clone,) = copy_nodes(cluster, old), copy_nodes(cluster, old)
        await rejection(moved)
        await rejection(clone)
        old.kill()
        sync_volume(old, moved)
        (moved.data / "COPY").unlink()
        await restart(cluster, moved)

        clone.wipe()
        clone.name, clone.flags = "own-name", [f"--retry-join=127.0.0.1:{member.peer_port}"]
        clone.start()
        await cluster.until(partial(cluster.is_ready, clone), "the clone joins")
        assert await cluster.get(clone, "k") == "v"
        assert moved.node_id == old.node_id != clone.node_id
        await check_unharmed(cluster, [member, moved])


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
