"""A simulated StatefulSet of real nodes, with a real DNS server and a fake API server.

Each pod runs on its own sandbox machine. This module imitates the Kubernetes controllers: pods start and
stop in parallel, ``spec.replicas`` changes before any pod gets SIGTERM, and DNS lists a pod shortly
after its process starts. A returning pod has its old volume and, optionally, a new address.
"""

import asyncio
import socket
import subprocess
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp

from tests.support.chaos.machines import Sandbox, lacks_machines, open_sandbox, tool
from tests.support.chaos.sandbox_cluster import (
    HTTP_PORT,
    PEER_PORT,
    SandboxCluster,
    SandboxNode,
    node_on,
)
from tests.support.deployment.api_server import ApiServer
from tests.support.waiting import HANG_S, until

NAME = "kvnode"
DOMAIN = "kvnode-headless.default.svc.cluster.local"
SERVICE = f"_raft._tcp.{DOMAIN}"
API_PORT = 6443
ROLE = ("get", "statefulsets", NAME)
LEASE_RIGHTS = [(verb, "leases", NAME) for verb in ("get", "create", "patch")]


def lacks_statefulsets() -> str:
    """Return the reason that these tests cannot run here, or an empty string."""
    return lacks_machines() if tool("dnsmasq") else "dnsmasq is not installed"


class StatefulSet:
    """The pods ``kvnode-0``, ``kvnode-1`` and so on, each on its own machine."""

    def __init__(self, sandbox: Sandbox, session: aiohttp.ClientSession, api: ApiServer) -> None:
        self.sandbox = sandbox
        self.api = api
        self.cluster = SandboxCluster(sandbox, [], session)
        self.pods: dict[str, SandboxNode] = {}
        """The current pods, by name."""
        self._known: dict[str, SandboxNode] = {}
        """All pods that ever existed, so that a returning pod gets its old volume."""
        self._dns: subprocess.Popen[bytes] | None = None
        self._account = api.account(NAME, ROLE, *LEASE_RIGHTS)
        self.flags: list[str] = []
        # unused, because the flag overrides it
        self.environment = {"KUBERNETES_SERVICE_HOST": "192.0.2.1"}

    # -- pods ---------------------------------------------------------------------------------------

    def pod(self, name: str, *, expect: int = 0, flags: Sequence[str] = ()) -> SandboxNode:
        """Prepare a pod as the chart does, on the next free machine."""
        if name not in self._known:
            machine = self.sandbox.machines[len(self._known)]
            node = node_on(machine, name, [], volume_mib=0, fake_clock=False)
            node.environment |= self.environment
            self._known[name] = node
        node = self._known[name]
        node.flags = [
            f"--advertise={name}.{DOMAIN}",
            f"--join-srv={SERVICE}",
            f"--dns-servers={self.sandbox.clients.address}",
            f"--bootstrap-expect={expect}",
            f"--kubernetes-statefulset={name.rpartition('-')[0]}",
            f"--kubernetes-api=https://{self.sandbox.clients.address}:{API_PORT}",
            f"--kubernetes-credentials={self._account}",
            *self.flags,
            *flags,
        ]
        return node

    def start(self, *ordinals: int, expect: int = 0, flags: Sequence[str] = ()) -> None:
        """Start pods concurrently, then publish them in DNS."""
        self.start_names([f"{NAME}-{n}" for n in ordinals], expect=expect, flags=flags)

    def start_names(
        self, names: Iterable[str], *, expect: int = 0, flags: Sequence[str] = ()
    ) -> None:
        for name in names:
            node = self.pod(name, expect=expect, flags=flags)
            node.start()
            self.pods[name] = node
        self._list()
        self.publish()

    def __getitem__(self, ordinal: int) -> SandboxNode:
        return self.pods[f"{NAME}-{ordinal}"]

    async def stop(self, *names: str) -> list[int]:
        """Send SIGTERM to the pods concurrently, remove them from DNS and return their exit codes."""
        for name in names:
            self.pods[name].signal(15)
        codes = await asyncio.gather(*(self.pods[name].exited() for name in names))
        for name in names:
            del self.pods[name]
        self._list()
        self.publish()
        return list(codes)

    def kill(self, *names: str) -> None:
        """Kill the pods without a graceful shutdown."""
        for name in names:
            self.pods.pop(name).kill()
        self._list()
        self.publish()

    async def scale(self, replicas: int, *, expect: int = 0) -> list[int]:
        """Start missing pods and stop surplus ones concurrently, like ``kubectl scale``."""
        self.api.statefulset(NAME, replicas)
        wanted = [f"{NAME}-{n}" for n in range(replicas)]
        self.start_names([name for name in wanted if name not in self.pods], expect=expect)
        mine = [name for name in self.pods if name.rpartition("-")[0] == NAME]
        return await self.stop(*[name for name in mine if name not in wanted])

    def move(self, *names: str) -> None:
        """Give stopped pods new addresses."""
        taken = max(m.number for m in (*self.sandbox.machines, self.sandbox.clients))
        taken = max(taken, *(int(m.address.rpartition(".")[2]) for m in self.sandbox.machines))
        for step, name in enumerate(names, 1):
            self._known[name].machine.readdress(taken + step)
        self.sandbox.network.announce()

    def _list(self) -> None:
        self.cluster.nodes[:] = list(self.pods.values())

    # -- DNS ----------------------------------------------------------------------------------------

    def publish(self, names: Iterable[str] | None = None, **stale: str) -> None:
        """Publish the named pods (default: all) in DNS. ``stale`` overrides their addresses."""
        self.silence()
        address = self.sandbox.clients.address
        words = [
            str(tool("dnsmasq")), "--keep-in-foreground", "--no-resolv", "--no-hosts", "--no-daemon",
            f"--listen-address={address}", "--bind-interfaces", "--conf-file=/dev/null", "--pid-file=",
            "--user=root", "--local-ttl=1", "--local=/cluster.local/",
        ]  # fmt: skip
        for name in self.pods if names is None else names:
            host = f"{name}.{DOMAIN}"
            found = stale.get(name.replace("-", "_"), self._known[name].machine.address)
            words += [f"--host-record={host},{found}", f"--srv-host={SERVICE},{host},{PEER_PORT}"]
        self._dns = subprocess.Popen(
            self.sandbox.clients.wrapper(*words),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )

    def silence(self) -> None:
        """Stop the DNS server."""
        if self._dns is not None:
            self._dns.kill()
            self._dns.wait()
            self._dns = None

    # -- the API server -----------------------------------------------------------------------------

    async def start_api(self) -> None:
        listening = self.sandbox.clients.socket()
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.bind((self.sandbox.clients.address, API_PORT))
        listening.listen(64)
        await self.api.start(listening)

    # -- observations -------------------------------------------------------------------------------

    async def ready(self, *ordinals: int) -> None:
        """Wait until these pods, or all, are ready."""
        nodes = [self[n] for n in ordinals] or list(self.pods.values())

        async def all_ready() -> bool:
            return all([await self.cluster.is_ready(node) for node in nodes])

        await self.cluster.until(all_ready, f"ready: {[n.name for n in nodes]}")

    async def members(self) -> dict[str, bool]:
        """Return whether each member is a voter, according to the first pod that responds."""
        for node in self.pods.values():
            if node.is_running:
                try:
                    found = await self.cluster.members(node)
                except aiohttp.ClientError, TimeoutError, OSError:
                    continue
                if found:
                    return {f"{m['Node']}": m["Voter"] for m in found}
        return {}

    async def become(self, *voters: int, **others: bool) -> None:
        """Wait until the members are exactly these voters plus ``others`` (name: is a voter)."""
        wanted = {f"{NAME}-{n}": True for n in voters}
        wanted |= {name.replace("_", "-"): votes for name, votes in others.items()}

        async def members_match() -> bool:
            return await self.members() == wanted

        await self.cluster.until(members_match, f"members {wanted}")

    async def probe(self, node: SandboxNode, path: str = "/health/ready") -> tuple[int, str]:
        """Return the status and body of a GET, or 0 and the error if there is no response."""
        try:
            async with self.cluster.session.get(f"{node.url}{path}") as response:
                return response.status, await response.text()
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            return 0, repr(error)

    async def until_readiness_contains(self, node: SandboxNode, words: str) -> str:
        """Wait until the readiness response contains ``words``, and return its body."""
        output = ""

        async def mentions_words() -> bool:
            nonlocal output
            output = (await self.probe(node))[1]
            return words in output

        await until(mentions_words, lambda: f"{words!r} in {output!r}\n{self.cluster.tails()}")
        return output

    async def run(self, node: SandboxNode, *words: str) -> tuple[int, str]:
        """Run the kvnode CLI on a pod's machine, like ``kubectl exec``."""
        import sys

        process = await asyncio.create_subprocess_exec(
            *node.machine.wrapper(sys.executable, "-m", "kvnode", *words),
            stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT, stdin=subprocess.DEVNULL,
            env={**node.environment, "PATH": "/usr/bin:/bin",
                 "KVNODE_HTTP_ADDR": f"{node.machine.address}:{HTTP_PORT}"},
        )  # fmt: skip
        output, _ = await process.communicate()
        return process.returncode or 0, output.decode()


@asynccontextmanager
async def statefulset(
    folder: Path, machines: int, *, replicas: int = 0, flags: Sequence[str] = ()
) -> AsyncIterator[StatefulSet]:
    """Create ``machines`` machines and bootstrap ``replicas`` pods. All pods get ``flags``."""
    with open_sandbox(folder, machines) as sandbox:
        connector = aiohttp.TCPConnector(socket_factory=sandbox.clients.socket)
        timeout = aiohttp.ClientTimeout(total=HANG_S)
        api = ApiServer(folder / "kubernetes", names=[sandbox.clients.address])
        async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
            pods = StatefulSet(sandbox, session, api)
            pods.flags = list(flags)
            try:
                await pods.start_api()
                pods.publish()
                if replicas:
                    await pods.scale(replicas, expect=replicas)
                    await pods.ready()
                yield pods
            finally:
                pods.silence()
                for node in pods._known.values():
                    node.kill()
                await api.stop()


def events(node: SandboxNode, name: str) -> list[dict[str, Any]]:
    """Return the log events with this name since the pod last started."""
    return node.events(name, since=node.life_at)
