"""Runs the commands of docs/operations/standby.md on two sites, with a round trip of 60 ms between them.

Each host has a network namespace, and a directory in place of ``/etc/kvnode`` and ``/var/lib``. Addresses
replace the host names, ``systemctl`` starts and stops the host's node, and ``sudo`` is omitted.
"""

import asyncio
import itertools
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Final

import aiohttp
import pytest
import yaml

from kvnode.common.gocompat.go_text import parse_duration_ns
from tests.support.chaos.machines import SUBNET, Sandbox, lacks_machines, open_sandbox
from tests.support.chaos.netswitch import Link
from tests.support.chaos.sandbox_cluster import SandboxCluster, SandboxNode, node_on
from tests.support.deployment.charts import run
from tests.support.timers import SHORT_S, SHORT_TIMERS
from tests.support.waiting import HANG_S, until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.soak,
    pytest.mark.skipif(bool(lacks_machines()), reason=lacks_machines() or "-"),
]

DOCS: Final = Path(__file__).parents[3] / "docs/operations"
PAGE: Final = (DOCS / "standby.md").read_text()
NAMES: Final = ("n1", "n2", "n3", "s1", "s2", "s3")
ONE_WAY: Final = Link(delay_ms=30)
_COMMAND: Final = re.compile(r"^([\w,]+)\$ (.*)\n((?:(?![\w,]+\$ |```).*\n)*)", re.MULTILINE)
"""The hosts, the command, and the output that the page shows."""


def blocks(text: str, language: str = "console") -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", text.replace("\\\n", ""), re.DOTALL)


class Sites:
    """The six hosts and the operator's workstation."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox
        self.workstation = sandbox.clients.directory
        self.nodes: dict[str, SandboxNode] = {}
        for name, machine in zip(NAMES, sandbox.machines, strict=True):
            flags = [f"--config-file={machine.directory}/config/kvnode.toml"]
            self.nodes[name] = node_on(machine, name, flags, volume_mib=0, fake_clock=False)
            self.nodes[name].scheme = "https"
        self.first = [self.nodes[name] for name in NAMES[:3]]
        self.second = [self.nodes[name] for name in NAMES[3:]]
        self.cut_off: list[SandboxNode] = []
        """The nodes that run, but that the operator has given up."""
        self._exports: list[str] = []

    def link(self, link: Link) -> None:
        for one, other in itertools.product(self.first, self.second):
            ends = one.machine, other.machine
            self.sandbox.network.set({ends: link, ends[::-1]: link})

    def install(self, configuration: str, nodes: list[SandboxNode]) -> None:
        for node in nodes:
            folder = shutil.copytree(self.workstation / configuration, node.directory / "config")
            file = folder / "kvnode.toml"
            file.write_text(self._local_paths(node, file.read_text()))
            node.start()

    def _local_paths(self, node: SandboxNode, text: str) -> str:
        text = text.replace("/etc/kvnode", f"{node.directory}/config")
        return text.replace("/var/lib/kvnode", str(node.data))

    async def shell(self, host: str, script: str, *, check: bool = True) -> str:
        """Run a script on a host, and return its output."""
        for number, name in enumerate(NAMES, 1):
            script = script.replace(f"{name}.example", f"{SUBNET}.{number}")
        if host == "admin":
            machine, earlier = self.sandbox.clients, list(self._exports)
            self._exports += re.findall(r"^export .*", script, re.MULTILINE)
            script = "\n".join([*earlier, script])
        else:
            machine = self.nodes[host].machine
            script = re.sub(r"sudo (-u kvnode /opt/kvnode/bin/)?", "", script)
            script = self._local_paths(self.nodes[host], script)
        done = await asyncio.to_thread(
            subprocess.run,
            machine.wrapper("bash", "-ec", f"cd {machine.directory}\n{script}"),
            env={"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=HANG_S, check=False,
        )  # fmt: skip
        assert done.returncode == 0 or not check, f"{script}\n{done.stdout}"
        return done.stdout

    async def follow(self, block: str) -> None:
        for hosts, command, shown in _COMMAND.findall(block):
            for host in hosts.split(","):
                await self._type(host, command, shown.strip())

    async def _type(self, host: str, command: str, shown: str) -> None:
        if action := re.fullmatch(r"sudo systemctl (\w+) kvnode", command):
            node = self.nodes[host]
            if action[1] != "start" and node.is_running:
                await asyncio.to_thread(node.stop)
            if action[1] != "stop":
                node.start()
                await node.started()
        elif command == "kvnode status":
            await self._await_status(re.sub(r"\b[ns]\d", "..", shown))
        else:
            output = await self.shell(host, command)
            assert re.search(re.sub(r"\d+", r"\\d+", shown), output), output

    async def _await_status(self, pattern: str) -> None:
        outputs = []

        async def is_shown() -> bool:
            outputs.append(output := await self.shell("admin", "kvnode status", check=False))
            running = {name for name, node in self.nodes.items() if node.is_running}
            running -= {node.name for node in self.cut_off}
            listed = set(re.findall(r"^([ns]\d) ", output, re.MULTILINE))
            return bool(re.match(pattern, output)) and listed == running

        await until(is_shown, lambda: f"{pattern}\n{outputs[-1]}")


async def await_voters(cluster: SandboxCluster, voters: list[SandboxNode]) -> None:
    async def are_voters() -> bool:
        members = await cluster.members(voters[0])
        return sorted(m["Node"] for m in members if m["Voter"]) == [node.name for node in voters]

    await cluster.until(are_voters, "the voters are as the page states")


async def metric(cluster: SandboxCluster, node: SandboxNode, series: str) -> float:
    assert series.partition("{")[0] in PAGE
    text = (await cluster.read(node, "/metrics")).decode()
    return float(text.partition(f"\n{series} ")[2].split()[0])


async def cut_off_first_site(sites: Sites, cluster: SandboxCluster) -> None:
    """Cut the link, which the metrics of the alerts must show."""
    leader, s1 = await cluster.leader(), sites.second[0]

    async def is_disconnected() -> bool:
        return await metric(cluster, s1, "kvnode_raft_has_leader") == 0

    await cluster.write(leader, "shop/kept", "1")
    assert await cluster.get(s1, "shop/kept") == "1"
    assert not await is_disconnected()
    sites.link(Link(cut=True))
    for number in range(20):
        await cluster.write(leader, "shop/lost", str(number))
    leader = await cluster.leader()
    assert await metric(cluster, leader, 'kvnode_raft_follower_lag{member="s1"}') >= 20
    await cluster.until(is_disconnected, "the standby reports that it has no leader")


async def outlast_timers(sites: Sites, cluster: SandboxCluster) -> None:
    """Wait until the leader has missed the standby for longer than every grace period."""

    async def have_passed() -> bool:
        state = json.loads(await cluster.read(sites.first[0], "/v1/operator/autopilot/state"))
        contacts = {each["Name"]: each["LastContact"] for each in state["Servers"].values()}
        assert sorted(contacts) == list(NAMES), "the standby was removed"
        return parse_duration_ns(contacts["s1"]) > 1.5 * SHORT_S * 10**9

    await cluster.until(have_passed, "the grace periods have passed")


async def survive_long_outage(sites: Sites, cluster: SandboxCluster) -> None:
    node_ids = [node.node_id for node in sites.second]
    sites.link(Link(cut=True))
    await outlast_timers(sites, cluster)
    sites.link(ONE_WAY)
    await sites.follow("admin$ kvnode status\nHealthy\n")
    assert [node.node_id for node in sites.second] == node_ids


async def promote_late(sites: Sites, cluster: SandboxCluster, steps: list[str]) -> None:
    """Promote the standby while the first site is only cut off, and let each grace period pass."""
    *recover, finish = steps
    await outlast_timers(sites, cluster)
    sites.cut_off = sites.first
    for block in recover:
        await sites.follow(block)
    s1 = sites.second[0]
    await cluster.until(lambda: len(s1.events("dead_member_removed")) == 3, "autopilot cleans up")
    await sites.follow(re.sub(r".* remove-peer .*\n", "", finish))


async def fail_over_and_back(
    sites: Sites, cluster: SandboxCluster, steps: list[str], *, has_short_timers: bool
) -> None:
    *promote, grow, move_aside, add_first_site, demote = steps
    await await_voters(cluster, sites.first)
    if has_short_timers:
        await survive_long_outage(sites, cluster)
        await cut_off_first_site(sites, cluster)
        await promote_late(sites, cluster, promote)
    else:
        await cut_off_first_site(sites, cluster)
        for node in sites.first:
            node.kill()
        for block in promote:
            await sites.follow(block)
    for node in sites.second:
        assert await cluster.dump(node, "shop/") == {"shop/kept": b"1"}
    assert all(node.events("cluster_replaced") for node in sites.second[1:])
    written = {"shop/kept": b"1"}

    async def follow_while_writing(block: str, node: SandboxNode) -> None:
        async with asyncio.TaskGroup() as tasks:
            following = tasks.create_task(sites.follow(block))
            while not (await asyncio.wait([following], timeout=0.05))[0]:
                await cluster.write(node, key := f"shop/{len(written)}", "1")
                written[key] = b"1"

    await follow_while_writing(grow, sites.second[0])
    await await_voters(cluster, sites.second)
    sites.link(ONE_WAY)
    if not has_short_timers:
        for node in sites.first:  # as if the service started at boot
            node.start()
    for node in sites.first:
        assert await node.exited() == 1
        assert node.events("node_must_stop")[-1]["reason"] == "ClusterReplaced"
    sites.cut_off = []
    await sites.follow(move_aside)
    await follow_while_writing(add_first_site, sites.second[0])
    await await_voters(cluster, sites.first + sites.second)
    await follow_while_writing(demote, sites.first[0])
    await await_voters(cluster, sites.first)
    for node in cluster.nodes:
        assert await cluster.dump(node, "shop/") == written
        assert "read_replica_grace_s = 0" in (node.directory / "config/kvnode.toml").read_text()


@pytest.mark.timeout(600)
@pytest.mark.parametrize("timers", [{}, SHORT_TIMERS], ids=["default timers", "short timers"])
async def test_page_promotes_the_standby_and_moves_back(
    tmp_path: Path, timers: dict[str, int]
) -> None:
    configure, _, create_tokens = blocks((DOCS / "hosts.md").read_text(), "sh")
    configure_standby, prepare_first_site, *steps = blocks(PAGE)
    with open_sandbox(tmp_path, len(NAMES)) as sandbox:
        sites = Sites(sandbox)
        sites.link(ONE_WAY)
        await sites.shell("admin", configure)
        with (sites.workstation / "config/kvnode.toml").open("a") as file:
            file.writelines(f"{name} = {seconds}\n" for name, seconds in timers.items())
        context = ssl.create_default_context(cafile=sites.workstation / "ca/ca.crt")
        connector = aiohttp.TCPConnector(socket_factory=sandbox.clients.socket, ssl=context)
        async with aiohttp.ClientSession(connector=connector) as session:
            cluster = SandboxCluster(sandbox, list(sites.nodes.values()), session)
            try:
                sites.install("config", sites.first)
                await cluster.ready()
                await sites.shell("admin", create_tokens)
                token = (sites.workstation / "management-token").read_text()
                session.headers["X-Consul-Token"] = token.strip()
                await sites.follow(configure_standby)
                sites.install("config-standby", sites.second)
                await sites.follow(prepare_first_site)
                await fail_over_and_back(sites, cluster, steps, has_short_timers=bool(timers))
            finally:
                for node in cluster.nodes:
                    node.kill()


@pytest.mark.parametrize(
    ("alert", "name", "labels", "values"),
    [
        ("StandbyDown", "up", {"site": "standby"}, "1x5 0x5"),
        ("StandbyDisconnected", "kvnode_raft_has_leader", {"site": "standby"}, "1x5 0x5"),
        ("StandbyLags", "kvnode_raft_follower_lag", {"member": "s1"}, "30x5 2000x5"),
    ],
)
def test_alert_fires_only_after_the_fault(
    tmp_path: Path, alert: str, name: str, labels: dict[str, str], values: str
) -> None:
    (tmp_path / "rules.yaml").write_text(*blocks(PAGE, "yaml"))
    ((label, value),) = labels.items()
    case = {
        "interval": "1m",
        "input_series": [{"series": f'{name}{{{label}="{value}"}}', "values": values}],
        "alert_rule_test": [
            {"eval_time": "5m", "alertname": alert, "exp_alerts": []},
            {"eval_time": "8m", "alertname": alert, "exp_alerts": [{"exp_labels": labels}]},
        ],
    }
    file = tmp_path / "test.yaml"
    file.write_text(yaml.safe_dump({"rule_files": ["rules.yaml"], "tests": [case]}))
    done = run("promtool", "test", "rules", str(file))
    assert done.returncode == 0, done
