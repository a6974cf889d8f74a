"""One token's mistakes cause no failure for another token, no election, and no node above 1 GiB."""

import asyncio
import json
import socket
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from dnslib import DNSRecord

from kvnode.server.agent.startup.file_limit import raise_file_limit
from tests.support.acl.logins import CONFIG, signed
from tests.support.http.endpoint import MANAGEMENT
from tests.support.ports import free_ports
from tests.support.processes import Cluster, Node, cluster_nodes, running

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1500)]

MEMORY_MIB = 1024
CONNECTIONS = 1500
FLAGS = [
    "--acl-enabled",
    "--acl-default-policy=deny",
    f"--acl-initial-management={MANAGEMENT}",
    f"--acl-dns-token={MANAGEMENT}",
    f"--http-connections-max={CONNECTIONS}",
]


def operation(verb: str, key: str) -> dict[str, Any]:
    return {"KV": {"Verb": verb, "Key": key}}


async def repeat(count: int, concurrency: int, action: Callable[[int], Awaitable[Any]]) -> None:
    numbers = iter(range(count))

    async def work() -> None:
        for number in numbers:
            await action(number)

    await asyncio.gather(*[work() for _ in range(concurrency)])


class User:
    """A token. Each request opens a connection, and fails the test unless it succeeds."""

    def __init__(self, node: Node, secret: str, accessor: str = "") -> None:
        self.node, self.secret, self.accessor = node, secret, accessor

    def open(self, method: str, path: str, **options: Any) -> Any:
        headers = {"X-Consul-Token": self.secret}
        return aiohttp.request(method, self.node.url + path, headers=headers, **options)

    async def __call__(self, method: str, path: str, body: Any = None) -> Any:
        async with self.open(method, path, json=body) as response:
            assert response.status == 200, (path, await response.text())
            return await response.json(content_type=None)

    async def create_user(self, name: str) -> User:
        prefixes = {"key": name, "session": "", "node": "", "service": ""}
        rules = [f'{kind}_prefix "{at}" {{ policy = "write" }}' for kind, at in prefixes.items()]
        await self("PUT", "/v1/acl/policy", {"Name": name, "Rules": "\n".join(rules)})
        token = await self("PUT", "/v1/acl/token", {"Policies": [{"Name": name}]})
        return User(self.node, token["SecretID"], token["AccessorID"])

    async def abandon(self, sockets: ExitStack, path: str) -> None:
        """Send a request, and never read its response."""
        sock, loop = sockets.enter_context(socket.socket()), asyncio.get_running_loop()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.setblocking(False)
        request = f"GET {path} HTTP/1.1\r\nHost: localhost\r\nX-Consul-Token: {self.secret}\r\n\r\n"
        with suppress(ConnectionError):
            await loop.sock_connect(sock, (self.node.host, self.node.http_port))
            await loop.sock_sendall(sock, request.encode())


class Scenario:
    """The careless token's mistakes, and the work of the careful token on the same node."""

    def __init__(self, cluster: Cluster, operator: User, careless: User, careful: User) -> None:
        self.cluster, self.operator, self.careless, self.careful = (
            cluster,
            operator,
            careless,
            careful,
        )
        self.rounds = 0
        self.failures: list[str] = []
        self.longest_s = dict.fromkeys(("renewal", "lookup", "write"), 0.0)

    async def work_carefully(self, dns_port: int) -> None:
        session = (await self.careful("PUT", "/v1/session/create", {"TTL": "15s"}))["ID"]
        await asyncio.gather(
            self._keep("renewal", lambda: self.careful("PUT", f"/v1/session/renew/{session}")),
            self._keep("lookup", lambda: self._resolve(dns_port)),
            self._keep("write", lambda: self._write_and_read(session)),
        )

    async def _keep(self, name: str, action: Callable[[], Awaitable[Any]]) -> None:
        while True:
            began = time.monotonic()
            try:
                await action()
            except (AssertionError, OSError, aiohttp.ClientError) as error:
                self.failures.append(f"{name}: {error!r:.200}")
            self.longest_s[name] = max(self.longest_s[name], round(time.monotonic() - began, 1))
            await asyncio.sleep(0.2)

    async def _write_and_read(self, session: str) -> None:
        user = self.careful
        assert await user("PUT", f"/v1/kv/careful/lock?acquire={session}", "x" * 20_000)
        assert (await user("GET", "/v1/kv/careful/lock"))[0]["LockIndex"] == 1
        async with user.open("GET", "/v1/watch/careful/?initial") as feed:
            assert feed.status == 200, await feed.text()
            while (line := await feed.content.readline()) != b"event: ready\n":
                assert line
        self.rounds += 1

    async def _resolve(self, dns_port: int) -> None:
        question = DNSRecord.question("web.service.consul")
        reply = await asyncio.to_thread(question.send, self.careful.node.host, dns_port, timeout=5)
        assert DNSRecord.parse(reply).rr

    async def enforce_memory_limit(self) -> None:
        """Fail, which kills the nodes, as soon as one has exceeded the limit. A cgroup would need root."""
        while True:
            assert max(node.peak_mib for node in self.cluster.nodes) < MEMORY_MIB
            await asyncio.sleep(0.1)

    async def progress(self) -> None:
        goal = self.rounds + 3
        await self.cluster.until(lambda: self.rounds >= goal, "the careful token makes progress")

    async def fail_the_check_of_a_gigabyte_of_locks(self) -> None:
        user, value = self.careless, "x" * 100_000
        record = {"Node": "n", "Address": "127.0.0.1", "Check": {"Name": "c", "Status": "passing"}}
        await user("PUT", "/v1/catalog/register", record)
        session = (await user("PUT", "/v1/session/create", {"Node": "n", "NodeChecks": ["c"]}))[
            "ID"
        ]
        await repeat(
            10_500, 8, lambda n: user("PUT", f"/v1/kv/careless/l/{n}?acquire={session}", value)
        )
        record["Check"]["Status"] = "critical"
        with suppress(AssertionError):  # it may time out
            await user("PUT", "/v1/catalog/register", record)
        await self.progress()
        assert "Session" not in (await user("GET", "/v1/kv/careless/l/7"))[0]

    async def overwrite_a_large_key_under_many_feeds(self) -> None:
        user, ready = self.careless, []
        await user("PUT", "/v1/kv/careless/large", "a" * 500_000)

        async def follow(number: int) -> None:
            async with user.open("GET", "/v1/watch/careless/large") as feed:
                assert feed.status == 200
                ready.append(number)
                if len(ready) == 1000:
                    await user("PUT", "/v1/kv/careless/large", "b" * 500_000)
                size = 0
                while size < 1_333_000:
                    chunk = await feed.content.readany()
                    assert chunk
                    size += len(chunk)

        await repeat(1000, 1000, follow)

    async def read_a_folder_in_many_transactions(self) -> None:
        user = self.careless
        await repeat(40, 4, lambda n: user("PUT", f"/v1/kv/careless/folder/{n}", "x" * 100_000))
        body = [operation("set", "careless/x"), operation("get-tree", "careless/folder/")]
        await repeat(300, 300, lambda _: user("PUT", "/v1/txn", body))

    async def stall_initial_states(self) -> None:
        with ExitStack() as sockets:
            await repeat(
                16, 1, lambda _: self.careless.abandon(sockets, "/v1/watch/careless/?initial")
            )
            await self.progress()

    async def log_in_continuously(self) -> None:
        await self.operator(
            "PUT", "/v1/acl/auth-method", {"Name": "m", "Type": "jwt", "Config": CONFIG}
        )
        rule = {"AuthMethod": "m", "BindType": "service", "BindName": "web"}
        await self.operator("PUT", "/v1/acl/binding-rule", rule)
        anonymous, body = User(self.careless.node, ""), {"AuthMethod": "m", "BearerToken": signed()}
        await repeat(400, 2, lambda _: anonymous("POST", "/v1/acl/login", body))

    async def leak_watchers(self) -> None:
        """The operator finds the token with one command, and deletes it while the node is full."""
        with ExitStack() as sockets:
            path = "/v1/kv/careless/idle?index=999999999"
            await repeat(3 * CONNECTIONS, 4, lambda _: self.careless.abandon(sockets, path))
            await self.progress()
            command = await asyncio.create_subprocess_exec(
                sys.executable, "-m", "kvnode", "usage", "-o", "json", f"--token={MANAGEMENT}",
                f"--http-addr={self.operator.node.url}", stdout=asyncio.subprocess.PIPE,
            )  # fmt: skip
            usage = json.loads((await command.communicate())[0])
            largest = usage["Nodes"][0]["Tokens"][0]
            print(largest)
            assert largest["Accessor"] == self.careless.accessor
            assert largest["Watchers"] > CONNECTIONS // 2
            assert usage["Keys"]["Children"][0]["Prefix"] == "careless/"
            assert await self.operator("DELETE", f"/v1/acl/token/{self.careless.accessor}")


MISTAKES = {
    "requests": (
        Scenario.overwrite_a_large_key_under_many_feeds,
        Scenario.read_a_folder_in_many_transactions,
        Scenario.stall_initial_states,
        Scenario.log_in_continuously,
        Scenario.leak_watchers,
    ),
    "locks": (Scenario.fail_the_check_of_a_gigabyte_of_locks,),
}


@pytest.mark.parametrize("kind", MISTAKES)
@pytest.mark.alone
async def test_mistakes_of_one_token_do_not_affect_another(tmp_path: Path, kind: str) -> None:
    raise_file_limit()
    nodes, dns_ports = cluster_nodes(tmp_path, flags=FLAGS), free_ports(3)
    for node, port in zip(nodes, dns_ports, strict=True):
        node.flags.append(f"--dns-port={port}")
    async with running(nodes) as cluster:
        cluster.session.headers["X-Consul-Token"] = MANAGEMENT
        await cluster.ready()
        operator = User(await cluster.leader(), MANAGEMENT)

        def register(number: int) -> Awaitable[Any]:
            node = {"Node": f"web-{number}", "Address": f"127.1.{number // 250}.{number % 250}"}
            return operator("PUT", "/v1/catalog/register", node | {"Service": {"Service": "web"}})

        await repeat(500, 8, register)
        users = [await operator.create_user(name) for name in ("careless", "careful")]
        scenario, term = Scenario(cluster, operator, *users), await cluster.highest_term()
        async with asyncio.TaskGroup() as group:
            careful = group.create_task(
                scenario.work_carefully(dns_ports[nodes.index(operator.node)])
            )
            limit = group.create_task(scenario.enforce_memory_limit())
            for mistake in MISTAKES[kind]:
                await mistake(scenario)
                await scenario.progress()
                print(mistake.__name__, "peak MiB:", [node.peak_mib for node in nodes])
                print("longest seconds:", scenario.longest_s, scenario.failures, flush=True)
            careful.cancel()
            limit.cancel()
        assert await cluster.highest_term() == term
        assert not scenario.failures
