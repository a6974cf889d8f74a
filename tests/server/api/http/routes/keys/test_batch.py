"""``/batch``."""

import json

import pytest

from kvnode.server.core.store.commands.kv import KvSet
from tests.support.acl.client import AclClient
from tests.support.http.endpoint import MANAGEMENT

NEW = {"Key": "new", "Index": 0, "Value": "MQ=="}


async def put(node, items, **headers):
    return await node.request("PUT", "/batch", json.dumps(items).encode(), headers)


async def test_full_batch_is_one_write(start):
    node = await start()
    limits = (await node.request("GET", "/batch")).json
    items = [NEW | {"Key": f"{number:0100}", "TTL": "1h"} for number in range(limits["Keys"])]
    assert (await put(node, [*items, NEW])).status == 413
    assert (await node.request("PUT", "/batch", b" " * (limits["Bytes"] + 1))).status == 413
    done = (await put(node, items)).json
    (write,) = (await node.request("GET", "/log/")).json["Writes"]
    assert (write["Index"], write["Created"]) == (done["Index"], 5000)


async def test_stale_or_held_key_rejects_the_whole_batch(start):
    node = await start()
    node.replica.apply(KvSet(b"old", b"1"))
    session = (await node.request("PUT", "/v1/session/create", b'{"NodeChecks":[]}')).json["ID"]
    held = await node.request("PUT", f"/v1/kv/held?acquire={session}")
    index = int(held.headers["x-kvnode-index"])
    items = [NEW, NEW | {"Key": "old"}, {"Key": "held", "Index": index, "Delete": True}]
    for _ in range(2):
        response = await put(node, items, **{"Idempotency-Key": "once"})
        assert (response.status, [error["OpIndex"] for error in response.json["Errors"]]) == (
            409,
            [1, 2],
        )
    assert (await node.request("GET", "/kv/?keys")).json == ["held", "old"]


@pytest.mark.parametrize(
    "fields",
    [
        {"Index": None}, {"Index": -1}, {"Key": ""}, {"Key": "/a"}, {"Key": "k" * 5000}, {"TTL": "1ms"},
        {"TTL": "soon"}, {"Delete": True}, {"Delete": "yes"}, {"Value": "?"}, {"Session": "s"},
    ],
    ids=lambda fields: str(fields)[:20],
)  # fmt: skip
async def test_invalid_item_is_rejected(start, fields):
    node = await start()
    assert (await put(node, [NEW | {"Key": "valid"}, NEW | fields])).status == 400
    assert (await node.request("GET", "/kv/?keys")).json == []


async def test_every_key_needs_write_access(start):
    node = await start(
        acl_enabled=True, acl_default_policy="deny", acl_initial_management=MANAGEMENT
    )
    token = {
        "X-Consul-Token": (await AclClient(node).token('key "new" { policy = "write" }'))[
            "SecretID"
        ]
    }
    assert (await put(node, [NEW, NEW | {"Key": "other"}], **token)).status == 403
    assert (await put(node, [NEW], **token)).status == 200
