"""``kvnode operator upgrade check`` and ``finalize`` against real nodes of the previous release."""

import asyncio
import json
import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from kvnode.cli.app import app
from kvnode.server.core.feature_levels import LEVEL_FLOOR
from tests.support import released
from tests.support.certificates import Files, files
from tests.support.http.endpoint import MANAGEMENT
from tests.support.processes import LONG_TIMEOUTS, Node, cluster_nodes, running
from tests.support.released_volumes import Record, nodes_on, unpack
from tests.support.waiting import until

__all__ = ["files"]
pytestmark = pytest.mark.integration

SECRET = "--peer-secret=0123456789abcdef0123"


async def check(node: Node, *changes: str, token: str = "", options: tuple[str, ...] = ()):
    """Check a node with its flags and these changes. Return the exit code, and the remarks by kind."""
    words = ["operator", "upgrade", "check", "--output=json", f"--token={token}", *options, "--"]
    result = await asyncio.to_thread(
        CliRunner().invoke, app, [*words, *node.arguments, *changes], catch_exceptions=False
    )
    document = json.loads(result.stdout)
    assert document["passed"] is (result.exit_code == 0)
    remarks: dict[str, str] = {}
    for each in document["remarks"]:
        remarks[each["kind"]] = remarks.get(each["kind"], "") + each["text"] + "\n"
    return result.exit_code, remarks


async def test_bad_upgrades_are_stopped_and_a_sound_one_passes(tmp_path: Path, files: Files):
    flags = [SECRET, *LONG_TIMEOUTS[:2]]
    nodes = cluster_nodes(
        tmp_path, flags=flags, environment=released.environment(), tls=files, acls=True
    )
    async with running(nodes) as cluster:
        await cluster.ready()
        node = cluster.others(await cluster.leader())[0]
        policy = {
            "Name": "check",
            "Rules": 'operator = "read"\nagent_prefix "" { policy = "read" }',
        }
        await node.request_json("PUT", "/v1/acl/policy", policy)
        links = {"Policies": [{"Name": "check"}]}
        token = (await node.request_json("PUT", "/v1/acl/token", links))["SecretID"]
        await until(
            lambda: json.loads((node.data / "identity.json").read_text())["identity"]["level"],
            "the node has recorded its feature level",
        )
        identity = (node.data / "identity.json").read_bytes()
        index = (await cluster.status(await cluster.leader()))["last_log_index"]

        code, remarks = await check(node, token=token)
        assert (code, list(remarks)) == (0, ["step"])
        assert [line.partition(".")[0] for line in remarks["step"].splitlines()] == [
            "From feature level 9 on: The cluster records its protections, and a node whose settings lack "
            "one enforces it anyway",
            "Backups will hold the secrets of tokens",
        ]
        for changes, cause in (
            (["--log-level=loud"], "would not start with these settings"),
            (
                ["--bind=0.0.0.0", "--peer-secret=", "--tls-peers=prefer"],
                "the peer port on 0.0.0.0",
            ),
            ([f"--tls-key-file={tmp_path}/missing"], "would not start on this host"),
            (["--node-name=renamed"], "belongs to the node named"),
            (["--peer-secret="], "its peer secret does not fit"),
            ([f"{SECRET}x"], "the peer secrets differ"),
            (["--tls-server-name=other.example"], "is not valid for other.example"),
            (["--tls-http=false"], "changes it to plain HTTP"),
            (["--tls-peers=off"], "require TLS from their peers"),
            (["--tls-verify-clients"], "unless they have a certificate"),
        ):
            code, remarks = await check(node, *changes, token=token)
            assert code == 1
            assert cause in remarks["blocker"], changes
        assert (await check(node, "--peer-secret=", token=token, options=("--stop-all",)))[0] == 0
        assert (node.data / "identity.json").read_bytes() == identity
        assert (await cluster.status(await cluster.leader()))["last_log_index"] == index

        code, remarks = await check(node)
        assert (code, list(remarks)) == (0, ["undecided"])
        assert "a token with operator:read" in remarks["undecided"]
        assert (await check(node, "--log-level=loud"))[0] == 1
        assert (await check(node, f"{SECRET}x"))[0] == 1, "the handshake needs no token"

        assert node.stop() == 0
        node.environment = {}
        node.start()
        await cluster.ready()
        code, remarks = await check(node, "--tls-verify-clients", token=token)
        assert (code, list(remarks)) == (0, ["step"]), "not an upgrade of this node"
        assert all(line.startswith("From feature level") for line in remarks["step"].splitlines())

        for each in cluster.others(node):
            each.kill()
        assert (await check(node, f"{SECRET}x"))[0] == 0, "only its own earlier process objects"
        node.kill()
        code, remarks = await check(node, token=MANAGEMENT)
        assert (code, list(remarks)) == (0, ["undecided"])
        (node.data / "COPY").write_text("")
        assert "is probably a copy" in (await check(node))[1]["blocker"]


def finalize(node: Node, answer: str | None, *options: str) -> tuple[int, str]:
    """Run the command, on a terminal unless ``answer`` is None."""
    command = [sys.executable, "-m", "kvnode", "operator", "upgrade", "finalize", *options]
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, f"{answer}\n".encode())
        done = subprocess.run(
            [*command, f"--http-addr={node.url}", f"--token={node.token}"],
            stdin=subprocess.DEVNULL if answer is None else terminal,
            capture_output=True, text=True, check=False,
        )  # fmt: skip
    finally:
        os.close(keyboard)
        os.close(terminal)
    return done.returncode, done.stderr


@pytest.mark.parametrize(("answer", "options"), [("y", ()), ("n", ("--yes",)), (None, ())])
async def test_unfinalized_cluster_is_stopped_and_finalizing_names_its_effects(
    tmp_path: Path, answer: str | None, options: tuple[str, ...]
) -> None:
    record = Record.load("0.9.0-stopped")
    record.flags += ["--finalize-after-s=0", "--cluster-hosts=kv.example"]
    unpack("0.9.0-stopped", tmp_path)
    async with running(nodes_on(tmp_path, record, released.environment())) as cluster:
        await cluster.ready()
        (node,) = cluster.nodes
        code, remarks = await check(node, token=node.token)
        assert code == 1
        assert "kvnode operator upgrade finalize" in remarks["blocker"]
        assert "history_keep_s" in remarks["step"]
        assert "no Address" in remarks["step"]
        direct = await check(node, "--direct-clients", token=node.token, options=("--stop-all",))
        assert (direct[0], "only by restoring a snapshot" in direct[1]["step"]) == (0, True)

        service = json.dumps({"Name": "homeless", "Port": 80})
        path = "/v1/agent/service/register"
        assert (
            await node.request("PUT", path, service, headers={"Host": "kv.example"})
        ).status == 200
        code, output = await asyncio.to_thread(finalize, node, "n")
        assert code == 1
        assert "Warning: " in output
        assert '"homeless"' in output
        assert "Step: The history erases values" in output
        assert (await node.request_json("GET", "/upgrade"))["level"] == LEVEL_FLOOR - 1

        code, output = await asyncio.to_thread(finalize, node, answer, *options)
        assert (code, "[y/N]" in output) == (0, answer == "y"), output
        assert (await node.request_json("GET", "/upgrade"))["level"] == LEVEL_FLOOR
        assert (await check(node, token=node.token))[0] == 0
