"""``/applied``: the record of the last applies."""

import json

import pytest

from kvnode.client import KvnodeClient
from kvnode.server.core.store.commands.applied import FOLDERS_MAX, RecordApply
from tests.support.replicas import ObservedReplica
from tests.support.server import HttpNode, Start
from tests.support.store.checks import check


async def record(node: HttpNode, prefix: str, keys: object, **options: str) -> int:
    return (await node.request("PUT", f"/applied/{prefix}", json.dumps(keys), **options)).status


async def read(node: HttpNode, prefix: str = "", **options: str) -> dict:
    return (await node.request("GET", f"/applied/{prefix}", **options)).json


async def test_token_reads_and_records_only_its_own_keys(start: Start) -> None:
    node = await start(acls=True)
    async with KvnodeClient(node.address, token=node.token) as kv:
        rules = 'key_prefix "a/" { policy = "write" } key_prefix "a/vault/" { policy = "deny" }'
        policy = await kv.acl_create("policy", {"Name": "a", "Rules": rules})
        token = (await kv.acl_create("token", {"Policies": [{"ID": policy["ID"]}]}))["SecretID"]
    await record(node, "a/", {"x": 1, "vault/key": 1})
    await record(node, "a/vault/deep/", {"key": 1})
    assert await record(node, "a/", {"x": 2}, token=token) == 200
    for keys in ({"vault/key": 2}, {}):
        assert await record(node, "a/", keys, token=token) == 403
    assert await read(node, token=token) == {
        "IsEnabled": True,
        "Folders": {"a/": 1},
        "Keys": {"a/x": 2},
    }
    assert (await node.request("GET", "/applied/a/vault/", token=token)).status == 403
    assert (await read(node))["Keys"] == {"a/x": 2, "a/vault/key": 1, "a/vault/deep/key": 1}


async def test_late_record_of_an_earlier_apply_changes_nothing(node: HttpNode) -> None:
    await record(node, "a/b/", {"x": 5})
    await record(node, "a/", {"b/x": 4})
    assert (await read(node))["Keys"] == {"a/b/x": 5}


@pytest.mark.parametrize("keys", [[], {"a": -1}, {"a": True}, {"a" * 5000: 1}])
async def test_invalid_record_is_rejected(node: HttpNode, keys: object) -> None:
    assert await record(node, "a/", keys) == 400


@pytest.mark.slow
@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("names", "kept"), [(120, 8), (1, FOLDERS_MAX)])
async def test_folders_with_the_oldest_applies_make_room(
    node: HttpNode, names: int, kept: int
) -> None:
    keys = tuple(((b"%04d" % number) * (1000 if names > 1 else 1), 1) for number in range(names))
    order = [*range(kept), 0, kept]
    node.replica.apply(*[RecordApply(b"%d/" % number, keys) for number in order])
    assert (await read(node))["Folders"].keys() == {f"{number}/" for number in order} - {"1/"}
    assert check(node.replica.store) == []


async def test_folder_that_outgrows_its_limit_loses_its_record(node: HttpNode) -> None:
    await record(node, "b/", {"x": 1})
    for letter, folders in (("x", ["a/", "b/"]), ("y", ["b/"])):
        await record(node, "a/", {f"{number}{letter * 4000}": 1 for number in range(100)})
        assert list((await read(node))["Folders"]) == folders


async def test_cluster_before_finalization_keeps_no_record(start: Start) -> None:
    node = await start(replica=ObservedReplica(level=8))
    assert await record(node, "a/", {"x": 1}) != 200
    assert await read(node) == {"IsEnabled": False, "Folders": {}, "Keys": {}}
