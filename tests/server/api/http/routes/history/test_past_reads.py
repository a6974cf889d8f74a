"""``as_of`` on prefixes and times, and ``GET /log/``."""

import asyncio
import json
from base64 import b64decode
from datetime import UTC, datetime, timedelta, timezone
from urllib.parse import quote

import pytest

from kvnode.server.core.store.commands.kv import KvSet
from tests.support.acl.client import AclClient
from tests.support.http.endpoint import MANAGEMENT
from tests.support.replicas import ObservedReplica
from tests.support.waiting import until

NAMES = ["shop/a", "shop/b/1", "shop/b/22", "shop/c", "shop/cc"]


async def write(node, method, path, body=b""):
    response = await node.request(method, f"/v1/kv/{path}", body, {"X-Consul-Token": MANAGEMENT})
    assert response.status == 200, response.body
    return int(response.headers["x-kvnode-index"])


async def wreck(node):
    """Fill ``shop/``, delete it, and create other keys there. Return the index of the deletion."""
    for name in NAMES:
        await write(node, "PUT", f"{name}?flags=7&ttl=1h", name)
    deleted = await write(node, "DELETE", "shop/?recurse")
    await write(node, "PUT", "shop/b/0", "new")
    await write(node, "PUT", "shop/c", "new")
    return deleted


async def outrun(node, index, key=b"busy"):
    """Write a busy key until an index has left the window."""
    node.replica.apply(*[KvSet(key, b"%d" % number) for number in range(150)])
    await until(lambda: node.replica.store.meta.history_base > index + 2)


@pytest.fixture(params=["in the window", "retained"])
async def wrecked(request, start):
    node = await start(replica=ObservedReplica(history_entries_max=60))
    deleted = await wreck(node)
    if request.param == "retained":
        await outrun(node, deleted)
    return node, deleted


async def test_prefix_is_read_as_it_was(wrecked):
    node, deleted = wrecked
    response = await node.request("GET", f"/v1/kv/shop/?recurse&ttl&as_of={deleted - 1}")
    found = [
        (one["Key"], b64decode(one["Value"]).decode(), one["Flags"], one["TTL"])
        for one in response.json
    ]
    assert found == [(name, name, 7, "1h0m0s") for name in NAMES]
    assert response.index == deleted - 1
    assert (await node.request("GET", f"/v1/kv/shop/?recurse&as_of={deleted}")).status == 404
    single = await node.request("GET", f"/kv/shop/c?ttl&as_of={deleted - 1}")
    assert (single.text, single.headers["x-kvnode-ttl"]) == ("shop/c", "1h0m0s")


async def test_pages_of_the_past_match_those_of_the_present(start, wrecked):
    node, deleted = wrecked
    present = await start()
    for name in NAMES:
        await write(present, "PUT", name)
    for query in (
        "", "&separator=/", "&reverse", "&count", "&limit=2", "&limit=2&after=shop/b/1",
        "&reverse&limit=1&after=shop/c",
        "&separator=/&limit=1&after=shop/b/", "&separator=/&reverse&limit=3", "&start=shop/b/2&end=shop/cc",
    ):  # fmt: skip
        expected = await present.request("GET", f"/v1/kv/shop/?keys{query}")
        found = await node.request("GET", f"/v1/kv/shop/?keys{query}&as_of={deleted - 1}")
        assert found.json == expected.json, query
        assert found.headers.get("x-kvnode-next-after") == expected.headers.get(
            "x-kvnode-next-after"
        )


async def test_log_groups_changes_by_write(wrecked):
    node, deleted = wrecked
    log = (await node.request("GET", f"/log/shop/?since={deleted - 1}")).json
    last = log["Writes"][-1]
    assert [one["Index"] for one in log["Writes"]] == [deleted + 2, deleted + 1, deleted]
    assert (last["By"], last["Keys"], last["Deleted"], last["Prefix"]) == (
        ["delete-tree"],
        5,
        5,
        "shop/",
    )
    assert last["Names"] == NAMES[:3]
    assert log["IsComplete"], "a busy key elsewhere does not affect this prefix"
    assert log["AllSince"] == log["Oldest"]
    whole = (await node.request("GET", f"/log/?since={deleted - 1}")).json
    assert whole["IsComplete"] == (node.replica.store.history_floor() < deleted)
    assert whole["IsComplete"] == (whole["AllSince"]["Index"] < deleted)
    assert log["Oldest"]["Time"] <= last["Time"]
    page = await node.request("GET", "/log/shop/?limit=2")
    rest = await node.request(
        "GET", f"/log/shop/?limit=1&after={page.headers['x-kvnode-next-after']}"
    )
    assert page.json["Writes"] + rest.json["Writes"] == log["Writes"]
    assert (await node.request("GET", "/log/shop/b/?limit=2")).json["Writes"][1]["Keys"] == 2


async def test_changes_of_a_write_show_which_keys_changed_again(wrecked):
    node, deleted = wrecked
    page = await node.request("GET", f"/log/?write={deleted}&limit=3")
    rest = await node.request(
        "GET", f"/log/?write={deleted}&after={page.headers['x-kvnode-next-after']}"
    )
    changes = page.json["Changes"] + rest.json["Changes"]
    assert [(one["Key"], one["Old"]["TTL"], one["New"]) for one in changes] == [
        (name, "1h0m0s", None) for name in NAMES
    ]
    assert [one["Key"] for one in changes if "Current" in one] == ["shop/c"]
    assert (await node.request("GET", "/log/?write=99999")).status == 410


async def test_time_selects_the_state_in_any_zone(node):
    await write(node, "PUT", "a", "old")
    written = datetime.now(UTC)
    await until(lambda: datetime.now(UTC) > written + timedelta(milliseconds=2))
    await write(node, "PUT", "a", "new")
    east = written.astimezone(timezone(timedelta(hours=2))).isoformat()
    for time in (east, quote(east), written.isoformat().replace("+00:00", "z")):
        assert (await node.request("GET", f"/kv/a?as_of={time}")).text == "old"
    assert (await node.request("GET", f"/v1/kv/?keys&as_of={quote(east)}")).json == ["a"]
    assert (await node.request("GET", "/kv/a?as_of=2001-01-01T00:00:00Z")).status == 404, (
        "the cluster was empty"
    )
    assert (await node.request("GET", "/kv/a?as_of=2999-01-01T00:00:00Z")).status == 410
    for invalid in ("1h", "2026-03-09T08:00:00", "2026-13-09T08:00:00Z", "-1", ""):
        response = await node.request("GET", f"/kv/a?as_of={invalid}")
        assert (response.status, "2026-03-09T08:00:00Z" in response.text) == (400, True)


async def test_incomplete_past_fails_unless_a_partial_one_is_requested(start):
    node = await start(replica=ObservedReplica(history_entries_max=60))
    for name in ("shop/busy", "shop/quiet", "shop/secret", "shop/tmp"):
        index = await write(node, "PUT", name, "0")
    await write(node, "PUT", "shop/secret", "1")
    assert (await node.request("DELETE", "/history/shop/secret")).status == 200
    response = await node.request("GET", f"/v1/kv/shop/?recurse&as_of={index}")
    assert (response.status, 'purged from the history: "shop/secret"' in response.text) == (
        410,
        True,
    )
    assert len((await node.request("GET", f"/v1/kv/shop/?keys&as_of={index}")).json) == 4

    for number in range(40):
        await write(node, "DELETE", "shop/tmp")
        await write(node, "PUT", "shop/tmp", str(number))
        await write(node, "PUT", "shop/busy", str(number + 1))
    await asyncio.sleep(1)
    response = await node.request("GET", f"/v1/kv/shop/?keys&as_of={index}")
    assert (response.status, 'lacks "shop/tmp"' in response.text) == (410, True)
    listed = (await node.request("GET", f"/v1/kv/shop/?recurse&partial&as_of={index}")).json
    assert [(one.get("Key") or one["Prefix"], one.get("Missing")) for one in listed] == [
        ("shop/tmp", "trimmed"), ("shop/busy", "trimmed"), ("shop/quiet", None), ("shop/secret", "purged"),
    ]  # fmt: skip
    assert (await node.request("GET", f"/v1/kv/shop/q?recurse&as_of={index}")).status == 200


async def test_current_acls_hide_the_past_and_its_gaps(start):
    replica = ObservedReplica(history_entries_max=60)
    node = await start(
        replica=replica,
        acl_enabled=True,
        acl_default_policy="deny",
        acl_initial_management=MANAGEMENT,
    )
    client = AclClient(node)
    secret = (await client.token('key_prefix "shop/b/" { policy = "read" }'))["SecretID"]
    await write(node, "PUT", "shop/hidden")
    deleted = await wreck(node)
    for _ in range(40):
        await write(node, "PUT", "shop/hidden")
        await write(node, "DELETE", "shop/hidden")
    await outrun(node, deleted)

    async def read(path):
        return await client.request("GET", path, secret=secret)

    assert (await read(f"/v1/kv/?keys&as_of={deleted - 1}")).json == NAMES[1:3]
    assert (await read(f"/v1/kv/shop/a?as_of={deleted - 1}")).status == 403
    log, changes = (await read("/log/")).json, (await read(f"/log/?write={deleted}")).json
    assert (
        log["IsFiltered"],
        changes["IsFiltered"],
        (await read("/log/shop/b/")).json["IsFiltered"],
    ) == (True, True, False)
    assert [one["Key"] for one in changes["Changes"]] == NAMES[1:3]
    assert next(one for one in log["Writes"] if one["Index"] == deleted)["Prefix"] == "shop/b/"
    assert "hidden" not in json.dumps(log)
    assert log["IsComplete"], "dropped changes of hidden keys are not revealed"
    assert (await read("/log/other/")).status == 403


async def test_gap_that_opens_between_two_pages_is_reported_on_the_next(start):
    node = await start(replica=ObservedReplica(history_entries_max=60))
    for name in ("shop/a", "shop/b", "shop/m", "shop/z"):
        index = await write(node, "PUT", name)
    pages = f"/v1/kv/shop/?recurse&as_of={index}&limit=2"
    assert [one["Key"] for one in (await node.request("GET", pages)).json] == ["shop/a", "shop/b"]
    for _ in range(40):
        await write(node, "DELETE", "shop/m")
        await write(node, "PUT", "shop/m")
    await outrun(node, index)
    for cursor in ("&after=shop/b", "&reverse&after=shop/z"):
        page = await node.request("GET", f"{pages}&partial{cursor}")
        assert page.json[0] == {"Prefix": "shop/m", "Missing": "trimmed"}
        assert (await node.request("GET", pages + cursor)).status == 410
    for cursor, rest in (
        ("&after=shop/n", ["shop/z"]),
        ("&reverse&after=shop/m", ["shop/b", "shop/a"]),
    ):
        assert [one["Key"] for one in (await node.request("GET", pages + cursor)).json] == rest


async def test_page_without_space_for_a_key_after_its_gaps_does_not_pass_for_the_last(start):
    node = await start(replica=ObservedReplica(history_entries_max=60), list_bytes_max=1000)
    await write(node, "PUT", "shop/large", "x" * 660)
    index = await write(node, "PUT", "shop/tmp")
    for _ in range(40):
        await write(node, "DELETE", "shop/tmp")
        await write(node, "PUT", "shop/tmp")
    await outrun(node, index)
    assert (await node.request("GET", f"/v1/kv/shop/l?recurse&limit=9&as_of={index}")).status == 200
    response = await node.request("GET", f"/v1/kv/shop/?recurse&partial&limit=9&as_of={index}")
    assert "list_bytes_max" in response.text
