"""The creators of sessions: who sees them, and when they are recorded."""

from tests.support.server import HttpNode

CREATORS = "/v1/session/creators"
SESSIONS = 'session_prefix "" { policy = "write" }\n'
OPERATOR = 'operator = "read"\n'


async def create(client, **options) -> str:
    return (await client.request("PUT", "/v1/session/create", **options)).json["ID"]


async def test_each_token_sees_only_its_part_of_a_cached_list(acl_client):
    team = await acl_client.token(SESSIONS)
    operator = await acl_client.token(SESSIONS + OPERATOR)
    without_sessions = await acl_client.token(OPERATOR)
    app = await acl_client.make("token", Description="shop", Policies=team["Policies"])
    session = await create(acl_client, secret=app["SecretID"])
    creator = {
        "ID": session, "Address": "127.0.0.1", "Accessor": app["AccessorID"], "Description": "shop",
        "Via": "kvnode-0", "HoldsKeys": False,
    }  # fmt: skip

    async def read(token):
        return await acl_client.request("GET", CREATORS, secret=token["SecretID"])

    for _ in range(2):
        assert (await acl_client.request("GET", CREATORS)).json == [creator]
        assert (await read(team)).status == 403
        assert (await read(without_sessions)).json == []
        assert (await read(operator)).json == [creator | {"Description": ""}]
    await acl_client.request("PUT", f"/v1/kv/hidden?acquire={session}")
    assert (await read(operator)).json[0]["HoldsKeys"] is True
    await acl_client.request("DELETE", f"/v1/acl/token/{app['AccessorID']}")
    assert (await acl_client.request("GET", CREATORS)).json == [
        creator | {"Description": "", "HoldsKeys": True}
    ]


async def test_consul_routes_neither_show_nor_filter_by_the_creator(acl_client):
    app = await acl_client.token(SESSIONS)
    session = await create(acl_client, secret=app["SecretID"])
    for route in ("list", "node/kvnode-0", f"info/{session}", f"renew/{session}"):
        method = "PUT" if route.startswith("renew") else "GET"
        text = (await acl_client.request(method, f"/v1/session/{route}")).body.decode()
        assert session in text
        assert app["AccessorID"] not in text
        assert "127.0.0.1" not in text
    right, wrong = [
        await acl_client.request("GET", f"/v1/session/list?filter=Address==%22{address}%22")
        for address in ("127.0.0.1", "127.0.0.2")
    ]
    assert right.body == wrong.body


async def test_conditional_destroy_keeps_only_a_session_with_keys(acl_client):
    holder, idle = await create(acl_client), await create(acl_client)
    await acl_client.request("PUT", f"/v1/kv/a?acquire={holder}")
    for session in (holder, idle):
        response = await acl_client.request("PUT", f"/v1/session/destroy/{session}?if-no-keys")
        assert response.json is (session == idle)
    assert [each["ID"] for each in (await acl_client.request("GET", CREATORS)).json] == [holder]
    assert (await acl_client.request("PUT", f"/v1/session/destroy/{holder}?if-no-keys=false")).json


async def test_creator_is_recorded_and_restored():
    async with (
        HttpNode(acls=True) as source,
        HttpNode(acls=True) as target,
    ):
        await create(source)
        [creator] = await source.request_json("GET", CREATORS)
        session = await create(target)
        assert await target.request_json("GET", CREATORS) == [creator | {"ID": session}]
        archive = (await source.request("GET", "/v1/snapshot")).body
        assert (await target.request("PUT", "/v1/snapshot", archive)).status == 200
        assert await target.request_json("GET", CREATORS) == [creator]
