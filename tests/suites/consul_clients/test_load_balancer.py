"""Unmodified py-consul, npm's ``consul`` and curl register services and hold locks through HAProxy.

They register with 0.4.0. The cluster is then upgraded, restarted, scaled from five nodes to three, and loses
its leader for longer than ``node_failure_s``.
"""

import asyncio
import json
import os
import shutil
import subprocess
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

import aiohttp
import consul
import pytest
from aiohttp import web

from tests.support import released
from tests.support.consul import TOOLS
from tests.support.haproxy import haproxy
from tests.support.ports import free_ports
from tests.support.processes import cluster_nodes, running
from tests.support.tiers import soak
from tests.support.waiting import HANG_S

pytestmark = [pytest.mark.integration, pytest.mark.timeout(600)]

APPLICATION = "127.0.0.2"
"""Stands for another machine. A probe of 127.0.0.1 would stay with the node that received it."""
MANAGEMENT = "11111111-2222-4333-8444-555555555555"
ACL_FLAGS = ["--acl-enabled", "--acl-default-policy=deny", f"--acl-initial-management={MANAGEMENT}"]
RULES = """
service "web" { policy = "write" }
key_prefix "locks/" { policy = "write" }
node_prefix "kvnode-" { policy = "read" }
session_prefix "kvnode-" { policy = "write" }
"""


@contextmanager
def py_consul(port, token):
    client = consul.Consul(host="127.0.0.1", port=port, token=token or None)
    calls = {
        "register": lambda name, address, check: client.agent.service.register(
            "web", name, address, 80, check=check
        ),
        "heartbeat": lambda name: client.agent.check.ttl_pass(f"service:{name}"),
        "deregister": client.agent.service.deregister,
        "create": lambda: client.session.create(ttl=120),
        "acquire": lambda key, session: client.kv.put(key, "", acquire=session),
        "renew": client.session.renew,
    }
    with client.http.session:
        yield lambda name, *values: calls[name](*values)


@contextmanager
def node_consul(port, token):
    modules = TOOLS / "node_consul-2.0.1"
    if shutil.which("node") is None or not modules.is_dir():
        pytest.skip("needs Node.js (package nodejs) and scripts/fetch_clients.py")
    command = ["node", Path(__file__).with_name("node_consul_calls.cjs"), str(port), token]
    environment = {**os.environ, "NODE_PATH": str(modules)}

    def call(*words):
        print(json.dumps(words), file=process.stdin, flush=True)
        outcome = json.loads(process.stdout.readline())
        assert "error" not in outcome, (words, outcome)
        return outcome.get("value")

    with subprocess.Popen(
        command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        yield call


@contextmanager
def curl(port, token):
    def put(path, body=""):
        words = [
            "-sS",
            "--fail-with-body",
            "-X",
            "PUT",
            "-H",
            f"X-Consul-Token: {token}",
            "-d",
            json.dumps(body) if body else "",
        ]
        done = subprocess.run(
            ["curl", *words, f"http://127.0.0.1:{port}/v1/{path}"],
            capture_output=True,
            timeout=HANG_S,
            check=False,
        )
        assert done.returncode == 0, (path, done.stdout, done.stderr)
        return json.loads(done.stdout or "null")

    calls = {
        "register": lambda name, address, check: put(
            "agent/service/register",
            {"Name": "web", "ID": name, "Address": address, "Port": 80, "Check": check},
        ),
        "heartbeat": lambda name: put(f"agent/check/pass/service:{name}"),
        "deregister": lambda name: put(f"agent/service/deregister/{name}"),
        "create": lambda: put("session/create", {"TTL": "120s"})["ID"],
        "acquire": lambda key, session: put(f"kv/{key}?acquire={session}"),
        "renew": lambda session: put(f"session/renew/{session}"),
    }
    yield lambda name, *values: calls[name](*values)


class Applications:
    """For each client: a lock, an instance with a TTL check, and a stable and a flapping HTTP instance."""

    def __init__(self, cluster, url, token):
        self.cluster, self.url, self.token = cluster, url, token
        self.clients, self.sessions = {}, {}
        self.flapping_status = 200
        self.outages = []

    async def request(self, method, path, body=None, token=None):
        headers = {"X-Consul-Token": token or self.token}
        async with self.cluster.session.request(
            method, self.url + path, json=body, headers=headers
        ) as response:
            response.raise_for_status()
            return await response.json(content_type=None)

    async def call(self, client, *words):
        return await asyncio.to_thread(self.clients[client], *words)

    async def serve_health(self, request):
        return web.Response(status=self.flapping_status if request.path == "/flapping" else 200)

    def ids(self, *kinds):
        return {f"{client}-{kind}" for client in self.clients for kind in kinds}

    async def passing(self):
        return {
            one["Service"]["ID"]
            for one in await self.request("GET", "/v1/health/service/web?passing")
        }

    async def begin(self, port):
        for client in self.clients:
            await self.call(
                client,
                "register",
                f"{client}-ttl",
                APPLICATION,
                {"ttl": "10m", "status": "passing"},
            )
            for kind in ("stable", "flapping"):
                check = {
                    "http": f"http://{APPLICATION}:{port}/{kind}",
                    "interval": "1s",
                    "timeout": "60s",
                    "status": "passing",
                }
                await self.call(client, "register", f"{client}-{kind}", APPLICATION, check)
            self.sessions[client] = await self.call(client, "create")
            assert await self.call(client, "acquire", f"locks/{client}", self.sessions[client])
        assert await self.passing() == self.ids("ttl", "stable", "flapping")

    async def watch(self):
        while True:
            with suppress(aiohttp.ClientError, TimeoutError):  # a node has just stopped
                if missing := self.ids("ttl", "stable") - await self.passing():
                    self.outages.append(missing)
            await asyncio.sleep(0.1)

    async def reach_all_nodes(self):
        """Wait until HAProxy uses exactly the running nodes, and each of them reaches the leader."""
        names = sorted(node.name for node in self.cluster.nodes if node.is_running)

        async def all_respond():
            seen = []
            for _ in range(2 * len(names)):
                async with self.cluster.session.get(f"{self.url}/v1/catalog/nodes") as response:
                    seen.append(response.headers.get("X-Kvnode-Node") if response.ok else "")
            return set(seen) == set(names)

        await self.cluster.until(all_respond, "HAProxy follows the nodes")

    async def verify(self):
        await self.reach_all_nodes()
        for client, session in self.sessions.items():
            for _ in self.cluster.nodes:
                assert await self.call(client, "heartbeat", f"{client}-ttl") is not False
            assert await self.call(client, "renew", session)
            assert (await self.request("GET", f"/v1/kv/locks/{client}"))[0]["Session"] == session
        self.flapping_status = 500 if self.flapping_status == 200 else 200
        expected = self.ids("ttl", "stable", *["flapping"] * (self.flapping_status == 200))

        async def is_current():
            return await self.passing() == expected

        await self.cluster.until(is_current, f"exactly {expected} pass")
        assert self.outages == []


async def restart_each(cluster, applications):
    for node in cluster.nodes:
        assert await asyncio.to_thread(node.stop) == 0
        node.environment = {"KVNODE_CLUSTER_HOSTS": applications.url.removeprefix("http://")}
        node.start()
        await cluster.ready()


@pytest.mark.gate
@pytest.mark.parametrize("acls", [True, *soak(False)], ids=lambda acls: "acls" if acls else "open")
async def test_applications_outlive_every_node(tmp_path, acls):
    port, health_port = free_ports(2)
    flags = [
        "--election-timeout-ms=2000",
        "--leader-wait-s=30",
        "--request-timeout-s=30",
        *ACL_FLAGS * acls,
    ]
    nodes = cluster_nodes(tmp_path, 5, flags=flags, environment=released.environment())
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(running(nodes))
        await cluster.ready()
        applications = Applications(
            cluster, stack.enter_context(haproxy(tmp_path, port, nodes)), ""
        )
        operate = partial(applications.request, token=MANAGEMENT)
        await applications.reach_all_nodes()
        if acls:
            policy = await operate("PUT", "/v1/acl/policy", {"Name": "web", "Rules": RULES})
            token = await operate("PUT", "/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})
            applications.token = token["SecretID"]
        for client in (py_consul, node_consul, curl):
            applications.clients[client.__name__] = stack.enter_context(
                client(port, applications.token)
            )
        health = web.ServerRunner(web.Server(applications.serve_health))
        await health.setup()
        stack.push_async_callback(health.cleanup)
        await web.TCPSite(health, APPLICATION, health_port).start()
        await applications.begin(health_port)

        await restart_each(cluster, applications)
        await cluster.handed_over()
        assert len(cluster.events("registrations_handed_over")) == len(nodes)
        watcher = asyncio.create_task(applications.watch())
        stack.callback(watcher.cancel)
        await applications.verify()

        for node in nodes:
            node.flags.append("--node-failure-s=3")
        await restart_each(cluster, applications)
        await applications.verify()

        for node in (nodes[4], nodes[3]):
            async with cluster.session.put(
                f"{node.url}/v1/agent/leave", headers={"X-Consul-Token": MANAGEMENT}
            ) as response:
                assert response.ok, await response.text()
            await node.exited()
        await applications.verify()

        address = await operate("GET", "/v1/status/leader")
        leader = next(node for node in nodes if address.endswith(f":{node.peer_port}"))
        leader.kill()
        await applications.verify()

        async def has_failed():
            return any(event["member"] == leader.name for event in cluster.events("member_lost"))

        await cluster.until(has_failed, "the killed node is declared dead")
        await applications.verify()

        assert not watcher.done()
        watcher.cancel()
        for client in applications.clients:
            for kind in ("ttl", "stable", "flapping"):
                await applications.call(client, "deregister", f"{client}-{kind}")
        assert await applications.request("GET", "/v1/health/service/web") == []
