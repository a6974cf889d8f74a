"""The filters of ``GET /log/``, its folded pages, and ``IsWhole``."""

import json
from datetime import UTC, datetime, timedelta
from urllib.parse import quote
from uuid import uuid4

import pytest

from tests.support.acl.client import AclClient
from tests.support.http.endpoint import MANAGEMENT
from tests.support.waiting import until

RULES = 'key_prefix "shop/" { policy = "write" } key "shop/m" { policy = "deny" }'


@pytest.fixture
async def client(start):
    settings = {"acl_default_policy": "deny", "acl_initial_management": MANAGEMENT}
    return AclClient(await start(acl_enabled=True, **settings))


async def write(client, method, path, secret=MANAGEMENT):
    response = await client.request(method, f"/v1/kv/{path}", uuid4().hex, secret)
    return int(response.headers["x-kvnode-index"])


async def indexes(client, query):
    return [row["Index"] for row in (await client.request("GET", f"/log/?{query}")).json["Writes"]]


async def test_filters_select_by_end_author_and_kind(client):
    token = await client.token(RULES)
    created = await write(client, "PUT", "shop/a")
    changed = await write(client, "PUT", "shop/a", token["SecretID"])
    between = datetime.now(UTC)
    await until(lambda: datetime.now(UTC) > between + timedelta(milliseconds=2))
    deleted = await write(client, "DELETE", "shop/?recurse")
    for query, expected in {
        f"until={changed}": [changed, created],
        f"until={quote(between.isoformat())}&since={created}": [changed],
        "until=999999&fold": [deleted, changed, created],
        f"author={token['AccessorID'][:8].upper()}": [changed],
        "author=nobody": [],
        "kind=delete": [deleted],
        "kind=create&limit=1": [created],
        "kind=change,delete-tree": [deleted, changed],
    }.items():
        assert await indexes(client, query) == expected, query
    unfiltered = await client.request("GET", "/log/")
    assert (await client.request("GET", "/log/?kind=&author=&until=")).json == unfiltered.json
    for query in ("kind=remove", "until=9am", "write=1&fold", "after=1-x"):
        assert (await client.request("GET", f"/log/?{query}")).status == 400, query


async def test_moves_and_copies_are_found_among_other_writes(client):
    await write(client, "PUT", "a/1")
    await write(client, "PUT", "a/2")
    copied, moved = [
        int((await client.request("PUT", f"/v1/kv/{path}&recurse")).headers["x-kvnode-index"])
        for path in ("b/?copy=a/", "c/?move=a/")
    ]
    deleted = await write(client, "DELETE", "b/?recurse")
    assert await indexes(client, "kind=copy") == [copied]
    assert await indexes(client, "kind=copy,move") == [moved, copied]
    assert await indexes(client, "kind=copy,delete-tree") == [deleted, copied]
    (row,) = (await client.request("GET", "/log/?kind=move")).json["Writes"]
    assert (row["Index"], row["Created"], row["Deleted"]) == (moved, 2, 2)


async def test_end_of_a_session_is_not_a_delete_by_a_client(client):
    session = (await client.request("PUT", "/v1/session/create", '{"Behavior":"delete"}')).json
    await write(client, "PUT", f"lock?acquire={session['ID']}")
    await client.request("PUT", f"/v1/session/destroy/{session['ID']}")
    assert await indexes(client, "kind=delete") == []
    (ended,) = await indexes(client, "kind=session-end")
    assert not (await client.request("GET", f"/log/?write={ended}")).json["IsWhole"]


async def test_folded_pages_list_each_write_once_while_the_series_go_on(client):
    await write(client, "PUT", "shop/banner")
    for number in range(12):
        await write(client, "PUT", "shop/last-run")
        await write(client, "PUT", f"shop/job-{number}")
        await write(client, "DELETE", f"shop/job-{number}")
        if number == 5:
            await write(client, "DELETE", "shop/banner")
    rows = (await client.request("GET", "/log/?fold")).json["Writes"]
    series = [(row["Folded"]["Prefix"], row["Folded"]["Writes"]) for row in rows[:3]]
    assert series == [("shop/job-", 12), ("shop/job-", 12), ("shop/last-run", 11)]
    assert [row["Prefix"] for row in rows[3:]] == ["shop/banner", "shop/last-run", "shop/banner"]

    page = await client.request("GET", "/log/?fold&limit=2")
    paged = page.json["Writes"]
    while after := page.headers.get("x-kvnode-next-after"):
        await write(client, "PUT", "shop/last-run")
        page = await client.request("GET", f"/log/?fold&limit=2&after={after}")
        paged += page.json["Writes"]
    assert paged == rows


async def test_only_the_callers_own_visible_write_is_whole(client):
    token = await client.token(RULES)
    team = token["SecretID"]

    async def is_whole(index, prefix=""):
        response = await client.request("GET", f"/log/{prefix}?write={index}", secret=team)
        return response.json["IsWhole"]

    batch = json.dumps([{"Key": f"shop/{name}", "Index": 0} for name in "abz"])
    own = (await client.request("PUT", "/batch", batch, team)).json["Index"]
    assert await is_whole(own)
    assert await is_whole(own, "shop/")
    assert not await is_whole(own, "shop/a")
    assert not await is_whole(own, "shop/z")
    assert not await is_whole(await write(client, "PUT", "shop/other"))
    assert not await is_whole(await write(client, "PUT", "hidden"))
    (policy,) = token["Policies"]
    rules = RULES.replace("shop/m", "shop/b")
    await client.make(f"policy/{policy['ID']}", Name=policy["Name"], Rules=rules)
    assert not await is_whole(own)
