"""Overload affects the largest user first, and the operator can see who that is."""

import asyncio
import json

import pytest

from kvnode.server.api.http.usage import Shares
from kvnode.server.config import Config
from kvnode.server.replication.replica.watches import Watches
from tests.server.api.http.server.raw_http import request, talk, until_closed
from tests.support.acl.client import AclClient
from tests.support.acl.logins import CONFIG, signed
from tests.support.http.endpoint import MANAGEMENT
from tests.support.http.wire import read_response
from tests.support.server import HttpNode, Start
from tests.support.waiting import until

ACLS = {"acl_enabled": True, "acl_initial_management": MANAGEMENT}
WATCH = "/v1/kv/a?index=999999"


def as_user(secret: str, method: str, path: str, body: bytes | None = None) -> bytes:
    return request(method, path, body, f"X-Consul-Token: {secret}\r\n".encode())


async def leak(
    node: HttpNode, data: bytes, count: int
) -> list[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    admission, opened = node.server.admission_control, []
    for _ in range(count):
        goal = admission.parked + admission.streams + 1
        opened.append(await node.connect())
        opened[-1][1].write(data)
        await until(lambda: admission.parked + admission.streams == goal)  # noqa: B023
    return opened


async def create_token(node: HttpNode) -> tuple[str, str]:
    body = b'{"Description": "leaky"}'
    token = (await talk(node, as_user(MANAGEMENT, "PUT", "/v1/acl/token", body)))[0].json
    await until(lambda: not node.server.admission_control.connections)
    return token["SecretID"], token["AccessorID"]


@pytest.mark.parametrize("fast_path", [True, False])
async def test_largest_user_loses_a_connection_to_another(start: Start, fast_path: bool) -> None:
    node = await start(http_connections_max=4, fast_path=fast_path, **ACLS)
    secret, accessor = await create_token(node)
    leaked = await leak(node, as_user(secret, "GET", WATCH), 4)
    assert (await talk(node, as_user(secret, "GET", WATCH)))[0].status == 500
    renewal = as_user(secret, "PUT", "/v1/session/renew/00000000-0000-0000-0000-000000000001")
    assert (await talk(node, renewal))[0].status == 404, "even the largest user may renew"
    assert (await talk(node, as_user(MANAGEMENT, "PUT", "/v1/kv/b", b"1")))[0].body == b"true"
    assert await until_closed(leaked[-1][0]) == b""
    await until(lambda: node.server.admission_control.parked == 3)
    usage = (await talk(node, as_user(MANAGEMENT, "GET", "/usage/clients")))[0].json
    largest = usage["Tokens"][0]
    assert (largest["Accessor"], largest["Description"], largest["Watchers"]) == (
        accessor,
        "leaky",
        3,
    )
    assert [(row["Address"], row["Watchers"]) for row in usage["Addresses"]] == [("127.0.0.1", 3)]
    for _, writer in leaked:
        writer.transport.abort()


def test_old_item_is_shed_if_the_newest_are_busy() -> None:
    shares = Shares()
    for number in range(100):
        shares.add("large", number, lambda is_idle=number == 0: is_idle)
    assert shares.shed_for("small")
    assert not shares.shed_for("large")


async def test_largest_user_loses_a_blocking_query_to_another(start: Start) -> None:
    node = await start(**ACLS)
    node.replica.watches = Watches(3, 0)
    secret, _ = await create_token(node)
    leaked = await leak(node, as_user(secret, "GET", WATCH), 3)
    assert (await talk(node, as_user(MANAGEMENT, "GET", WATCH + "&wait=1ms")))[0].status == 404
    assert "the most blocking queries" in (await read_response(leaked[-1][0])).text
    for _, writer in leaked:
        writer.transport.abort()


async def test_largest_user_loses_a_stream_to_another(start: Start) -> None:
    node = await start(streams_max=2, **ACLS)
    secret, _ = await create_token(node)
    leaked = await leak(node, as_user(secret, "GET", "/v1/watch/"), 2)
    reader, writer = await node.connect()
    writer.write(as_user(MANAGEMENT, "GET", "/v1/watch/"))
    assert await reader.readline() == b"HTTP/1.1 200 OK\r\n"
    await until_closed(leaked[-1][0])
    for _, each in (*leaked, (reader, writer)):
        each.transport.abort()


async def test_new_login_renews_a_rate_limit_only_with_another_credential(start: Start) -> None:
    """Pods that share a service account and a proxy have different credentials or ``Meta``."""
    node = await start(**ACLS)
    client = AclClient(node)
    await client.request(
        "PUT",
        "/v1/acl/auth-method",
        json.dumps({"Name": "m", "Type": "jwt", "Config": CONFIG}),
        secret=MANAGEMENT,
    )
    rule = {"AuthMethod": "m", "BindType": "service", "BindName": "web"}
    await client.request("PUT", "/v1/acl/binding-rule", json.dumps(rule), secret=MANAGEMENT)
    node.server.clients.configure(
        Config(client_requests_mode="enforcing", client_reads_per_s=0.001)
    )
    statuses, first, second = [], signed(pod="a"), signed(pod="b")
    for bearer, meta in ((first, {}), (first, {}), (second, {}), (first, {"pod": "c"})):
        login = await client.request(
            "POST",
            "/v1/acl/login",
            json.dumps({"AuthMethod": "m", "BearerToken": bearer, "Meta": meta}),
            secret="",
        )
        statuses.append(
            (await talk(node, as_user(login.json["SecretID"], "GET", "/v1/kv/a")))[0].status
        )
    assert statuses == [404, 429, 404, 404]
