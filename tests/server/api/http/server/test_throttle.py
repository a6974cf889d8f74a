"""The limits of ``kvnode limit`` delay one client, on both servers and in virtual time."""

import asyncio
import json
from contextlib import suppress

import pytest

from kvnode.errors import LimitExceeded
from kvnode.server.api.http.server.throttle import Throttle
from tests.server.api.http.server.raw_http import request
from tests.support.acl.client import AclClient
from tests.support.acl.logins import CONFIG, login, prepare, signed
from tests.support.http.wire import read_response
from tests.support.server import HttpNode, Start
from tests.support.waiting import until

LOCAL = "127.0.0.1"
WRITER = 'key_prefix "" { policy = "write" }'


@pytest.fixture(params=[True, False], ids=["fast", "aiohttp"])
async def node(start: Start, request: pytest.FixtureRequest) -> HttpNode:
    """A node whose queues hold 4 requests each, 8 plus 2 in total, and 50 kB."""
    return await start(
        acls=True, fast_path=request.param, requests_max=8, pending_bytes_max=100_000
    )


async def exhaust(
    node: HttpNode, client: str = LOCAL, token: str | None = None, flag: str = ""
) -> None:
    """Limit a client and use up its burst, so that its next request waits for 1,000 s."""
    assert await node.request_json("PUT", f"/limits/{client}?rate=0.001{flag}") is True
    await node.request("GET", "/v1/kv/first", token=token)


async def send(node: HttpNode, method: str, path: str, body: bytes = b"", token: str | None = None):
    """Send a request on a new connection, and return its streams."""
    reader, writer = await node.connect()
    writer.write(request(method, path, body, f"X-Consul-Token: {token or node.token}\r\n".encode()))
    return reader, writer


async def delayed(node: HttpNode, *arguments, **options):
    """Send a request like ``send``, and wait until it is in a queue."""
    admission = node.server.admission_control
    before = admission.delayed
    streams = await send(node, *arguments, **options)
    await until(lambda: admission.delayed == before + 1, "the request is delayed")
    return streams


async def status(node: HttpNode, *arguments, **options) -> int:
    """Send a request like ``send``, and return its status. It must not wait for an exhausted limit."""
    reader, _ = await send(node, *arguments, **options)
    return (await asyncio.wait_for(read_response(reader), 100)).status


def transaction(*verbs_and_keys: str, session: str) -> bytes:
    pairs = map(str.split, verbs_and_keys)
    return json.dumps(
        [{"KV": {"Verb": v, "Key": k, "Session": session}} for v, k in pairs]
    ).encode()


@pytest.mark.ci_cases(1)
async def test_requests_are_served_in_order_at_the_rate(node: HttpNode) -> None:
    await node.request_json("PUT", f"/limits/{LOCAL}?rate=0.05")
    time = asyncio.get_running_loop().time
    reader, writer = await node.connect()
    began = time()
    writer.writelines(request("PUT", f"/v1/kv/a?token={node.token}", b"%d" % n) for n in range(4))
    assert [(await read_response(reader)).status for _ in range(4)] == [200] * 4
    assert 60 <= time() - began < 80
    assert node.replica.store.get(b"a").value == b"3"


async def test_limit_of_a_token_spares_others_and_ends_when_lifted(node: HttpNode) -> None:
    token = await AclClient(node).token(WRITER)
    await exhaust(node, token["AccessorID"], token["SecretID"])
    await node.request_json("PUT", "/limits/192.0.2.1?rate=0.001")
    reader, _ = await delayed(node, "PUT", "/v1/kv/a", token=token["SecretID"])
    assert [await status(node, "GET", "/v1/kv/a") for _ in range(3)] == [404] * 3
    assert "kvnode_http_delayed_requests 1" in (await node.request("GET", "/metrics")).text
    assert await node.request_json("DELETE", f"/limits/{token['AccessorID']}") is True
    assert (await asyncio.wait_for(read_response(reader), 100)).json is True


async def test_limit_of_a_token_takes_precedence_over_its_address(node: HttpNode) -> None:
    token = await AclClient(node).token(WRITER)
    await exhaust(node)
    await node.request_json("PUT", f"/limits/{token['AccessorID']}?rate=100")
    assert await status(node, "PUT", "/v1/kv/a", token=token["SecretID"]) == 200
    await delayed(node, "PUT", "/v1/kv/a", token="made-up")


async def test_limit_survives_a_new_login(node: HttpNode) -> None:
    client = AclClient(node)
    await prepare(client, CONFIG)
    first = (await login(client, signed())).json
    await exhaust(node, first["AccessorID"], first["SecretID"])
    await node.request_json("DELETE", f"/v1/acl/token/{first['AccessorID']}")
    second = (await login(client, signed(jti="another"))).json
    await delayed(node, "PUT", "/v1/kv/shop/a", token=second["SecretID"])
    tokens = (await node.request_json("GET", "/usage/cluster"))["Tokens"]
    limited = [each["Accessor"] for each in tokens if each["LimitPerSecond"]]
    assert limited == [second["AccessorID"]]
    assert await node.request_json("DELETE", f"/limits/{first['AccessorID']}") is True


async def test_deleted_token_can_be_limited(node: HttpNode) -> None:
    token = await AclClient(node).token(WRITER)
    assert await status(node, "PUT", "/v1/kv/a", token=token["SecretID"]) == 200
    await node.request_json("DELETE", f"/v1/acl/token/{token['AccessorID']}")
    await exhaust(node, token["AccessorID"], token["SecretID"], "&deleted")
    await delayed(node, "PUT", "/v1/kv/a", token=token["SecretID"])
    assert await status(node, "PUT", "/v1/kv/a", token="made-up") == 403


async def test_renewals_and_releases_never_wait(node: HttpNode) -> None:
    session = (await node.request_json("PUT", "/v1/session/create", {"TTL": "1h"}))["ID"]
    for key in "abc":
        assert await node.request_json("PUT", f"/v1/kv/{key}?acquire={session}") is True
    await exhaust(node)
    await delayed(node, "GET", f"/v1/kv/a?release={session}")
    await delayed(node, "PUT", "/v1/txn", b"not JSON")
    for other in ("set c", "delete d"):
        await delayed(
            node, "PUT", "/v1/txn", transaction("check-session c", other, session=session)
        )
    for path, body in [
        (f"/v1/session/renew/{session}", b""),
        (f"/v1/kv/a?release={session}", b""),
        ("/v1/txn", transaction("unlock b", session=session)),
        ("/v1/txn", transaction("check-session c", "delete c", session=session)),
        (f"/v1/session/destroy/{session}", b""),
    ]:
        assert await status(node, "PUT", path, body) == 200, path


async def test_only_unchanged_heartbeats_never_wait(node: HttpNode) -> None:
    check = "/v1/agent/check/"
    await node.request_json("PUT", check + "register", {"Name": "beat", "TTL": "1h"})
    await node.request_json("PUT", check + "pass/beat?note=ok")
    outsider = (await AclClient(node).token(WRITER))["SecretID"]
    await exhaust(node)
    for path in ("fail/beat?note=ok", "pass/beat?note=new", "pass/unknown"):
        await delayed(node, "PUT", check + path)
    await delayed(node, "PUT", check + "pass/beat?note=ok", token=outsider)
    assert await status(node, "PUT", check + "pass/beat?note=ok") == 200
    update = b'{"Status": "passing", "Output": "ok"}'
    assert await status(node, "PUT", check + "update/beat", update) == 200


async def test_probes_and_lifting_never_wait(node: HttpNode) -> None:
    await exhaust(node)
    for path in ("/health/live", "/metrics", "/v1/status/leader", "/pods", "/limits"):
        assert await status(node, "GET", path) == 200, path
    assert await status(node, "DELETE", f"/limits/{LOCAL}") == 200


async def test_full_queue_rejects_only_its_own_kind(node: HttpNode) -> None:
    await exhaust(node)
    for _ in range(4):
        await delayed(node, "GET", "/v1/kv/a")
    assert await status(node, "GET", "/v1/kv/a") == 429
    await delayed(node, "GET", "/v1/kv/a?index=1")


async def test_full_queues_leave_the_capacity_to_others(node: HttpNode) -> None:
    token = await AclClient(node).token(WRITER)
    secret = token["SecretID"]
    await exhaust(node, token["AccessorID"], secret)
    await delayed(node, "PUT", "/kv/a", bytes(30_000), secret)
    assert await status(node, "PUT", "/kv/a", bytes(30_000), secret) == 429
    for method in ("GET", "PUT", "DELETE") * 3:
        await delayed(node, method, "/v1/kv/a", token=secret)
    assert await status(node, "GET", "/v1/kv/a", token=secret) == 429
    assert await status(node, "PUT", "/kv/b", bytes(30_000)) == 200


async def test_large_bodies_leave_space_for_another_limited_client(node: HttpNode) -> None:
    token = await AclClient(node).token(WRITER)
    await exhaust(node, token["AccessorID"], token["SecretID"])
    await exhaust(node)
    await delayed(node, "PUT", "/kv/a", bytes(50_000), token["SecretID"])
    assert await status(node, "PUT", "/kv/a", bytes(1000), token["SecretID"]) == 429
    await delayed(node, "PUT", "/kv/b", bytes(1000))


@pytest.mark.parametrize("end", ["served", "disconnected"])
async def test_body_that_has_left_its_queue_frees_its_space(node: HttpNode, end: str) -> None:
    await exhaust(node)
    reader, writer = await delayed(node, "PUT", "/kv/a", bytes(30_000))
    if end == "served":
        await node.request_json("PUT", f"/limits/{LOCAL}?rate=0.1")
        assert (await read_response(reader)).status == 200
    else:
        writer.close()
        await until(lambda: not node.server.admission_control.delayed)
    await delayed(node, "PUT", "/kv/a", bytes(30_000))


async def test_long_queues_leave_space_for_another_limited_client(start: Start) -> None:
    node = await start(requests_max=256)
    admission = node.server.admission_control
    throttle = Throttle(node.replica, admission)
    accepted = []
    for client, kind in [("192.0.2.1", "GET"), ("192.0.2.1", "PUT"), ("192.0.2.2", "GET")]:
        await node.request_json("PUT", f"/limits/{client}?rate=0.001")
        before = admission.delayed
        with suppress(LimitExceeded):
            for _ in range(256):
                admission.enter()
                if throttle.delay(client, kind, 0, admission.leave) is None:
                    admission.leave()
        admission.leave()  # the rejected request
        accepted.append(admission.delayed - before)
    await throttle.close()
    assert accepted == [128, 64, 32]


async def test_release_parameter_exempts_no_other_write(node: HttpNode) -> None:
    session = (await node.request_json("PUT", "/v1/session/create", {"TTL": "1h"}))["ID"]
    await node.request_json("PUT", "/v1/kv/source")
    await exhaust(node)
    for other in ("", "add=1", "copy=source", "move=source", "ttl=1h", f"acquire={session}"):
        await status(node, "PUT", f"/v1/kv/a?release={session}&{other}")
        assert node.replica.store.get(b"a") is None, other


async def test_exempt_request_does_not_overtake_on_its_connection(node: HttpNode) -> None:
    session = (await node.request_json("PUT", "/v1/session/create", {"TTL": "1h"}))["ID"]
    await exhaust(node)
    reader, writer = await delayed(node, "PUT", f"/v1/kv/a?acquire={session}")
    writer.write(request("PUT", f"/v1/kv/a?release={session}&token={node.token}"))
    await node.request_json("DELETE", f"/limits/{LOCAL}")
    assert [(await read_response(reader)).json for _ in range(2)] == [True, True]


async def test_kinds_of_requests_take_turns(node: HttpNode) -> None:
    await exhaust(node)
    for value in (b"1", b"2", b"3"):
        await delayed(node, "PUT", "/kv/a", value)
    reader, _ = await delayed(node, "GET", "/kv/a")
    await node.request_json("PUT", f"/limits/{LOCAL}?rate=0.1")
    assert (await read_response(reader)).body == b"1"


async def test_request_of_a_client_that_gave_up_has_no_effect(node: HttpNode) -> None:
    admission = node.server.admission_control
    await exhaust(node)
    _, writer = await delayed(node, "PUT", "/v1/kv/a", b"1")
    writer.close()
    await until(lambda: not admission.delayed)
    assert (admission.requests, admission.body_bytes) == (0, 0)
    await node.request_json("DELETE", f"/limits/{LOCAL}")
    assert await status(node, "GET", "/v1/kv/a") == 404


async def test_shutdown_serves_the_waiting_requests(node: HttpNode) -> None:
    await exhaust(node)
    reader, _ = await delayed(node, "PUT", "/v1/kv/a", b"1")
    await node.server.close()
    assert (await read_response(reader)).json is True


async def test_rate_limit_in_the_settings_still_rejects(start: Start) -> None:
    node = await start(client_requests_mode="enforcing", client_reads_per_s=0.001)
    await exhaust(node)
    assert await status(node, "GET", "/v1/kv/a") == 429
