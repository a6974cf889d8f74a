"""One address shows the clients of every member, and a command asks before it acts on an address."""

import asyncio
import io
import json
from contextlib import nullcontext
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner, Result

from kvnode.cli.app import app
from kvnode.cli.cluster.address_users import confirm_address
from kvnode.cli.connection import ClusterAccess
from kvnode.client.tls import ClientTls
from tests.cli.shared_nodes import MANAGEMENT, Run
from tests.support.processes import Node, cluster_nodes, running, running_cluster
from tests.support.waiting import HANG_S

pytestmark = pytest.mark.slow


async def usage(node: Node, *flags: str) -> Result:
    return await asyncio.to_thread(
        CliRunner().invoke, app, ["usage", f"--http-addr={node.url}", *flags]
    )


def connection(url: str, token: str = "") -> ClusterAccess:
    return ClusterAccess(addresses=[url], timeout_s=HANG_S, tls=ClientTls(), token=token)


@pytest.mark.gate
async def test_members_are_summed_and_missing_ones_are_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with running_cluster(tmp_path) as cluster:
        await cluster.ready()
        first, *others = cluster.nodes

        async def shows_every_member() -> bool:
            await cluster.ready()  # its requests are the load
            (address,) = json.loads((await usage(first, "--clients", "-o", "json")).stdout)[
                "Addresses"
            ]
            assert address["Connections"] == sum(node["Connections"] for node in address["Nodes"])
            return len(address["Nodes"]) == 3 and others[1].name in (await usage(first)).stdout

        await cluster.until(shows_every_member, "all members report their clients")
        for node in others:
            node.kill()
        done = await usage(first, "--clients")
        assert (done.exit_code, "127.0.0.1" in done.stdout) == (0, True)
        await asyncio.to_thread(confirm_address, connection(first.url), "127.0.0.2", "", yes=True)
        for messages in (done.stderr, capsys.readouterr().err):
            assert all(f"the clients of {node.name} are not shown" in messages for node in others)
            assert all(
                f": {node.name} does not respond at 127.0.0.1:" in messages for node in others
            )


async def test_agent_sees_the_clients_of_another_agent(tmp_path: Path) -> None:
    server, *agents = nodes = cluster_nodes(tmp_path)
    server.flags = ["--bootstrap-expect=1"]
    for agent in agents:
        agent.flags = ["--read-replica", f"--retry-join=127.0.0.1:{server.peer_port}"]
    async with running(nodes) as cluster:

        async def shows_the_other_agent() -> bool:
            await cluster.ready()  # its requests are the load
            return agents[1].name in (await usage(agents[0])).stdout

        await cluster.until(shows_the_other_agent, "the other agent reports its clients")


@pytest.mark.parametrize(
    ("typed", "yes", "proceeds"),
    [("y\n", False, True), ("", True, True), ("\n", False, False), ("", False, False)],
)
def test_shared_address_is_shown_and_needs_confirmation(
    admin: Run,
    node_with_acls: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    typed: str,
    yes: bool,
    proceeds: bool,
) -> None:
    admin("usage", token="")
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    with nullcontext() if proceeds else pytest.raises(typer.Exit):
        confirm_address(connection(node_with_acls, MANAGEMENT), "127.0.0.1", "Limit?", yes=yes)
    messages = capsys.readouterr().err
    assert "Initial Management Token" in messages
    assert "several clients share 127.0.0.1" in messages
    assert ("Limit? [y/N]" in messages) != yes


def test_hidden_users_are_not_reported_as_absent(
    node_with_acls: str, capsys: pytest.CaptureFixture[str]
) -> None:
    confirm_address(connection(node_with_acls), "127.0.0.1", "Limit?", yes=True)
    assert "the users of 127.0.0.1 are unknown" in capsys.readouterr().err
