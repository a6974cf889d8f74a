"""Runs the commands of docs/operations/disaster-recovery.md on three servers and an agent.

TLS and ACLs are enabled. Each machine is a directory, ``systemctl`` starts and stops that machine's
node, and ``sudo`` is omitted.
"""

import asyncio
import re
import signal
import ssl
from functools import partial
from pathlib import Path
from typing import Any, Final

import pytest

from tests.support.examples import Ended, run_example
from tests.support.ports import free_ports
from tests.support.processes import Cluster, Node, running
from tests.support.timers import SHORT_S, SHORT_TIMERS

pytestmark = pytest.mark.integration

PAGE: Final = (Path(__file__).parents[3] / "docs/operations/disaster-recovery.md").read_text()
MANAGEMENT: Final = "00000000-0000-4000-8000-00000000000a"
_COMMAND: Final = re.compile(r"^(\w+)\$ (.*)\n((?:(?!\w+\$ |```).*\n)*)", re.MULTILINE)
"""The machine, the command, and the output that the page shows."""
with_both_timers = pytest.mark.parametrize(
    "timers",
    [
        pytest.param({}, id="default timers"),
        pytest.param(SHORT_TIMERS, id="short timers", marks=pytest.mark.soak),
    ],
)


def steps(heading: str) -> list[tuple[str, str, str]]:
    return _COMMAND.findall(PAGE.partition(f"\n## {heading}\n")[2].partition("\n## ")[0])


def machines(directory: Path, timers: dict[str, int]) -> list[Node]:
    for command in ("kvnode tls ca create", "kvnode tls cert create"):
        assert run_example(command, {}, directory).code == 0
    ports = free_ports(8)
    flags = [
        *(f"--retry-join=127.0.0.1:{port}" for port in ports[4:7]),
        f"--tls-ca-file={directory}/ca.crt",
        f"--tls-cert-file={directory}/tls.crt",
        f"--tls-key-file={directory}/tls.key",
        "--acl-enabled",
        "--acl-default-policy=deny",
        f"--acl-initial-management={MANAGEMENT}",
        "--dns-port=-1",
        "--majority-wait-s=0",
        "--leader-wait-s=30",
        "--request-timeout-s=30",
        "--shutdown-s=0.5",
        "--discovery-interval-s=0.1",
        *(f"--{name.replace('_', '-')}={seconds}" for name, seconds in timers.items()),
    ]
    return [
        Node(
            name,
            directory / name,
            ports[number],
            ports[4 + number],
            [*flags, "--server=false" if name == "a1" else "--bootstrap-expect=3"],
            environment={"KVNODE_PEER_SECRET": "a secret for this test"},
            scheme="https",
        )
        for number, name in enumerate(("n1", "n2", "n3", "a1"))
    ]


class Operator:
    """Runs the page's commands and sends client requests."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self.directory = directory
        self.nodes = {node.name: node for node in cluster.nodes}
        cluster.session.headers["X-Consul-Token"] = MANAGEMENT

    async def follow(self, commands: list[tuple[str, str, str]]) -> None:
        assert commands
        for machine, command, shown in commands:
            node = self.nodes[machine]
            if command == "sudo systemctl start kvnode":
                node.start()
            elif command == "sudo systemctl stop kvnode":
                assert await asyncio.to_thread(node.stop) == 0
            else:
                if command.startswith("kvnode "):  # the page says to wait for the cluster
                    await self.complete()
                ended = await asyncio.to_thread(self.type, node, command, f"{machine}\n")
                output = ended.stdout + ended.stderr
                assert ended.code == 0, f"{command}\n{output}"
                for line in shown.splitlines():
                    assert re.search(re.sub(r"\b\d+\b", r"\\d+", re.escape(line)), output), output

    async def recover(self, commands: list[tuple[str, str, str]], *, is_slow: bool) -> None:
        """Follow a recovery of n1. If ``is_slow``, the others return only after it has removed them."""
        n1, a1 = self.nodes["n1"], self.nodes["a1"]
        if not is_slow:
            await self.follow(commands)
            return
        end = commands.index(("n1", "sudo systemctl start kvnode", "")) + 1
        since = n1.log_end
        a1.signal(signal.SIGSTOP)
        await self.follow(commands[:end])
        removals = partial(n1.events, "dead_member_removed", "read_replica_removed", since=since)
        await self.cluster.until(lambda: len(removals()) == 3, "the grace periods have passed")
        a1.signal(signal.SIGCONT)
        await self.follow(commands[end:])

    def type(self, node: Node, command: str, typed: str) -> Ended:
        command = re.sub(r"^sudo (-u kvnode /opt/kvnode/bin/)?", "", command)
        command = command.replace("/var/lib/kvnode", "data")
        assert re.fullmatch(r"(kvnode|cp|mv) [\w ./-]+", command), "unsafe command"
        assert " /" not in command, "unsafe path"
        environment = {
            "KVNODE_HTTP_ADDR": node.url,
            "KVNODE_CACERT": str(self.directory / "ca.crt"),
            "KVNODE_HTTP_TOKEN": MANAGEMENT,
        }
        return run_example(command, environment, node.directory, typed)

    async def complete(self) -> None:
        """Wait for three voters and the agent, all healthy and in the catalog."""

        async def is_complete() -> bool:
            health = await self.call("n1", "GET", "/v1/operator/autopilot/health")
            if not isinstance(health, dict) or not health["Healthy"]:
                return False
            servers = health["Servers"]
            listed = await self.call("n1", "GET", "/v1/catalog/nodes")
            members = await self.cluster.members(self.nodes["n1"])
            return (
                sum(server["Voter"] for server in servers) == 3
                and len(members) == 4
                and isinstance(listed, list)
                and {node["ID"] for node in listed} == {member["ID"] for member in members}
            )

        await self.cluster.ready()
        await self.cluster.until(is_complete, "the cluster is complete")

    async def call(
        self, name: str, method: str, path: str, body: Any = None, token: str = ""
    ) -> Any:
        """Return the response's JSON, or its status if that is not 200."""
        headers = {"X-Consul-Token": token or MANAGEMENT}
        url = self.nodes[name].url + path
        async with self.cluster.session.request(
            method, url, json=body, headers=headers
        ) as response:
            return await response.json() if response.status == 200 else response.status

    async def fencing_token(self, name: str, key: str) -> int:
        """Acquire a lock and keep it."""
        session = await self.call(name, "PUT", "/v1/session/create", {"LockDelay": "0s"})
        assert await self.call(name, "PUT", f"/v1/kv/{key}?acquire={session['ID']}") is True
        return int((await self.call(name, "GET", f"/v1/kv/{key}"))[0]["ModifyIndex"])

    async def check_data(self, reader: str) -> None:
        assert (await self.call("a1", "GET", "/v1/kv/app/kept", token=reader))[0]["Value"] == "MQ=="
        assert await self.call("a1", "PUT", "/v1/kv/app/kept", 2, token=reader) == 403
        assert await self.call("a1", "GET", "/v1/kv/app/lost") == 404
        assert list(await self.call("a1", "GET", "/v1/agent/services")) == ["web"]
        passing = partial(self.call, "n1", "GET", "/v1/health/service/web?passing")
        found = await self.cluster.until(passing, "the agent is healthy again")
        assert [each["Node"]["Node"] for each in found] == ["a1"]


@pytest.mark.gate
@with_both_timers
async def test_page_recovers_from_a_survivor_and_from_a_backup(
    tmp_path: Path, timers: dict[str, int]
) -> None:
    nodes = n1, n2, n3, a1 = machines(tmp_path, timers)
    async with running(nodes, ssl.create_default_context(cafile=tmp_path / "ca.crt")) as cluster:
        operator = Operator(cluster, tmp_path)
        call = operator.call
        await operator.complete()
        policy = {"Name": "read", "Rules": 'key_prefix "app/" { policy = "read" }'}
        await call("n1", "PUT", "/v1/acl/policy", policy)
        token = await call("n1", "PUT", "/v1/acl/token", {"Policies": [{"Name": "read"}]})
        await call("n1", "PUT", "/v1/kv/app/kept", 1)
        async with cluster.session.put(f"{a1.url}/v1/agent/service/register", json={"Name": "web"}):
            await operator.fencing_token("n1", "lock")

        # The majority continues without n1 and is then lost. Later, n3 returns with its old data.
        n1.kill()
        for number in range(20):
            await cluster.write(n2, "app/lost", str(number))
        lost_token = await operator.fencing_token("n2", "other-lock")
        recover = "kvnode operator recover --data-dir data --yes"
        too_early = await asyncio.to_thread(operator.type, n1, recover, "")
        assert (too_early.code, "quorum on n2, n3" in too_early.stderr) == (1, True), too_early
        n2.kill()
        n3.kill()
        n2.wipe()
        old_data = n3.data.rename(tmp_path / "n3-old")
        n1.start()
        await cluster.until(lambda: cluster.status(n1), "n1 runs")

        await operator.recover(steps("Recover from a survivor"), is_slow=bool(timers))
        await operator.check_data(token["SecretID"])
        assert a1.events("cluster_replaced")
        assert not n1.events("other_cluster_found"), "the survivor must not be told to start again"
        assert await operator.fencing_token("a1", "lock") > lost_token

        n3.kill()
        n3.wipe()
        old_data.rename(n3.data)
        n3.start()
        assert await n3.exited() == 1
        assert n3.events("node_must_stop")[-1]["reason"] == "ClusterReplaced"
        assert (n3.data / "raft").exists()
        n3.wipe()
        n3.start()
        await cluster.until(lambda: cluster.is_ready(n3), "n3 joins the recovered cluster")

        # All servers are lost after some writes that the backup does not contain.
        save, *restore = steps("Restore a backup")
        await operator.follow([save])
        for number in range(20):
            await cluster.write(n1, "app/lost", str(number))
        lost_token = await operator.fencing_token("n1", "other-lock")
        for node in (n1, n2, n3):
            node.kill()
            node.wipe()

        async def agent_explains() -> bool:
            return bool(a1.events("other_cluster_found"))

        await operator.follow(restore[:3])
        await cluster.until(agent_explains, "the agent logs why it does not join")
        await operator.follow(restore[3:])
        await operator.check_data(token["SecretID"])
        assert await operator.fencing_token("a1", "other-lock") > lost_token


@pytest.mark.gate
@with_both_timers
async def test_page_restores_a_volume_snapshot_while_the_agent_runs(
    tmp_path: Path, timers: dict[str, int]
) -> None:
    nodes = n1, _, _, a1 = machines(tmp_path, timers)
    async with running(nodes, ssl.create_default_context(cafile=tmp_path / "ca.crt")) as cluster:
        operator = Operator(cluster, tmp_path)
        await operator.complete()
        await cluster.write(a1, "key", "kept")
        assert await cluster.get(n1, "key") == "kept"
        n1.snapshot_volume(n1.directory / "data.snapshot")
        await cluster.write(a1, "key", "undone")
        undone_token = await operator.fencing_token("a1", "lock")

        await operator.recover(steps("Restore a volume snapshot"), is_slow=bool(timers))
        assert [await cluster.get(node, "key") for node in nodes] == ["kept"] * 4
        assert await operator.fencing_token("a1", "lock") > undone_token


@pytest.mark.gate
async def test_page_recovers_the_quarantined_copy_of_an_agent(tmp_path: Path) -> None:
    nodes = *servers, a1 = machines(tmp_path, {"read_replica_grace_s": SHORT_S})
    async with running(nodes, ssl.create_default_context(cafile=tmp_path / "ca.crt")) as cluster:
        operator = Operator(cluster, tmp_path)
        await operator.complete()
        await cluster.write(a1, "key", "kept")
        a1.stop()
        copy = f"set-aside-{a1.node_id}"
        await cluster.until(lambda: cluster.events("read_replica_removed"), "a1 is removed")

        # The agent learns of its removal, but the servers are lost before it can join again.
        a1.flags = [flag for flag in a1.flags if not flag.startswith("--retry-join")]
        a1.flags.append(f"--retry-join=127.0.0.1:{free_ports(1)[0]}")
        since = a1.log_end
        a1.start()
        await cluster.until(partial(a1.events, "cluster_awaited", since=since), "a1 is empty")
        for node in (*servers, a1):
            node.kill()
        recover = "kvnode operator recover --data-dir data --yes"
        rejected = await asyncio.to_thread(operator.type, a1, recover, "")
        assert rejected.code
        assert str(a1.data / copy) in rejected.stderr

        commands = [
            (machine, command.replace("set-aside-ID", copy), shown)
            for machine, command, shown in steps("Recover a quarantined copy")
        ]
        await operator.follow(commands)
        assert (await asyncio.to_thread(operator.type, a1, recover, "")).code == 0
        a1.flags[a1.flags.index("--server=false")] = "--server"
        a1.start()
        await cluster.ready()
        assert await cluster.get(a1, "key") == "kept"
