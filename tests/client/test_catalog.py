"""Service discovery, sessions and arbitrary requests."""

import asyncio
from contextlib import aclosing

import pytest

from kvnode.client import KvnodeClient
from kvnode.errors import BadRequest, NotNow


async def test_instances_are_filtered_by_health_tags_and_expression(kv: KvnodeClient) -> None:
    await kv.register_service("web", service_id="a/1", port=80, tags="blue", meta={"zone": "x"})
    await kv.register_service("web", service_id="b", address="10.0.0.2", checks=[{"TTL": "1m"}])

    async def found(**options) -> list[str]:
        return [each.service_id for each in await kv.instances("web", **options)]

    assert await found() == ["a/1"]
    assert [each.status for each in await kv.instances("web", passing=False)] == [
        "passing", "critical",
    ]  # fmt: skip
    await kv.update_check("service:b", output="fine")
    assert await found() == ["a/1", "b"]
    assert await found(tags="blue") == await found(where='Service.Meta.zone == "x"') == ["a/1"]
    first, second = await kv.instances("web")
    assert (first.address, first.port, second.address) == (first.node_address, 80, "10.0.0.2")
    assert [check.output for check in await kv.checks("passing", service="web")] == ["fine"]
    assert (await kv.services())["web"] == ("blue",)
    await kv.deregister_service("a/1")
    assert await found() == ["b"]


async def test_watch_follows_maintenance_mode(kv: KvnodeClient) -> None:
    await kv.register_service("web")
    async with aclosing(kv.watch_instances("web")) as watch:
        assert len(await anext(watch)) == 1
        for service_id in ("web", None):
            waiting = asyncio.ensure_future(anext(watch))
            await kv.set_maintenance(True, service_id=service_id, reason="a b")
            assert await waiting == ()
            assert [check.notes for check in await kv.checks("critical")] == ["a b"]
            await kv.set_maintenance(False, service_id=service_id)
            assert len(await anext(watch)) == 1


async def test_empty_id_does_not_address_the_whole_node(kv: KvnodeClient) -> None:
    await kv.catalog_register({"Node": "db", "Address": "10.0.0.9", "Service": {"Service": "pg"}})
    with pytest.raises(BadRequest):
        await kv.catalog_deregister("db", service_id="")
    with pytest.raises(BadRequest):
        await kv.set_maintenance(True, service_id="")
    assert "db" in [node.name for node in await kv.nodes()]
    await kv.catalog_deregister("db")
    assert await kv.instances("pg") == ()


async def test_sessions_are_listed_and_destroyed(kv: KvnodeClient) -> None:
    created = await kv.request("put", "/v1/session/create", json={"Name": "x", "NodeChecks": []})
    (session,) = await kv.sessions()
    assert (session.session_id, session.name) == (created.json()["ID"], "x")
    assert await kv.sessions(node="other") == ()
    await kv.destroy_session(session.session_id)
    assert await kv.sessions(node=session.node) == ()


async def test_request_distinguishes_a_missing_object_from_a_missing_route(
    kv: KvnodeClient,
) -> None:
    await kv.put_json("a b", {"ü": [1]})
    assert (await kv.request("GET", "v1/kv/a b?raw")).json() == {"ü": [1]}
    assert (await kv.request("GET", "/v1/kv/a%20b", params={"raw": True})).text == '{"ü": [1]}'
    pair = await kv.get("a b")
    assert (pair.text, pair.json()) == ('{"ü": [1]}', {"ü": [1]})
    assert (await kv.request("GET", "/v1/kv/missing")).status == 404
    with pytest.raises(BadRequest, match="does not have this route"):
        await kv.request("GET", "/v1/missing")


async def test_idempotent_write_without_a_response_has_an_unknown_outcome() -> None:
    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.close()

    async with await asyncio.start_server(hang_up, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with KvnodeClient(address, patient=False) as kv:
            with pytest.raises(NotNow) as raised:
                await kv.register_service("web")
    assert raised.value.took_effect == "unknown"
