"""A node without a configured name takes the stored one, unless that member runs elsewhere."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.ports import free_ports
from tests.support.processes import Node, cluster_nodes, running

pytestmark = pytest.mark.slow


def recreated(node: Node, directory: Path, *flags: str) -> Node:
    """Return a node that has other ports, no name and no join addresses."""
    http_port, peer_port = free_ports(2)
    return replace(
        node, directory=directory, http_port=http_port, peer_port=peer_port, process=None,
        flags=["--node-name=", *flags],
    )  # fmt: skip


def boot_of(node: Node) -> int:
    return int(json.loads((node.data / "identity.json").read_text())["identity"]["boot"])


@pytest.mark.gate
async def test_stored_name_is_taken_once_its_member_has_stopped(tmp_path: Path) -> None:
    async with running(cluster_nodes(tmp_path, 2)) as cluster:
        original = cluster.nodes[1]
        await cluster.ready()
        await cluster.write(original, "k", "v")
        original.kill()
        moved = recreated(original, original.directory, "--reuse-node-name")
        copy = recreated(original, tmp_path / "copy", "--reuse-node-name")
        shutil.copytree(original.data, copy.data)
        cluster.nodes += [moved, copy]

        moved.start()
        await cluster.until(lambda: cluster.is_ready(moved), "the recreated node")
        assert await cluster.get(moved, "k") == "v"
        assert original.name in str(await cluster.read(moved, "/v1/agent/self"))

        # Only the first node knows the new address.
        boot = boot_of(copy)
        copy.start()
        assert await copy.exited() == 1
        (event,) = copy.events("node_cannot_start")
        assert f"is running at 127.0.0.1:{moved.peer_port}" in event["error"]
        assert boot_of(copy) == boot
        await cluster.write(moved, "k", "w")

        moved.kill()
        moved.flags.remove("--reuse-node-name")
        moved.start()
        assert await moved.exited() == 1
        assert "belongs to the node named" in moved.events("node_cannot_start")[-1]["error"]


@pytest.mark.gate
async def test_healed_node_keeps_the_stored_name(tmp_path: Path) -> None:
    """Healing quarantines the identity. Under its host name, the node would not replace its old member."""
    async with running(cluster_nodes(tmp_path, flags=["--heal-corruption"])) as cluster:
        await cluster.ready()
        node = cluster.nodes[2]
        node.kill()
        shutil.rmtree(node.data / "raft")
        node.flags.append("--reuse-node-name")
        without_name = 'python=$1; shift 6; exec "$python" -m kvnode agent "$@"'
        node.wrapper = ["sh", "-c", without_name, "sh"]
        node.start()
        await cluster.until(lambda: cluster.is_ready(node), "the healed node")
        assert node.events("damaged_data_set_aside")
        stored = json.loads((node.data / "identity.json").read_text())
        assert stored["identity"]["name"] == node.name
