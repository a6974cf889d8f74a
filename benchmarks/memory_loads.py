"""The loads of `memory.py`: applications that share no name, and requests that fill each limit."""

import asyncio
import json
import os
import select
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import ExitStack, closing, suppress
from ipaddress import IPv4Address
from typing import Any, NamedTuple

import dns.asyncquery
import dns.message

from benchmarks.loads import Request, b64
from benchmarks.processes import HarnessError
from benchmarks.watchers import Client

_FIRST_ADDRESS = IPv4Address("127.1.0.1")
_COMMENT_LENGTH = 2000
"""With this padding, 3,600 policies fill the cache of parsed ones."""
_FOLDERS = 1000
_FOLDER_KEYS = 80
_VALUE_BYTES = 4000
"""Nearly the longest value that the cache of recent keys holds."""
_INSTANCES = 20_000
_POLICIES = 380
"""Their texts nearly fill the cache of parsed policies."""
_POLICY_RULES = 400
_TOKENS = 9900
"""Slightly fewer than a node caches."""
_WATCHERS = 10_000
_HEAVY_CLIENTS = 300


class Caller(Client):
    """A connection that sends JSON with a token."""

    def __init__(self, target: Target, token: str) -> None:
        super().__init__(target.http_port)
        self.token = token

    async def call(
        self, method: str, path: str, document: object = None, headers: str = ""
    ) -> bytes:
        body = b"" if document is None else json.dumps(document).encode()
        self.send(method, path, body, f"X-Consul-Token: {self.token}\r\n{headers}")
        return (await self.read_response())[1]

    async def create(self, path: str, document: object) -> Any:
        return json.loads(await self.call("PUT", path, document))


class Target(NamedTuple):
    """A node's ports and its management token."""

    http_port: int
    dns_port: int
    token: str

    async def for_each(
        self,
        numbers: Iterable[int],
        work: Callable[[Caller, int], Awaitable[object]],
        connections: int = 1,
    ) -> None:
        """Call ``work`` with each number and an operator's connection."""
        remaining = iter(numbers)

        async def run() -> None:
            with closing(await Caller(self, self.token).open()) as operator:
                for number in remaining:
                    await work(operator, number)

        await asyncio.gather(*(run() for _ in range(connections)))


def _policy(name: str, rules: int) -> dict[str, str]:
    lines = [f'key_prefix "{name}/folder-{n}/" {{ policy = "write" }}' for n in range(rules)]
    return {"Name": name, "Rules": "\n".join(lines)}


def _token(policy_id: str, service: str) -> dict[str, object]:
    return {"Policies": [{"ID": policy_id}], "ServiceIdentities": [{"ServiceName": service}]}


async def run_applications(target: Target, numbers: range) -> None:
    """Run applications with their own policies, tokens, addresses and names, and delete all of those."""
    with closing(await Caller(target, target.token).open()) as operator:
        tokens = {}
        for number in numbers:
            policy = _policy(f"app-{number}", 2)
            policy["Rules"] += "\n" + "#" * _COMMENT_LENGTH
            policy_id = (await operator.create("/v1/acl/policy", policy))["ID"]
            tokens[number] = await operator.create(
                "/v1/acl/token", _token(policy_id, policy["Name"])
            )
        await asyncio.gather(*(_live(target, n, token["SecretID"]) for n, token in tokens.items()))
        for token in tokens.values():
            await operator.call("DELETE", f"/v1/acl/token/{token['AccessorID']}")
            await operator.call("DELETE", f"/v1/acl/policy/{token['Policies'][0]['ID']}")


async def _live(target: Target, number: int, secret: str) -> None:
    name, address = f"app-{number}", str(_FIRST_ADDRESS + number)
    with closing(await Caller(target, secret).open(address)) as application:
        service = {"Name": name, "Address": address, "Port": 80, "Check": {"TTL": "1h"}}
        await application.call("PUT", "/v1/agent/service/register", service)
        await application.call("PUT", f"/v1/agent/check/pass/service:{name}")
        session = await application.create("/v1/session/create", {"Name": name, "TTL": "1h"})
        await application.call("PUT", f"/v1/kv/{name}/lock?acquire={session['ID']}", name)
        await application.call("PUT", f"/v1/session/renew/{session['ID']}")
        await application.call("GET", f"/v1/kv/{name}/?recurse")
        await application.call("GET", f"/v1/kv/{name}/?keys")
        await application.call("GET", f"/v1/health/service/{name}?passing")
        query = dns.message.make_query(f"{name}.service.consul", "SRV")
        await dns.asyncquery.udp(query, "127.0.0.1", 30, target.dns_port, address)
        await application.call("PUT", f"/v1/session/destroy/{session['ID']}")
        await application.call("PUT", f"/v1/agent/service/deregister/{name}")
        await application.call("DELETE", f"/v1/kv/{name}/?recurse")


class Filler:
    """Fills a node's caches and buffers. Its connections stay open until it is closed."""

    def __init__(self, target: Target, scale: float) -> None:
        self._target = target
        self._scale = scale
        self._policies: list[str] = []
        self._secrets: list[str] = []
        self._large_writes = 0
        self._connections = ExitStack()

    def close(self) -> None:
        self._connections.close()

    def _numbers(self, count: int) -> range:
        return range(max(1, round(count * self._scale)))

    async def steps(self) -> AsyncIterator[str]:
        """Add one load after another, and yield the description of each."""
        for_each = self._target.for_each
        folders = self._numbers(_FOLDERS)
        await for_each(folders, self._write_folder)
        yield f"{len(folders) * _FOLDER_KEYS:,} keys of {_VALUE_BYTES:,} bytes"

        await for_each(instances := self._numbers(_INSTANCES), self._register, 32)
        await for_each([0], lambda operator, _: operator.call("GET", "/v1/health/state/any"))
        yield f"{len(instances):,} instances"

        await for_each(self._numbers(_POLICIES), self._create_policy)
        await for_each(tokens := self._numbers(_TOKENS), self._create_token)
        await for_each(tokens, self._use_token)
        yield f"{len(tokens):,} tokens with different sets of {_POLICY_RULES} rules"

        watchers = [
            self._leave_unread(f"/v1/kv/watched/{number}?index={1 << 40}&wait=10m", number)
            for number in self._numbers(_WATCHERS)
        ]
        await for_each(folders, self._list_folder)
        if ended := sum(map(_has_ended, watchers)):
            raise HarnessError(f"{ended} blocking queries have ended; check the open-file limit")
        yield f"{len(watchers):,} blocking queries, and {len(folders):,} compressed lists"

        for number in (heavy := self._numbers(_HEAVY_CLIENTS)):
            self._leave_unread(f"/v1/kv/full/{number % 100:02}?recurse", number)
        self._leave_unread("/v1/snapshot", 0)
        await asyncio.gather(*(for_each([number], self._write_large) for number in heavy))
        if not self._large_writes:
            raise HarnessError("the node accepted no large write")
        yield f"A backup, {len(heavy)} unread lists, and {len(heavy)} writers of 500 kB"

    async def _write_folder(self, operator: Caller, number: int) -> None:
        keys = [f"full/{number:03}/{key}" for key in range(_FOLDER_KEYS)]
        sets = [{"Verb": "set", "Key": key, "Value": b64(os.urandom(_VALUE_BYTES))} for key in keys]
        await operator.call("PUT", "/v1/txn", [{"KV": each} for each in sets])

    async def _register(self, operator: Caller, number: int) -> None:
        name = f"instance-{number}"
        registration = {
            "Node": f"host-{number % 1000}",
            "Address": "127.0.0.2",
            "Service": {"ID": name, "Service": f"service-{number % 100}", "Port": 80},
            "Check": {"CheckID": name, "Name": "up", "Status": "passing", "ServiceID": name},
        }
        await operator.call("PUT", "/v1/catalog/register", registration)

    async def _create_policy(self, operator: Caller, number: int) -> None:
        policy = await operator.create("/v1/acl/policy", _policy(f"team-{number}", _POLICY_RULES))
        self._policies.append(policy["ID"])

    async def _create_token(self, operator: Caller, number: int) -> None:
        policy = self._policies[number % len(self._policies)]
        token = await operator.create("/v1/acl/token", _token(policy, f"service-{number}"))
        self._secrets.append(token["SecretID"])

    async def _use_token(self, caller: Caller, number: int) -> None:
        caller.token = self._secrets[number]
        await caller.call("GET", "/v1/kv/full/000/0")

    async def _list_folder(self, operator: Caller, number: int) -> None:
        path = f"/v1/kv/full/{number:03}/?recurse"
        await operator.call("GET", path, headers="Accept-Encoding: gzip\r\n")

    async def _write_large(self, operator: Caller, number: int) -> None:
        value = b64(os.urandom(375_000))
        with suppress(HarnessError):  # above its limits, the node rejects a write and disconnects
            for _ in range(4):
                await operator.call("PUT", f"/v1/kv/large/{number % 100}", value)
                self._large_writes += 1

    def _leave_unread(self, path: str, client: int) -> socket.socket:
        """Send a request from the address of a client, and never read the response."""
        node, source = ("127.0.0.1", self._target.http_port), (str(_FIRST_ADDRESS + client), 0)
        connection = self._connections.enter_context(socket.create_connection(node, 30, source))
        connection.sendall(Request("GET", path).encode("" if client else self._target.token))
        return connection


def _has_ended(connection: socket.socket) -> bool:
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(0))
